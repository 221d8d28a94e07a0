"""The base of lending venues that compute health factors from a local position book.

Each block costs one aggregated read of prices, and a pushed price costs none. Only if a position
may be liquidatable does a second read confirm it and quote its collateral. A new candidate does not
wait for that read: it is shown from the book and recent quotes, because its transaction reverts
unless it pays. The runner then asks for the confirmed view at once. Every mode works this way.

Terms are the slowly changing inputs of a liquidation, such as risk parameters and liquidity.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import numpy as np
import trio
from msgspec.structs import replace

from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef, Chain, Header, Log, Receipt
from keeper.chain.port import Call as Read
from keeper.common.errors import RemoteFault
from keeper.common.plan import Step
from keeper.common.units import PPM, WEI_PRICE_PER_MICRO_USD
from keeper.contracts.port import Call
from keeper.transactions.profit import Coin, Price
from keeper.venues import close_contract
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.book_scores import BookScores
from keeper.venues.lending.candidates import CandidateSelector, top_rows
from keeper.venues.lending.liquidation_gas import LiquidationGas
from keeper.venues.lending.observed_liquidations import ObservedLiquidation
from keeper.venues.lending.position_book import PositionBook, TotalDebt, UnitValue
from keeper.venues.lending.price_feeds import OracleFeed, find_feeds, with_answers
from keeper.venues.lending.tasks import LendingTasks, sale_of
from keeper.venues.port import (
    Near,
    Whole,
    together,
)
from keeper.venues.routes.port import Swap
from keeper.venues.swaps.collateral_sales import Pair, Sales
from keeper.venues.swaps.uniswap_v3 import Asset
from policies import api
from policies.api import MarketView

MAINTENANCE_INTERVAL_S = 60
"""How often slowly changing terms, the tip and the quotes of positions at risk are refreshed."""
SCORE_ALL_S = 10
"""How often all health factors of a large book are computed, and not only those at risk."""
MAX_AT_RISK, AT_RISK_HEALTH, AT_RISK_PAIRS = 256, 2.0, 16
"""Quotes are prepared for this many positions below this health factor, and this many pairs."""


@dataclass(frozen=True, slots=True)
class LeftPosition:
    """A liquidatable position that is worth its gas. `bonus_uusd` is for closing all of it."""

    key: bytes
    health_ppm: int
    bonus_uusd: int
    reason: str


class IndexedVenue(ABC):
    """A `Venue` with a position book. A position's key ends with the borrower's address."""

    addresses: tuple[bytes, ...]
    topics: tuple[bytes, ...]
    """The contracts and topics of the events that name borrowers."""
    knows_all_markets = True
    """Whether `total_debts` includes markets in which no borrower is known."""

    def __init__(
        self, chain: Chain, book: PositionBook, sales: Sales | None, place: bytes, gas_units: int
    ) -> None:
        """`place` identifies the market, so that the task ids of two markets differ."""
        self.chain, self.book, self._sales = chain, book, sales
        self.shadow, self.lacks, self.refused = False, "", ""
        """Whether nothing is sent; what live mode still needs; why liquidations are refused."""
        self.near: tuple[Near, ...] = ()
        self.guarded: Collection[bytes] = frozenset()
        """Addresses that must not be liquidated."""
        self.unconfirmed = False
        """Whether the last view came from the book alone."""
        self.gas, self.gas_cost_uusd = LiquidationGas(gas_units), 0
        self.has_helper = False
        self.scores = BookScores(book)
        self.tasks = LendingTasks(place, self.account, sales, self._examine_again)
        self.revision = 0
        """Increases when a block is worth examining again, although the book has not changed."""
        self.feeds: Mapping[bytes, OracleFeed] = {}
        """The feeds behind the prices, by the emitter of their logs."""
        self.reads_answers = False
        """Whether the feeds' answers are read with the prices, which pushed answers need."""
        self.auctioned_ppm: int | None = None
        """The share of the debt whose health depends on an auctioned feed, once it is measured."""
        self._traced: frozenset[Read] | None = None
        """The reads of the prices when their feeds were last looked up."""
        self.price_outputs: tuple[int, Mapping[Read, bytes]] = -1, {}
        """The number of the block at which `price_reads` were last read, and their outputs."""
        self._given: BlockRef | None = None
        self._selector = CandidateSelector()
        self._at_risk: list[bytes] = []
        self._priced: tuple[BlockRef, int] | None = None
        self._maintained = 0, -1
        """When `maintain` last ran, and the size of the book then."""
        self._prepared_version = -1
        """The book's version whose sales `maintain` has quoted."""
        self._dust, self._all_scored_s, self._has_terms = 0, 0, False

    # Each kind of venue implements these members.

    @property
    @abstractmethod
    def change_filter(self) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
        """The contracts and topics of all events that change a position."""

    @abstractmethod
    def touched(self, logs: Iterable[Log]) -> set[bytes]:
        """Return the keys that these events may have changed; unknown keys are ignored later."""

    @abstractmethod
    def liquidations(
        self, logs: Iterable[Log], prices: Mapping[bytes, int] | None = None
    ) -> list[ObservedLiquidation]:
        """Return the liquidations among these events; `prices` has their block's, by token."""

    @abstractmethod
    def token_price_reads(self) -> dict[bytes, Read]:
        """Return, by token, the reads of the dollar prices that `liquidations` uses."""

    @abstractmethod
    def _price_reads(self) -> list[Read]:
        """Return the reads that `_read_prices` makes in an ordinary block."""

    @abstractmethod
    async def _price_sources(self, reader: BlockReader) -> Mapping[Read, bytes]:
        """Return the contract that computes each price among `_price_reads`."""

    @abstractmethod
    async def read_debt_totals(self, reader: BlockReader) -> dict[int, int]:
        """Return the contracts' own total of each debt, in the book's units."""

    @abstractmethod
    def total_debts(self, totals: Mapping[int, int]) -> dict[int, TotalDebt]:
        """Return those totals that have a price, each with the book's sum."""

    @abstractmethod
    def _debt_behind(self, prices: Collection[Read]) -> tuple[float, float]:
        """Return the dollars of debt whose health depends on one of these prices, and of all."""

    @abstractmethod
    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return the keys of the positions that borrowed in these events."""

    @abstractmethod
    def account(self, key: bytes) -> bytes:
        """Return the id under which a position is shown to the policy."""

    @abstractmethod
    async def refresh(
        self, keys: Sequence[bytes], reader: BlockReader, *, verify: bool = False
    ) -> set[bytes]:
        """Read positions into the book, and return the keys that name no position at all.

        With `verify`, also compare with the venue's own health factor if it has one.
        """

    @abstractmethod
    async def _read_prices(self, reader: BlockReader) -> None:
        """Read the values that change health factors between blocks, and the helper."""

    @abstractmethod
    async def _read_terms(self, reader: BlockReader, keys: Sequence[bytes] | None) -> None:
        """Read the inputs for liquidating these positions; with None, for all positions."""

    @abstractmethod
    def _unit_values(self) -> Mapping[int, UnitValue]:
        """Return the dollar value of one unit of each column: an asset as collateral or as debt."""

    @abstractmethod
    def _needed_sales(self, keys: Sequence[bytes]) -> tuple[dict[Pair, int], dict[bytes, Asset]]:
        """Return the total collateral of each pair among these positions, and the tokens."""

    @abstractmethod
    def _build_view(
        self, keys: Sequence[bytes], head: Header, depth: Sequence[api.Depth]
    ) -> MarketView:
        """Return the view of these positions."""

    @property
    @abstractmethod
    def _native_price(self) -> int:
        """The native token's price in 10**-8 USD."""

    @property
    @abstractmethod
    def coins(self) -> Mapping[Coin, Price]:
        """The prices of the tokens that a liquidation can move, by (chain, token)."""

    @abstractmethod
    def whole(
        self, steps: Sequence[Step], tip: int = 0, swaps: Sequence[Swap] = ()
    ) -> Whole | None:
        """Return a liquidation and its sale as one call; `swaps` come from `sale_swaps`."""

    @abstractmethod
    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return the call of one step, given the earlier steps' receipts and its failed tries."""

    def why_skipped(self, key: bytes) -> str:
        """Return why a position is never shown to the policy, or an empty text."""
        return "the account is guarded by this keeper" if key[-20:] in self.guarded else ""

    # Prices.

    def price_reads(self) -> list[Read]:
        """Return the view functions that each block's view needs."""
        answers = [feed.answer for feed in self.feeds.values()] if self.reads_answers else []
        return [*self._price_reads(), *answers]

    def give_prices(self, head: Header, known: Mapping[Read, bytes]) -> None:
        """Take the outputs of `price_reads` at a block, so that its view does not read them."""
        self.price_outputs, self._given = (head.ref.number, known), head.ref

    async def _read_prices_once(self, reader: BlockReader) -> None:
        head = reader.head
        key = head.ref, len(self.book.columns)
        if key == self._priced:
            return
        reads = self.price_reads()
        if self._given != head.ref or not self.price_outputs[1].keys() >= set(reads):
            self.give_prices(head, dict(zip(reads, await reader.views(reads), strict=True)))
        self._given = None  # outputs that turn out to be unusable are not used again
        await self._read_prices(BlockReader(self.chain, head, self.price_outputs[1]))
        self._priced = key

    async def read_values(self, reader: BlockReader) -> None:
        """Read the terms and prices that value the book, as the first view does."""
        await self._read_terms(reader, None)
        await self._read_prices_once(reader)

    async def find_feeds(self, head: Header) -> Mapping[bytes, OracleFeed]:
        """Look up the feeds behind the prices."""
        reader, traced = BlockReader(self.chain, head), frozenset(self._price_reads())
        self.feeds = await find_feeds(await self._price_sources(reader), reader)
        self._traced = traced
        self._measure_auctions()
        return self.feeds

    @property
    def has_new_prices(self) -> bool:
        """Whether there is a price whose feeds have not been looked up."""
        return self._traced is None or not self._traced.issuperset(self._price_reads())

    def _measure_auctions(self) -> None:
        if self._traced is None:
            return
        prices = {read for feed in self.feeds.values() if feed.is_svr for read in feed.powers}
        if not prices and self.knows_all_markets and self.feeds:
            self.auctioned_ppm = 0
            return
        behind, total = self._debt_behind(prices)
        self.auctioned_ppm = round(PPM * behind / total) if total else None

    # Views.

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Return those of `users` that are near liquidation; with none, the book's candidates."""
        reader = BlockReader(self.chain, head)
        if unknown := [key for key in users if key not in self.book]:
            await self.refresh(unknown, reader)
        if not self._has_terms:
            await self._read_fees_and_terms(reader)
        await self._read_prices_once(reader)
        was_unconfirmed, self.unconfirmed = self.unconfirmed, False
        selected, new = self._select(head, is_pushed=False)
        if new and not (users or was_unconfirmed):
            quoted, depth = self._already_quoted(new, head.timestamp)
            if quoted:
                self.unconfirmed = True
                self._selector.review_soon()
                return self._view_of(quoted, head, depth)
        keys = [key for key in dict.fromkeys(users or selected) if key in self.book]
        keys = [key for key in keys if key[-20:] not in self.guarded]
        if not keys:
            return self._view_of((), head, ())
        confirm: list[Callable[[], Awaitable[object]]] = [
            partial(self.refresh, keys, reader, verify=True),
            partial(self._read_terms, reader, keys),
            partial(self._depth, keys, reader),
        ]
        try:
            await gather(confirm)
            await self._read_prices_once(reader)
            self._rescore(only_at_risk=True)
            return self._view_of(keys, head, await self._depth(keys, reader))
        except (RemoteFault, ValueError) as fault:
            for key in filter(self.scores.is_liquidatable, keys):
                self.tasks.leave(key, f"it could not be read: {fault}")
            self._selector.review_soon()
            raise

    async def pushed_view(self, head: Header, answers: Mapping[bytes, int]) -> MarketView | None:
        """Return the new candidates after some feeds' logged answers, without any request.

        It is None if there is no such view. `unconfirmed` says whether a poll should follow.
        """
        known = self.price_outputs[1]
        if not self._has_terms or not known.keys() >= set(self._price_reads()):
            return None
        self._priced = None
        await self._read_prices(
            BlockReader(self.chain, head, with_answers(known, self.feeds, answers))
        )
        _, new = self._select(head, is_pushed=True)
        self.unconfirmed = self.unconfirmed or bool(new)
        quoted, depth = self._already_quoted(new, head.timestamp)
        return self._view_of(quoted, head, depth) if quoted else None

    def _view_of(
        self, keys: Sequence[bytes], head: Header, depth: Sequence[api.Depth]
    ) -> MarketView:
        """Return the view of some positions, in which each sale has a depth curve.

        A position can change while its sales are quoted, and a policy plans no sale for collateral
        without a curve. So that collateral gets an empty curve, as if it had no route.
        """
        view = self._build_view(keys, head, depth)
        if self._sales is None:
            return view
        pairs = [(term.asset, task.market) for task in view.tasks for term in task.terms]
        return replace(view, depth=(*depth, *self._sales.unquoted(pairs, depth)))

    def _select(self, head: Header, *, is_pushed: bool) -> tuple[list[bytes], list[bytes]]:
        """Return the candidates that are not pausing, and those among them that are new."""
        self.tasks.now_s, self.gas_cost_uusd = head.timestamp, self.cost_uusd(head)
        is_due = not is_pushed and not 0 <= head.timestamp - self._all_scored_s < SCORE_ALL_S
        if is_due:
            self._all_scored_s = head.timestamp
        self._rescore(only_at_risk=not is_due)
        selection = self._selector.select(
            self.scores.latest, self.gas_cost_uusd / 1e6, head.timestamp, may_review=not is_pushed
        )
        self._dust, keys = selection.dust, self.book.keys
        awake = []
        for row in selection.rows:
            if (retry_s := self.tasks.attempts.retry_s(keys[row])) > head.timestamp:
                self._selector.review_by(retry_s)  # it may be inactive when its pause ends
            else:
                awake.append(keys[row])
        return awake, [keys[row] for row in selection.new]

    def _already_quoted(
        self, keys: list[bytes], now_s: int
    ) -> tuple[list[bytes], tuple[api.Depth, ...]]:
        """Return the first positions whose sales together have recent quotes, and the quotes."""

        def curves(subset: list[bytes]) -> tuple[api.Depth, ...] | None:
            return self._sales.cached(self._needed_sales(subset)[0], now_s) if self._sales else None

        if not (self.has_helper or self.shadow):  # nothing can be sent yet
            return [], ()
        if (depth := curves(keys)) is not None:
            return keys, depth
        quoted = [key for key in keys if curves([key]) is not None]
        count = bisect_left(
            range(len(quoted)), True, key=lambda at: curves(quoted[: at + 1]) is None
        )
        depth = curves(quoted[:count])
        return ([], ()) if depth is None else (quoted[:count], depth)

    def _rescore(self, *, only_at_risk: bool) -> None:
        update = self.scores.update_at_risk if only_at_risk else self.scores.update
        update(self._unit_values(), self.guarded)
        self.tasks.close_healthy(self.scores.is_liquidatable)

    async def _depth(self, keys: Sequence[bytes], reader: BlockReader) -> tuple[api.Depth, ...]:
        if self._sales is None:
            return ()
        liquidatable = [key for key in keys if self.scores.is_liquidatable(key)]
        return await self._sales.depth(*self._needed_sales(liquidatable), reader)

    def gas_at(self, head: Header) -> api.Gas:
        """Return the price of gas and of the native token."""
        return api.Gas(self.chain.id, self.gas.price_wei(head), self._native_price)

    def cost_uusd(self, head: Header, tip_wei: int = 0) -> int:
        """Return the cost of one liquidation's gas and a tip."""
        wei = self.gas.units * self.gas.price_wei(head) + tip_wei
        return wei * self._native_price // WEI_PRICE_PER_MICRO_USD

    # Work between blocks.

    async def _read_fees_and_terms(self, reader: BlockReader) -> None:
        async def read_fees() -> None:
            # A runner that keeps a transaction ready has already set them.
            if not (self._has_terms and self.gas.has_fees_after(self._maintained[0])):
                self.gas.set_fees(reader.head, await self.chain.fees())

        await together([read_fees, partial(self._read_terms, reader, None)])
        self._has_terms = True

    def _set_helper(self, responses: Sequence[bytes]) -> None:
        """Take the response to `helper_read`, which is part of each block's read of prices."""
        has_helper = any(responses)
        if has_helper != self.has_helper:  # positions that waited for it are candidates at once
            self.has_helper, self._selector = has_helper, CandidateSelector()
        if self._sales is not None:
            self._sales.sandbox = self.shadow or has_helper

    @property
    def _helper_override(self) -> bytes:
        """The code that a simulation must place at the helper's address; empty if it is there."""
        return b"" if self.has_helper else close_contract.helper_code()

    @property
    def needs_helper(self) -> bool:
        """Whether the venue sells collateral, and its last view found no helper for that."""
        return self._sales is not None and not self.has_helper

    def _sendable(self, tasks: Sequence[api.Task]) -> tuple[api.Task, ...]:
        """Return a view's tasks, unless live mode must wait for the helper, and note that."""
        is_relevant = self.needs_helper and (self.tasks.keys or not self.shadow)
        self.lacks = close_contract.MISSING if is_relevant else ""
        self.refused = ""
        if self.shadow or not self.needs_helper:
            return tuple(tasks)
        for key in list(self.tasks.keys.values()):
            self.tasks.leave(key, close_contract.MISSING)
        if self.tasks.keys:
            count = len(self.tasks.keys)
            self.lacks, self.refused = "", f"{count} positions could be liquidated; {self.lacks}"
        return ()

    async def maintain(self, head: Header) -> None:
        """Refresh slow terms, and quote the collateral of the positions most at risk.

        Until `MAINTENANCE_INTERVAL_S` has passed or the book has doubled, it only quotes sales that
        a changed position needs.
        """
        last_s, size = self._maintained
        health, profit = self.scores.latest.health, self.scores.latest.profit
        is_due = not 0 <= head.timestamp - last_s < MAINTENANCE_INTERVAL_S or len(health) > 2 * size
        if not is_due and self._prepared_version == self.scores.version:
            return
        reader, version = BlockReader(self.chain, head), self.scores.version
        if is_due:
            await self._read_fees_and_terms(reader)
        rows = np.flatnonzero((health >= 1) & (health < AT_RISK_HEALTH))
        with np.errstate(all="ignore"):
            # Size has little weight, so that large leveraged loops do not displace all others.
            urgency = np.log1p(profit) / (health - 0.9)
        self._at_risk = [self.book.keys[row] for row in top_rows(rows, urgency, MAX_AT_RISK)]
        if self._sales is not None:
            totals, assets = self._needed_sales(self._at_risk)
            pairs = {
                pair: 2 * total
                for pair, total in list(totals.items())[:AT_RISK_PAIRS]
                if is_due or self._sales.prepared_size(pair) < total
            }
            await self._sales.depth(pairs, assets, reader, needed=False)
        self._prepared_version = version
        if is_due:
            self._maintained = head.timestamp, len(health)
            self._measure_auctions()

    async def search_routes(self, head: Callable[[], Header]) -> None:
        """Run the next search for sale routes that a view asks for, at the newest block."""
        if self._sales is None:
            await trio.sleep_forever()
        else:
            await self._sales.search_next(lambda: BlockReader(self.chain, head()))
            self._examine_again()

    def search_in_background(self) -> None:
        """Let no view wait for a search. The caller must then repeat `search_routes`."""
        if self._sales is not None:
            self._sales.search_in_background()

    def _examine_again(self) -> None:
        self.revision += 1
        self._selector.review_soon()

    # Acts.

    async def sale_swaps(self, steps: Sequence[Step], sender: bytes) -> list[Swap]:
        """Return the calls that the helper's swap sandbox makes for a sale; none for Uniswap.

        Raises:
            ValueError: the route's source failed.
        """
        if self._sales is None or len(steps) < 2:
            return []
        sandbox = close_contract.sandbox_address(sender)
        return await self._sales.swaps(*sale_of(steps), sandbox, sender)

    def acted(self, task: bytes) -> None:
        """Give the position's next task a new id."""
        self.tasks.ids.acted(task)

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return the µUSD earned inside the venue: 0, because lending venues pay in tokens."""
        return 0

    def left(self, limit: int) -> tuple[list[LeftPosition], int]:
        """Return the largest liquidatable positions with their reasons, and the number of all."""
        health = self.scores.latest.health
        profit = self.scores.latest.profit
        rows = self._selector.liquidatable
        rows, positions = rows[health[rows] < 1], []
        for row in top_rows(rows, profit, limit):
            key = self.book.keys[row]
            reason = (
                self.why_skipped(key) or self.tasks.attempts.reason(key) or "it is being examined"
            )
            bonus = int(min(profit[row] * 1e6, 2**53))
            positions.append(LeftPosition(key, int(health[row] * PPM), bonus, reason))
        return positions, len(rows)

    def sale_problem(self) -> str:
        """Return the failed search that leaves a liquidatable position without a sale, if any."""
        if self._sales is None or not (failed := self._sales.failed_searches()):
            return ""
        positions, _ = self.left(MAX_AT_RISK)
        needed, _ = self._needed_sales([position.key for position in positions])
        return next((cause for pair, cause in failed.items() if pair in needed), "")

    def skipped(self) -> dict[str, str]:
        """Return everything that is not being liquidated, with the reason."""
        reasons = dict(self._sales.problems) if self._sales is not None else {}
        if self._dust:
            reasons["dust"] = f"{self._dust} liquidatable positions pay less than their gas"
        return reasons
