"""The borrower scan resumes after a refusal or a restart without losing a block range."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from keeper.chain.port import BlockRef
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.liquidator.borrowers import BorrowerSet
from keeper.liquidator.coverage import Coverage
from keeper.liquidator.indexer import POSITIONS_PER_BATCH, BorrowerIndexer
from keeper.liquidator.position_store import PositionStore
from keeper.venues.block_reader import BlockReader
from keeper.venues.morpho_blue.calls import BORROW_TOPIC
from keeper.venues.morpho_blue.contracts import MorphoContracts
from keeper.venues.morpho_blue.venue import MorphoVenue
from keeper.venues.swaps.collateral_sales import Sales
from tests.support.protocols import stub_lenders as stubs

SPAN = 1_000
CHAIN = ChainId(1)


class History:
    """A chain on which one person borrowed in each thousand blocks; some requests are refused."""

    id = CHAIN

    def __init__(self, height: int, refuses: int) -> None:
        self.height, self.refuses = height, refuses
        self.asked: list[int] = []

    async def head(self, level: Any = None) -> Any:
        return SimpleNamespace(
            ref=BlockRef(CHAIN, BlockNumber(self.height), b"head"), parent=b"", timestamp=0
        )

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes]
    ) -> tuple[int, tuple[Any, ...]]:
        self.asked.append(first)
        if len(self.asked) % self.refuses == 0:
            raise RemoteFault("endpoint", Reason.UNREACHABLE, "429: too many requests")
        return min(first + SPAN - 1, last.number), (first // SPAN,)


async def indexer_of(chain: History, store: Store) -> tuple[BorrowerIndexer, BorrowerSet]:
    """Return the started indexer of a venue without a position book."""
    venue: Any = SimpleNamespace(
        chain=chain, addresses=(), topics=(),
        people=lambda logs: frozenset(number.to_bytes(20, "big") for number in logs),
    )  # fmt: skip
    borrowers = BorrowerSet(store, "here", 1)
    indexer = BorrowerIndexer(
        venue, borrowers, PositionStore(store, "here"), Coverage(store, "here")
    )
    indexer.on_head(await chain.head())
    await indexer.start()
    return indexer, borrowers


@pytest.mark.parametrize("refuses", [2, 40])
async def test_scanned_ranges_survive_refusals_and_restarts(refuses: int) -> None:
    chain, store = History(65_000, refuses), Store(":memory:")
    indexer, borrowers = await indexer_of(chain, store)
    with pytest.raises(RemoteFault):
        await indexer.scan_history()
    assert chain.asked == sorted(chain.asked, reverse=True), "the newest blocks come first"
    progress = indexer.progress_ppm
    assert progress == (refuses - 1) * SPAN * 10**6 // 65_000
    indexer, borrowers = await indexer_of(chain, store)  # a restart
    assert indexer.progress_ppm == progress
    for _ in range(1_000):
        with suppress(RemoteFault):
            await indexer.scan_history()
    assert (borrowers.scanned, len(borrowers), indexer.progress_ppm) == (65_000, 65, 10**6)
    assert len(chain.asked) <= 65 * refuses // (refuses - 1) + 1, "no range is read twice"


async def morpho_indexer(chain, logs):
    """Return an indexer that has scanned a chain whose every range of blocks has these logs."""
    store = Store(":memory:")

    async def head(level=None):
        return chain.header

    async def span(addresses, first, last, topics):
        return last.number, tuple(logs)

    chain.head, chain.span = head, span
    contracts = MorphoContracts(stubs.BLUE, stubs.ORACLE, stubs.WETH_TOKEN, b"", stubs.DEX)
    venue, borrowers = MorphoVenue(chain, contracts, Sales(stubs.DEX)), BorrowerSet(store, "m", 0)
    indexer = BorrowerIndexer(venue, borrowers, PositionStore(store, "m"), Coverage(store, "m"))
    indexer.on_head(chain.header)
    for step in (indexer.start, indexer.scan_history, indexer.rescan):
        await step()
    return indexer, borrowers, venue


async def test_a_morpho_scan_without_any_borrower_is_doubted_and_repeated(autojump_clock) -> None:
    chain, logs, market = stubs.StubChain(), [], b"m" * 32
    stubs.StubMorpho(chain).add_market(market)
    indexer, borrowers, _ = await morpho_indexer(chain, logs)
    assert indexer.found_nothing
    logs.append(stubs.event(stubs.BLUE, (BORROW_TOPIC, market, stubs.ALICE, stubs.ALICE)))
    await trio.sleep(5)
    await indexer.rescan()
    assert (list(borrowers), indexer.found_nothing) == ([market + stubs.ALICE], False)


async def test_borrowers_that_wait_to_be_read_do_not_count_as_unknown(autojump_clock):
    chain, logs, market = stubs.StubChain(), [], b"m" * 32
    (morpho := stubs.StubMorpho(chain)).add_market(market)

    async def next_block(*borrowers):
        morpho.positions[market] |= dict.fromkeys(borrowers, (10**18, 1_000 * 10**6))
        logs[:] = [stubs.event(stubs.BLUE, (BORROW_TOPIC, market, one, one)) for one in borrowers]
        parent = chain.header.ref.hash
        indexer.on_head(replace(chain.mine(), parent=parent))
        await indexer.follow()

    indexer, _, venue = await morpho_indexer(chain, logs)
    await next_block(stubs.ALICE)
    await venue.read_values(BlockReader(chain, chain.header))
    await next_block()
    await next_block(*((1 + at).to_bytes(20) for at in range(POSITIONS_PER_BATCH + 1)))
    await next_block()
    assert indexer.backlog
    assert (indexer.coverage.is_complete, indexer.backlog_problem) == (True, "")
    await trio.sleep(21)
    await next_block()
    assert "501 positions left to read" in indexer.backlog_problem
    await indexer.read_backlog()
    assert not indexer.backlog_problem


async def test_a_loan_repaid_after_the_audited_block_does_not_count_as_unknown(autojump_clock):
    chain, market = stubs.StubChain(), b"m" * 32
    (morpho := stubs.StubMorpho(chain)).add_market(market)
    morpho.positions[market][stubs.ALICE] = 10**18, 1_000 * 10**6
    logs = [stubs.event(stubs.BLUE, (BORROW_TOPIC, market, stubs.ALICE, stubs.ALICE))]
    indexer, _, venue = await morpho_indexer(chain, logs)
    await indexer.read_backlog()
    await venue.read_values(BlockReader(chain, chain.header))
    await indexer.rescan()
    assert indexer.is_settled

    parent = chain.header.ref.hash
    indexer.on_head(replace(chain.mine(), parent=parent))
    read_totals = venue.read_debt_totals

    async def overtaken_by_a_view(reader):
        totals = await read_totals(reader)
        morpho.positions[market][stubs.ALICE] = 0, 0
        await venue.view([market + stubs.ALICE], chain.mine())
        return totals

    venue.read_debt_totals = overtaken_by_a_view
    await indexer.follow()
    assert not venue.book.legs(market + stubs.ALICE)
    assert indexer.coverage.problem(scan_ended=True) == ""
    assert indexer.coverage.is_complete
