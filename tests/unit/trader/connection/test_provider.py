"""Commands wait out a provider's rate limit, and read no logs that the keeper has indexed."""

import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
import trio.lowlevel

from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import IndexedLog, initial_table
from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.storage.store import Store
from keeper.devnet.hyperliquid.server import serve
from keeper.flows import certified_state
from keeper.settings.network import ChainSpec
from keeper.snapshot.decisions import CutBlock
from keeper.trader import OutcomeUnknownError, RefusedError, StillPendingError
from keeper.trader.connection.session import Connection
from keeper.transactions.sessions.session import open_session, read_chain
from tests.support.chains.stub_providers import ClockedNode


class RefusingNode(ClockedNode):
    """Refuses its first requests, as when a keeper uses up the same key's limit."""

    def __init__(self, refusals, retry_after_s=None):
        super().__init__()
        self.refusals, self.retry_after_s = refusals, retry_after_s

    async def call(self, method, params=()):
        self.refusals -= 1
        if self.refusals >= 0:
            raise RpcError("node", 429, "HTTP status", status=429, retry_after_s=self.retry_after_s)
        return await super().call(method, params)


async def gas_price(*nodes):
    return await read_chain(nodes, 1, lambda port: port.endpoints.call("eth_gasPrice"))


async def test_a_command_waits_for_its_last_usable_endpoint(autojump_clock):
    assert await gas_price(RefusingNode(99), RefusingNode(0)) == "0x1"
    assert trio.current_time() == 0
    assert await gas_price(RefusingNode(8)) == "0x1"
    assert await gas_price(RefusingNode(1, 20)) == "0x1"
    assert await gas_price(RefusingNode(3), RefusingNode(3)) == "0x1"
    for node in (RefusingNode(99), RefusingNode(1, 3_600)):
        with pytest.raises(RemoteFault, match="too many requests"):
            await gas_price(node)


def connection_to(*urls):
    return Connection(None, {1: urls}, bytes(20), None)


@pytest.mark.slow
async def test_the_traders_client_fails_over_from_unusable_responses_and_urls():
    """The test is async, because the blocking client must also work in a thread that runs trio."""
    params = []

    def answer(path, request):
        params.append(request["params"])
        result = {"/other": "0x2", "/good": "0x1"}.get(path)
        return (200, {"id": request["id"], "result": result}) if result else (502, None)

    with serve(answer) as url:
        bad = [f"{url}/other", f"{url}/broken", f"{url}/good#SECRETKEY"]
        with pytest.raises(UnreachableError) as caught:
            connection_to(*bad).request(1, "eth_call")
        provider = connection_to(*bad, f"{url}/good").web3(1).provider
        assert provider.make_request("eth_getCode", [b"\xaa"])["result"] == "0x1"
    assert "it serves chain 2" in caught.value.what
    assert "the text after #" in caught.value.what
    assert "SECRETKEY" not in str(caught.value)
    assert ["0xaa"] in params


@pytest.mark.slow
@pytest.mark.parametrize("bad", [None, [None], "0xzz", {"number": "0x1"}])
def test_an_answer_that_cannot_be_decoded_is_a_failure_of_its_endpoint(bad):
    good = {
        "eth_getLogs": [],
        "eth_call": "0x01",
        "eth_getBalance": "0x5",
        "eth_getBlockByNumber": {"number": "0x1", "timestamp": "0x2"},
        "eth_getTransactionReceipt": {"status": "0x1", "blockNumber": "0x1", "logs": []},
    }

    def answer(path, request):
        result = (good if path == "/good" else dict.fromkeys(good, bad)).get(
            request["method"], "0x1"
        )
        return 200, {"id": request["id"], "result": result}

    reads = [
        lambda link: link.watch(1, bytes(20), [], 0)() == [],
        lambda link: link.call(1, bytes(20), b"") == b"\1",
        lambda link: link.gas_balance(1) == 5,
        lambda link: link.head(1).timestamp == 2,
    ]
    with serve(answer) as url:
        for read in reads:
            with pytest.raises(UnreachableError):
                read(connection_to(f"{url}/bad"))
            assert read(connection_to(f"{url}/bad", f"{url}/good"))
        receipt = connection_to(f"{url}/bad", f"{url}/good").receipt
        if bad:  # null means that the transaction is not mined
            with pytest.raises(OutcomeUnknownError, match="lacks its event"):
                receipt(1, "0xaa").log(bytes(32))


def test_the_traders_client_keeps_a_log_range_that_the_provider_accepts():
    refused = []

    def answer(path, request):
        if request["method"] != "eth_getLogs":
            result = "0x1" if request["method"] == "eth_chainId" else hex(99)
            return 200, {"id": request["id"], "result": result}
        first, last = (int(request["params"][0][key], 16) for key in ("fromBlock", "toBlock"))
        if last - first < 10:
            return 200, {"id": request["id"], "result": []}
        refused.append(last - first)
        error = {"code": -32600, "message": "eth_getLogs is limited to a 10 block range"}
        return 400, {"id": request["id"], "error": error}

    with serve(answer) as url:
        poll = connection_to(url).watch(1, bytes(20), [], 0)
        assert poll() == []
        learnt = len(refused)
        assert (poll(), len(refused)) == ([], learnt)


@pytest.mark.slow
def test_a_minutes_wait_for_a_replacement_takes_few_calls_and_rereads_empty_blocks(monkeypatch):
    pauses, calls = [], []

    def answer(path, request):
        calls.append(request)
        head = hex(100 + int(4 * sum(pauses)))
        results = {"eth_chainId": "0x1", "eth_blockNumber": head, "eth_getLogs": []}
        return 200, {"id": request["id"], "result": results.get(request["method"])}

    clock = SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pauses.append)
    monkeypatch.setattr("keeper.trader.connection.session.time", clock)
    monkeypatch.setattr("keeper.trader.connection.session._MINING_S", 60)
    with serve(answer) as url:
        link = replace(connection_to(url), timeout_s=0)
        with pytest.raises(StillPendingError):
            link.receipt(1, "0xaa", link.watch(1, bytes(20), [], 100))
    assert len(calls) < 48
    assert calls[-1]["params"][0]["fromBlock"] == hex(100)


def test_the_thread_of_a_chain_ends_with_its_connection():
    connection, before = connection_to("http://127.0.0.1:1"), set(threading.enumerate())
    assert connection.run(1, lambda client: client.aclose()) is None
    (thread,) = set(threading.enumerate()) - before
    del connection
    thread.join(30)
    assert not thread.is_alive()


VAULT = b"\xaa" * 20
SPEC = ChainSpec(1, (("Vault", VAULT),), start_block=1)


def event(number):
    block = SimpleNamespace(number=number)
    topics = (b"\7" * 32, number.to_bytes(32, "big"))
    return SimpleNamespace(address=VAULT, topics=topics, data=bytes(32), block=block, position=0)


@pytest.mark.parametrize(
    ("stored", "spec", "first_read"),
    [
        ((10, 90, 150), SPEC, []),
        ((10,), SPEC, [11]),
        ((20,), SPEC, [21, 1]),
        ((10, 90), replace(SPEC, start_block=2), [1]),
        ((), None, [1]),
    ],
    ids=["current", "behind", "wrong", "other contracts", "absent"],
)
async def test_only_logs_that_the_index_lacks_are_read(
    tmp_path, monkeypatch, stored, spec, first_read
):
    store, read = Store(tmp_path / "keeper.db"), []
    store.table("other", 1)
    if spec is not None:
        IndexStore(store, spec).add(stored[-1], [event(number) for number in stored])
    store.close()
    events = [event(10), event(90)]

    async def read_logs(rpc, contracts, first, last):
        read.append(first)
        return tuple(event for event in events if event.block.number >= first)

    monkeypatch.setattr(certified_state, "_read_logs", read_logs)
    logs = [IndexedLog(VAULT, event.topics, event.data) for event in events]
    root = initial_table(folds=SPEC.folds).apply(logs).root
    settings = SimpleNamespace(store_file=tmp_path / "keeper.db", endpoints={1: [ClockedNode()]})
    network, cut = SimpleNamespace(chain=lambda _: SPEC), CutBlock(1, 100, bytes(32), root, 0)
    async with open_session(settings.endpoints) as session:
        tables = await certified_state._rebuild_tables(session, settings, network, (cut,))
    assert (tables[1].root, read) == (root, first_read)


def test_a_wallet_may_raise_an_approval_but_not_its_reset(monkeypatch):
    monkeypatch.setattr(Connection, "allowance", lambda *_: 1)
    calls = connection_to().approval(1, bytes(20), bytes(20), 5)
    accepted = [[n for n in range(7) if call.effect.accepts(n.to_bytes(32))] for call in calls]
    assert accepted == [[0], [5, 6]]


def test_only_a_contract_wallet_needs_no_native_token(monkeypatch):
    link, answers = connection_to(), {"eth_getBalance": "0x0", "eth_getCode": "0x60"}
    link.wallet = lambda *_: ""
    monkeypatch.setattr(Connection, "request", lambda *args, decode: decode(answers[args[2]]))
    assert link.transact(1, [], "lock") == []
    answers["eth_getCode"] = "0x"
    with pytest.raises(RefusedError, match="no native token"):
        link.transact(1, [], "lock")
