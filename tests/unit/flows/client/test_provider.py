"""Commands wait out a provider's rate limit, and read no logs that the keeper has indexed."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
import requests
import trio

from keeper.chain import rate_limit
from keeper.chain.evm.connect import with_chain
from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import IndexedLog, initial_table
from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.store import Store
from keeper.flows import certified_state
from keeper.flows.client import provider
from keeper.settings.network import ChainSpec
from keeper.snapshot.decisions import CutBlock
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


def client(*answers):
    """Return the traders' provider; each endpoint gives its answers in turn, and then results."""
    failover = provider.FailoverProvider(
        1, [f"http://127.0.0.1:1/{at}" for at in range(len(answers))]
    )
    for url, errors in zip(failover._http, answers, strict=True):

        def make_request(method, params, errors=errors):
            answer = errors.pop(0) if errors else {"result": "0x1"}
            if isinstance(answer, Exception):
                raise answer
            return answer

        failover._http[url] = SimpleNamespace(make_request=make_request)
    return failover


def http_429(message="Too Many Requests", **headers):
    body = json.dumps({"error": {"message": message}})
    return requests.HTTPError(response=SimpleNamespace(status_code=429, text=body, headers=headers))


@pytest.mark.parametrize(
    ("answers", "waited_s"),
    [
        ([[http_429()] * 3], 3),
        ([[{"error": {"code": -32016, "message": "over rate limit"}}]], 1),
        ([[http_429(**{"Retry-After": "7"})]], 7),
        ([[http_429()] * 99, []], 0),
    ],
)
def test_the_traders_client_waits_only_if_it_must(clock, answers, waited_s):
    assert client(*answers).make_request("eth_call", []) == {"result": "0x1"}
    assert clock.now == pytest.approx(waited_s, abs=0.6)


def test_the_traders_client_reports_a_lasting_limit(clock):
    with pytest.raises(UnreachableError, match="HTTP 429"):
        client([http_429("monthly quota")]).make_request("eth_call", [])
    assert clock.now == 0
    with pytest.raises(UnreachableError, match="the provider is rate-limiting"):
        client([http_429()] * 99).make_request("eth_call", [])
    assert clock.now < 30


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
