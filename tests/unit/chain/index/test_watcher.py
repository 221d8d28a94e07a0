"""The chain watcher: slow price reads, finality violations and restarts."""

from collections.abc import Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.index.observation import ObservationBody, SeenHead, SeenPrice, decode
from keeper.chain.index.price_feeds import DECIMALS_SELECTOR, LATEST_ROUND
from keeper.chain.index.store import IndexStore
from keeper.chain.index.watcher import PolledChain, Watcher
from keeper.chain.port import BlockRef, Call, Header, Log, Simulation
from keeper.chain.simulated import CallFrame, Reverted, SimulatedChain
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId, symbol
from keeper.network.epoch.observer import ChainObserver
from keeper.settings.network import ChainSpec, Feed, NetworkSpec
from keeper.settings.rules import RULE_SET
from p2p.consensus.signing import EcdsaSigner
from p2p.types import SignedObservation
from tests.support.blocks import in_background, raises_fault
from tests.support.peers.fleet import committee_of, seed_of
from tests.unit.chain.index.brief_start import start_briefly

CHAIN = ChainId(7)
FEED = Feed(symbol("ETH-USD"), b"\xfe" * 20)
VAULT, TOPIC = b"\xaa" * 20, b"\x07" * 32
SPEC = ChainSpec(CHAIN, (("Vault", VAULT),), feeds=(FEED,))


class Chain(SimulatedChain):
    """A chain whose calls wait while `held` is set, and whose blocks a test may replace."""

    def __init__(self, chain_id: ChainId = CHAIN) -> None:
        self.answer, self.decimals = (3_000 * 10**8, 1_700_000_000), 8
        self.held: trio.Event | None = None
        self.loud = False
        self.delivery_s = 0
        self.forged: dict[bytes, Header] = {}
        super().__init__(chain_id, DepthFinality(2), contracts={FEED.address: self.feed})
        self.mine(4)

    def _matching(self, block: Any, *_: object) -> list[Log]:  # type: ignore[override]
        ref = block.header.ref
        data = ref.number.to_bytes(32, "big")
        topics = (TOPIC, (ref.number % 5).to_bytes(32, "big"))
        return [Log(ref, 0, bytes(32), VAULT, topics, data)] if self.loud else []

    def feed(self, frame: CallFrame) -> bytes:
        price, updated = self.answer
        if frame.call.data == DECIMALS_SELECTOR and self.decimals >= 0:
            return self.decimals.to_bytes(32, "big")
        if frame.call.data == LATEST_ROUND:
            words = 1, price, updated - self.delivery_s, updated, 1
            return b"".join(word.to_bytes(32, "big") for word in words)
        raise Reverted

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> tuple[Simulation, ...]:
        if self.held is not None:
            await self.held.wait()
        return await super().calls(calls, at)

    async def block(self, block_hash: bytes) -> Header | None:
        return self.forged.get(block_hash) or await super().block(block_hash)


@asynccontextmanager
async def watched(chain: Chain) -> Any:
    watcher = Watcher(replace(SPEC, id=chain.id), chain)
    async with in_background(watcher.run):
        with trio.fail_after(20):
            yield watcher


def price(dollars: int, at: int) -> SeenPrice:
    return SeenPrice(FEED.market, dollars * 10**8, at)


@pytest.fixture
async def chain():
    return Chain()


@pytest.mark.parametrize(("delivery_s", "age_s"), [(20, 20), (-20, 0)])
async def test_a_round_has_the_time_of_its_observation_but_none_after_its_arrival(
    autojump_clock: object, delivery_s: int, age_s: int, chain
) -> None:
    chain.delivery_s = delivery_s
    async with watched(chain) as watcher:
        await watcher.refresh()
        assert [chain.answer[1] - one.observed_at for one in watcher.rounds] == [age_s]


async def test_a_cancelled_refresh_still_updates_the_prices(chain) -> None:
    async with watched(chain) as watcher:
        await watcher.refresh()
        assert watcher.prices == (price(3_000, 1_700_000_000),)
        chain.held, chain.answer = trio.Event(), (2_900 * 10**8, 1_700_000_015)
        chain.mine()
        await trio.testing.wait_all_tasks_blocked()
        with trio.move_on_after(0):
            await watcher.refresh()
        await trio.testing.wait_all_tasks_blocked()
        assert watcher.prices == (price(3_000, 1_700_000_000),), "what it said last"
        chain.held.set()
        await trio.testing.wait_all_tasks_blocked()
        assert watcher.prices == (price(2_900, 1_700_000_015),), "nobody waited, and it came"


async def test_the_last_prices_are_kept_while_the_chain_is_unreadable(chain) -> None:
    async with watched(chain) as watcher:
        await watcher.refresh()
        chain.mine()
        await trio.testing.wait_all_tasks_blocked()
        chain.broken = RemoteFault("endpoints", Reason.NO_QUORUM, "two against one")
        await watcher.refresh()
        assert watcher.prices == (price(3_000, 1_700_000_000),)
        assert "two against one" in watcher.last_error


async def test_an_invalid_feed_is_reported_and_retried(chain) -> None:
    chain.decimals = -1
    async with watched(chain) as watcher:
        await watcher.refresh()
        assert watcher.prices == ()
        assert "no decimals" in watcher.last_error
        chain.decimals = 6
        chain.mine()
        await until(lambda: not watcher.is_priced)
        await watcher.refresh()
        assert watcher.prices == (price(3_000 * 100, 1_700_000_000),)


async def test_a_feed_without_decimals_does_not_stop_the_other_feeds() -> None:
    missing = Feed(symbol("BTC-USD"), b"\xfd" * 20)
    watcher = Watcher(replace(SPEC, feeds=(missing, FEED)), Chain())
    async with in_background(watcher.run):
        await watcher.refresh()
    assert watcher.prices == (price(3_000, 1_700_000_000),)
    assert f"BTC-USD feed 0x{missing.address.hex()} has no decimals()" in watcher.last_error


async def test_a_price_out_of_range_is_reported_until_it_is_valid(chain) -> None:
    chain.answer = (0, 1_700_000_000)
    with capture_logs() as logs:
        async with watched(chain) as watcher:
            for _ in range(2):
                await watcher.refresh()
                assert watcher.prices == ()
                assert "ETH-USD feed 0xfefe" in watcher.last_error
            chain.answer = (10**8, 1_700_000_000)
            chain.mine()
            await until(lambda: not watcher.is_priced and watcher.index.newest is not None)
            await watcher.refresh()
            assert (watcher.prices, watcher.last_error) == ((price(1, 1_700_000_000),), "")
    assert [entry["event"] for entry in logs].count("feed_unusable") == 1


async def test_an_ancestor_with_another_number_is_refused(chain) -> None:
    """Each header matches the requested hash, but the walk back would never end."""
    async with watched(chain) as watcher:
        while watcher.index.newest is None:
            await watcher.moved.wait()
        first = watcher.index.newest.number
        final = chain.mine(6)
        forged = await chain.block(final.hash)
        assert forged is not None
        chain.forged[final.hash] = replace(forged, ref=replace(forged.ref, number=2**40))
        with raises_fault(Reason.MALFORMED):
            await chain.ancestors(final, first)


async def until(holds: Callable[[], bool]) -> None:
    while not holds():  # noqa: ASYNC110 virtual time
        await trio.sleep(0.1)


@pytest.fixture
def _without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Virtual time would run on while a thread works."""

    async def run_sync(function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


async def revert_blocks_11_and_12(chain: Chain, watcher: Watcher, cut_number: int) -> SeenHead:
    """Return the agreed cut, once the watcher has noticed the new branch."""
    await until(lambda: watcher.index.newest is not None)
    chain.mine(4)
    await until(lambda: watcher.index.recent()[-1].number == 12)
    cut = watcher.index.head_of(watcher.index.block(cut_number))
    watcher.on_final_cut(cut)
    chain.reorg(4)
    chain.mine(3)
    await until(lambda: "broke its finality" in watcher.last_error)
    return cut


@pytest.mark.usefixtures("_without_threads")
async def test_a_reverted_cut_is_reported_until_the_curse_and_keeps_its_table(
    autojump_clock: trio.testing.MockClock, chain
) -> None:
    chain.mine(6)
    async with watched(chain) as watcher:
        cut = await revert_blocks_11_and_12(chain, watcher, 11)
        await trio.sleep(14)
        (reported,) = watcher.index.recent()
        assert (reported.number, reported.hash) == (11, (await chain.by_number([11]))[0].ref.hash)
        assert watcher.table_at(cut) is not None
        assert watcher.index.hash_at(11) is None, "no member is accused by the old branch"
        watcher.is_cursed = True
        await until(lambda: watcher.index.newest.number == 15)
        assert not watcher.is_contradicted
        assert watcher.index.hashed_blocks()[0].number == 10, "older logs are not read again"
        assert watcher.table_at(cut) is not None
        watcher.on_final_cut(watcher.index.recent()[-1])
        assert watcher.table_at(cut) is None


@pytest.mark.usefixtures("_without_threads")
async def test_reverted_blocks_above_the_cut_need_no_curse_unless_a_late_view_names_one(
    autojump_clock: trio.testing.MockClock, chain
) -> None:
    chain.mine(6)
    async with watched(chain) as watcher:
        await revert_blocks_11_and_12(chain, watcher, 10)
        late = watcher.index.head_of(watcher.index.newest)
        assert watcher.index.recent() == ()
        await until(lambda: watcher.index.newest.number == 15)
        assert watcher.index.recent()[-1].number == 15
        watcher.on_final_cut(late)
        (reported,) = watcher.index.recent()
        assert (reported.number, reported.hash != late.hash) == (12, True)
        assert watcher.table_at(late) is not None


async def test_a_final_block_that_vanishes_does_not_stop_the_watcher(
    autojump_clock: trio.testing.MockClock, chain
) -> None:
    hidden: set[bytes] = set()
    plain = chain.block

    async def block(block_hash: bytes) -> Header | None:
        return None if block_hash in hidden else await plain(block_hash)

    chain.block = block  # type: ignore[method-assign]  # the endpoints' own forgetting
    async with watched(chain) as watcher:
        await until(lambda: watcher.index.newest is not None)
        (parent,) = await chain.by_number([(await chain.head()).ref.number - 1])
        hidden.add(parent.ref.hash)
        ahead = chain.mine(1)
        await until(lambda: "missing_block" in watcher.last_error)
        hidden.clear()
        ahead = chain.mine(3)
        await until(lambda: watcher.index.recent()[-1].number == ahead.number - 2)
        assert watcher.last_error == ""


async def indexed(watcher: Watcher, last: int) -> list[int]:
    """Return the blocks that are held once a watcher has taken block `last`."""
    async with in_background(watcher.run):
        with trio.fail_after(20):
            while (newest := watcher.index.newest) is None or newest.number < last:
                await watcher.moved.wait()
    return [number for number in range(last + 5) if watcher.index.hash_at(number) is not None]


@pytest.mark.parametrize("cut", ["there", "none", "gone"])
async def test_a_restart_begins_where_the_newest_archived_view_was_cut(cut: str, chain) -> None:
    """Views that were agreed after it but not archived can then be derived again."""
    at = chain.mine(3)
    chain.mine(10)
    named = SeenHead(CHAIN, at.number, b"\x01" * 32 if cut == "gone" else at.hash, bytes(32), 0)
    watcher = Watcher(SPEC, chain, None if cut == "none" else named)
    assert await indexed(watcher, 15) == list(range(7 if cut == "there" else 15, 16))


@pytest.mark.slow
async def test_a_restart_needs_no_endpoint_for_stored_events(tmp_path: Path) -> None:
    """A chain that is down does not block the others, because its last agreed state is on disk."""
    store, chain = Store(tmp_path / "keeper.db"), Chain()
    chain.loud = True
    chain.mine(6)
    first = Watcher(SPEC, chain, store=IndexStore(store, SPEC))
    await indexed(first, 8)
    newest = first.index.newest
    assert newest is not None
    assert len(newest.table) == 5
    cut = SeenHead(CHAIN, newest.number, newest.hash, newest.table.root, newest.timestamp)
    down = Chain()
    down.broken = RemoteFault("endpoints", Reason.NO_QUORUM, "all are down")
    again = Watcher(SPEC, down, cut, IndexStore(store, SPEC))
    await start_briefly(again)
    assert again.index.recent() == (cut,)
    assert list(again.index.newest.table.records(VAULT, TOPIC)) == list(
        newest.table.records(VAULT, TOPIC)
    )
    forged = replace(cut, account_root=b"\x05" * 32)
    doubtful = Watcher(SPEC, down, forged, IndexStore(store, SPEC))
    await start_briefly(doubtful)
    assert doubtful.index.newest is None, "what the agreement does not know is read again"


async def test_every_tick_has_a_price_however_slow_the_feeds_are(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A market without a price for one tick is stale in that view, and its breaker trips."""
    network = NetworkSpec(bytes(32), 1_700_000_000_000, 500, CHAIN, (SPEC,), rule_set=RULE_SET)
    chain, seen = Chain(), list[ObservationBody]()

    def emit(signed: SignedObservation) -> None:
        body = decode(signed.body)
        assert body is not None
        seen.append(body)

    async with watched(chain) as watcher, background_tasks() as nursery:
        observer = ChainObserver(
            network,
            committee_of(3),
            EcdsaSigner(seed_of(1)),
            {CHAIN: watcher},
            clock=lambda: 1_700_000_000 + trio.current_time(),
        )
        observer.emit = emit
        nursery.start_soon(observer.run)
        await trio.sleep(2.2)
        chain.held = trio.Event()
        await trio.sleep(5)
        assert [body.tick for body in seen] == list(range(1, len(seen) + 1))
        assert len(seen) > 12
        assert {body.prices for body in seen} == {(price(3_000, 1_700_000_000),)}


@pytest.mark.parametrize("fault", ["", "halted", "unreadable"])
async def test_the_feed_of_a_halted_chain_does_not_dispute_a_crash(autojump_clock, fault) -> None:
    specs = SPEC, replace(SPEC, id=ChainId(8))
    network = NetworkSpec(bytes(32), 2 * 10**12, 1_000, CHAIN, specs, rule_set=RULE_SET)
    live, frozen, seen = Chain(), Chain(specs[1].id), list[SignedObservation]()
    async with watched(live) as first, watched(frozen) as second, background_tasks() as nursery:
        observer = ChainObserver(
            network,
            committee_of(3),
            EcdsaSigner(seed_of(1)),
            {CHAIN: first, specs[1].id: second},
            clock=lambda: 2 * 10**9 + trio.current_time(),
        )
        observer.emit = seen.append
        nursery.start_soon(observer.run)
        await trio.sleep(2)
        live.answer = 2_400 * 10**8, 1_700_000_060
        frozen.held = trio.Event() if fault == "unreadable" else None
        for chain in (live,) if fault == "halted" else (live, frozen):
            chain.mine(70)
        await trio.sleep(3)
    body = decode(seen[-1].body)
    assert body.prices == (price(2_400, 1_700_000_060),)
    assert [feed.price_e8 for feed in body.feeds] == [0 if fault else 3_000 * 10**8]


async def test_a_sampled_chain_gives_the_same_index_with_few_headers(
    autojump_clock: trio.testing.MockClock,
) -> None:
    dense, sparse = Chain(), Chain()
    sparse.allow_sampling = lambda: None
    sparse.is_sampled = dense.loud = sparse.loud = True
    async with watched(dense) as expected, watched(sparse) as watcher:
        await trio.sleep(1)
        for chain in (dense, sparse):
            chain.mine(100)
        await trio.sleep(1)
        assert watcher.index.recent() == expected.index.recent()
        assert watcher.index.newest.number == 102
        named = expected.index.hash_at(50), expected.index._find(50).root
        moved = watcher.moved
        assert watcher.index.at(50, *named) is None, "its header was skipped"
        with trio.fail_after(0.01):
            await moved.wait()
        assert watcher.index.at(50, *named).root == named[1]
        assert watcher.index.at(50, bytes(32), named[1]) is None
        watcher.require_block(150)
        sparse.mine(100)
        await trio.sleep(1)
        assert watcher.index.hash_at(150), "a required block is indexed with its header"
        sparse.reorg(5, blocks=100)
        await trio.sleep(1)
        assert "broke its finality" in watcher.last_error


async def test_an_endpoint_without_proofs_is_audited_once_a_minute(autojump_clock, monkeypatch):
    audit_times = []

    async def check(*_):
        audit_times.append(trio.current_time())
        raise RemoteFault("endpoint", Reason.RPC_ERROR, f"pruned at attempt {len(audit_times)}")

    monkeypatch.setattr("keeper.chain.index.audit.Auditor.prove", check)
    watcher = Watcher(SPEC, Chain())
    with capture_logs() as logged, trio.move_on_after(200):
        await watcher.run()
    assert audit_times == sorted([10, 70, 130, 190] * 2), "at the final block and at the head"
    assert "attempt 8" in watcher.unproven
    assert [line["event"] for line in logged].count("index_unproven") == 1


def test_creating_a_watcher_does_not_query_the_rate_limiter(monkeypatch):
    monkeypatch.setattr(Endpoints, "bottlenecks", lambda _: pytest.fail("it needs trio's clock"))
    chain = EvmChain(CHAIN, ["http://127.0.0.1:1"])
    assert isinstance(chain, PolledChain)
    assert Watcher(SPEC, chain).behind == ""
