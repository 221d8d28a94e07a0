"""Add order books, forced fills, resting orders and closure risks to an exchange's readings.

The requests run beside the readings. A reading waits at most `WAIT_S`, and only for what an order
needs now. An answer that comes later is used by the next reading. A request that fails leaves its
fact unknown: orders then keep their limit price, and are not sized by the book.
"""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import replace
from decimal import Decimal
from functools import partial

import structlog
import trio

from keeper.common.errors import RemoteFault
from keeper.common.formatting import utc_time
from keeper.common.schedule import Schedule
from keeper.common.units import PPM
from keeper.guard.margin.fills import AccountFills
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.store import MarginStore
from keeper.guard.port import AccountReading, FundingSource, VenueReading
from keeper.guard.rescue import GuardedAccount
from keeper.venues.margin_account import ZERO, MarginHolding
from keeper.venues.trading import MarketBook, TradingReader

log = structlog.get_logger(__name__)

WAIT_S, BOOK_S, RISKS_S = 0.5, 7, 60
"""A book is used for `BOOK_S` after its answer. The risks are read every `RISKS_S`."""
RISKS_KEPT_S = 600
"""A command shows the risks that the running keeper has stored within this time."""
SHOWN_FAILURES = 3
"""The owner is told that the risks are unknown after so many failed reads in a row."""
HIGH_RANK = Decimal("0.8")
DELISTING_S = 14 * 86_400
"""How long before the settlement of a market its owner is warned."""
Leg = tuple[bytes, str]
"""An account's key, and the id of the source that reduces the leg."""


class MarketWatch:
    """Watches the markets of one exchange's accounts.

    The guard sets `wanted`, which returns the accounts that may soon get an order. Without `run`,
    as in a command, each request is awaited, and the risks come from the store.
    """

    def __init__(
        self,
        store: MarginStore,
        clock: Callable[[], float],
        reader_of: Callable[[GuardedAccount], TradingReader | None],
    ) -> None:
        self._store, self._clock, self._reader_of = store, clock, reader_of
        self.wanted: Callable[[], Collection[bytes]] = tuple
        self._asked: set[Leg] = set()
        self._nursery: trio.Nursery | None = None
        self._running: dict[tuple[str, Leg], tuple[float, trio.Event]] = {}
        self._fills: dict[bytes, AccountFills] = {}
        self._legs: dict[Leg, tuple[TradingReader, MarginHolding]] = {}
        self._books: dict[Leg, tuple[float, MarketBook]] = {}
        self._risks: dict[Leg, dict[str, str]] = {}
        self._risk_reads: defaultdict[Leg, Schedule] = defaultdict(Schedule)
        self._risk_failures = Counter[Leg]()

    async def run(self) -> None:
        """Let the requests run in tasks of their own, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    async def _start(self, kind: str, leg: Leg, request: Callable[[], Awaitable[None]]) -> None:
        async def run_one() -> None:
            try:
                await request()
            except RemoteFault:
                pass
            except Exception as error:
                log.warning("renewal_failed", fact=kind, error=repr(error), exc_info=True)
            finally:
                self._running.pop((kind, leg))[1].set()

        if (kind, leg) not in self._running:
            self._running[kind, leg] = trio.current_time(), trio.Event()
            if self._nursery is None:
                await run_one()
            else:
                self._nursery.start_soon(run_one)

    async def begin_reading(self) -> None:
        """Ask for the wanted books, so that their requests overlap with those of the reading."""
        self._asked.clear()
        await self._request_books(self.wanted())

    async def _request_books(self, keys: Collection[bytes]) -> None:
        for leg in [leg for leg in self._legs if leg[0] in keys and leg not in self._asked]:
            self._asked.add(leg)
            await self._start("book", leg, partial(self._read_book, leg, *self._legs[leg]))

    async def _read_book(self, leg: Leg, reader: TradingReader, holding: MarginHolding) -> None:
        book = await reader.book(holding)
        self._books[leg] = trio.current_time(), book

    async def _read_risks(self, leg: Leg, reader: TradingReader, holding: MarginHolding) -> None:
        risks = self._risks[leg]
        before = dict(risks)
        failures = []
        try:
            orders = await reader.open_orders(holding)
            closing = (one.size for one in orders if one.reduce_only or holding.kind == "spot")
            size = abs(sum((size for size in closing if size * holding.size < 0), ZERO))
            text = (
                f"open orders hold {size.normalize():f} {holding.underlying} of it, so the venue"
                " may refuse the guard's order; cancel them"
            )
            risks["orders"] = text if size else ""
            risks["blocked"] = text if size * 2 > abs(holding.size) else ""
        except RemoteFault as fault:
            failures.append(f"cannot be checked for open orders: {fault}")
        try:
            risk, texts = await reader.closure_risk(holding), []
            if risk.delisting_s and risk.delisting_s < self._clock() + DELISTING_S:
                texts.append(f"is settled by its venue at {utc_time(risk.delisting_s)}")
            if (risk.deleveraging_rank or ZERO) >= HIGH_RANK:
                texts.append(
                    "is among the first for auto-deleveraging; more margin lowers its rank"
                )
            risks["closure"] = ", and ".join(texts)
        except RemoteFault as fault:
            failures.append(f"cannot be checked for a delisting or auto-deleveraging: {fault}")
        self._risk_failures[leg] = self._risk_failures[leg] + 1 if failures else 0
        risks["unread"] = failures[0] if self._risk_failures[leg] >= SHOWN_FAILURES else ""
        if any((*risks.values(), *before.values())):
            self._store.cache_response(_risks_key(leg), self._clock(), risks)

    async def _watch_risks(self, leg: Leg) -> None:
        if leg not in self._risks:
            stored, age_s = self._store.recall(_risks_key(leg), self._clock())
            self._risks[leg] = stored if age_s < RISKS_KEPT_S else {}
        if self._nursery and self._risk_reads[leg].start_if_due(RISKS_S):
            await self._start("risks", leg, partial(self._read_risks, leg, *self._legs[leg]))

    async def extend(
        self,
        reading: VenueReading,
        accounts: Collection[GuardedAccount],
        ordered: Collection[bytes],
    ) -> VenueReading:
        """Return a reading with what is known. The guard has recent orders for `ordered`."""
        legs: dict[bytes, dict[str, MarginHolding]] = {account.key: {} for account in accounts}
        missing: defaultdict[bytes, list[MarginHolding]] = defaultdict(list)
        for group in self._store.groups():
            for leg in group.legs:
                asset, size = group.asset_of(leg), leg.size * group.matched_ppm / PPM
                held = MarginHolding(asset, asset, size, ZERO, kind="spot" if leg.spot else "perp")
                legs.get(leg.account, {})[group.source_id(leg)] = held
                if leg.spot and group.withdrawn_ppm:
                    missing[leg.account].append(held)
        self._fills = {key: fills for key, fills in self._fills.items() if key in legs}
        self._legs, shrunk = {}, set()
        for account in accounts:
            key, read = account.key, reading.accounts.get(account.key)
            if not (isinstance(read, AccountReading) and isinstance(read.state, MarginState)):
                continue
            if key not in self._fills:
                self._fills[key] = AccountFills(key, self._store, self._clock)
            fills, reader = self._fills[key], self._reader_of(account)
            fills.stores = self._nursery is not None
            fills.relist(missing[key])
            if fills.observe(read.state, [*legs[key].values()], ordered=key in ordered):
                shrunk.add(key)
            if fills.is_due:
                await self._start("fills", (key, ""), partial(fills.look_up, reader))
            for source_id, held in legs[key].items():
                if reader and (holding := fills.holding(held)):
                    self._legs[key, source_id] = reader, holding
                    if holding.size:
                        await self._watch_risks((key, source_id))
        # Another venue's reading may have made an order due during this one.
        await self._request_books(legs if any(legs[key] for key in shrunk) else self.wanted())
        for (kind, (key, _)), (started_at, ended) in list(self._running.items()):
            if kind == "book" or (kind == "fills" and key in shrunk):
                with trio.move_on_at(started_at + WAIT_S):
                    await ended.wait()
        events, prices = list(reading.liquidations), dict[str, Decimal]()
        for fills in self._fills.values():
            events += fills.events
            prices |= fills.prices
            fills.events, fills.prices = [], {}
        extended = {
            key: self._extended(key, read, legs[key]) if isinstance(read, AccountReading) else read
            for key, read in reading.accounts.items()
        }
        return replace(reading, accounts=extended, liquidations=events, fill_prices=prices)

    def _extended(
        self, key: bytes, reading: AccountReading, legs: Mapping[str, object]
    ) -> AccountReading:
        if not legs or key not in self._fills:
            return reading
        books = {
            source_id: book[1]
            for source_id in legs
            if (book := self._books.get((key, source_id)))
            and trio.current_time() - book[0] <= BOOK_S
        }
        risks = {source_id: self._risks.get((key, source_id), {}) for source_id in legs}
        reductions = tuple(
            _with_orders(source, risks.get(source.id, {})) for source in reading.reductions
        )
        notices = {
            source_id: risk.get("closure") or risk.get("unread", "")
            for source_id, risk in risks.items()
        }
        return replace(
            reading, reductions=reductions, books=books, forced=self._fills[key].forced,
            notices=notices, traded=self._fills[key].traded,
        )  # fmt: skip


def _with_orders(source: FundingSource, risks: Mapping[str, str]) -> FundingSource:
    """Mark a reduction that resting orders hinder. It is still tried, as they may be gone."""
    warning = source.warning or risks.get("orders", "")
    return replace(source, warning=warning, limitation=risks.get("blocked", ""))


def _risks_key(leg: Leg) -> str:
    return f"risks {leg[0].hex()} {leg[1]}"
