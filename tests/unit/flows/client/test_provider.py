"""Commands wait out a provider's rate limit, and read no logs that the keeper has indexed."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from keeper.chain import blocking_http, rate_limit
from keeper.chain.evm.connect import with_chain
from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import IndexedLog, initial_table
from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.store import Store
from keeper.devnet.hyperliquid.server import serve
from keeper.flows import certified_state
from keeper.flows.client import provider
from keeper.flows.client.connection import Connection
from keeper.settings.network import ChainSpec
from keeper.snapshot.decisions import CutBlock
from keeper.web.client import MAX_BODY, HttpResponse
from tests.support.stub_providers import ClockedNode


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
    return await with_chain(nodes, 1, lambda port: port.endpoints.call("eth_gasPrice"))


async def test_a_command_waits_for_its_last_usable_endpoint(autojump_clock):
    assert await gas_price(RefusingNode(99), RefusingNode(0)) == "0x1"
    assert trio.current_time() == 0
    assert await gas_price(RefusingNode(8)) == "0x1"
    assert await gas_price(RefusingNode(1, 20)) == "0x1"
    assert await gas_price(RefusingNode(3), RefusingNode(3)) == "0x1"
    for node in (RefusingNode(99), RefusingNode(1, 3_600)):
        with pytest.raises(RemoteFault, match="too many requests"):
            await gas_price(node)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    for module in (provider, rate_limit):
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def client(monkeypatch):
    def make(*answers):
        """Return the traders' provider; each endpoint gives its answers in turn, then results."""
        by_url = {f"http://127.0.0.1:1/{at}": list(errors) for at, errors in enumerate(answers)}

        def respond(method, url, **options):
            return by_url[url].pop(0) if by_url[url] else http_200({"result": "0x1"})

        monkeypatch.setattr(blocking_http, "request_sync", respond)
        return provider.FailoverProvider(1, list(by_url))

    return make


def http_200(body):
    return HttpResponse(200, {}, json.dumps(body).encode(), "node")


def http_429(message="Too Many Requests", **headers):
    return HttpResponse(429, headers, json.dumps({"error": {"message": message}}).encode(), "node")


@pytest.mark.parametrize(
    ("answers", "waited_s"),
    [
        ([[http_429()] * 3], 3),
        ([[http_200({"error": {"code": -32016, "message": "over rate limit"}})]], 1),
        ([[http_429(**{"retry-after": "7"})]], 7),
        ([[http_429()] * 99, []], 0),
    ],
)
def test_the_traders_client_waits_only_if_it_must(clock, client, answers, waited_s):
    assert client(*answers).make_request("eth_call", []) == {"result": "0x1"}
    assert clock.now == pytest.approx(waited_s, abs=0.6)


def test_the_traders_client_reports_a_lasting_limit(clock, client):
    with pytest.raises(UnreachableError, match="HTTP 429"):
        client([http_429("monthly quota")]).make_request("eth_call", [])
    assert clock.now == 0
    with pytest.raises(UnreachableError, match="the provider is rate-limiting"):
        client([http_429()] * 99).make_request("eth_call", [])
    assert clock.now < 30


async def test_the_traders_client_fails_over_from_unusable_responses_and_urls():
    """The test is async, because the blocking client must also work in a thread that runs trio."""
    params = []

    def answer(path, request):
        params.append(request["params"])
        return {
            "/large": (200, {"result": "0" * MAX_BODY}),
            "/broken": (502, None),
            "/good": (200, {"result": "0x1"}),
        }[path]

    with serve(answer) as url:
        bad = [f"{url}/large", f"{url}/broken", f"{url}/good#SECRETKEY"]
        with pytest.raises(UnreachableError) as caught:
            provider.FailoverProvider(1, bad).make_request("eth_call", [])
        failover = provider.FailoverProvider(1, [*bad, f"{url}/good"])
        assert failover.make_request("eth_getCode", [b"\xaa"]) == {"result": "0x1"}
    assert (
        f"too large (more than {MAX_BODY} bytes); HTTP 502; the text after #" in caught.value.what
    )
    assert "SECRETKEY" not in str(caught.value)
    assert params[-1] == ["0xaa"]


def test_a_log_query_with_an_oversized_response_is_repeated_with_fewer_blocks():
    ranges = []

    def answer(path, request):
        if request["method"] != "eth_getLogs":
            return 200, {"result": "0x1" if request["method"] == "eth_chainId" else "0x3"}
        first, last = (int(request["params"][0][key], 16) for key in ("fromBlock", "toBlock"))
        ranges.append((first, last))
        return 200, {"result": "0" * MAX_BODY if last - first > 1 else []}

    with serve(answer) as url:
        connection = Connection(None, {1: [url]}, bytes(20), None)
        assert connection.watch(1, bytes(20), [], 0)() == []
    assert ranges == [(0, 3), (0, 1), (2, 3)]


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
    tables = await certified_state._rebuild_tables(settings, network, (cut,))
    assert (tables[1].root, read) == (root, first_read)
