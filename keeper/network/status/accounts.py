"""The dashboard's table of network accounts, with health history and price-fall scenarios.

    latest finalized snapshot ─ each poll ─▶ one array of all health factors ─▶ sparklines
    the marks of that snapshot ────────────▶ holdings, and health after a move, for requested rows

Each poll copies one column of the book. Everything else is computed only when a visitor asks.

In a row, `state` is the severity ("act" is critical), `standing` its label, `line` the sparkline's
points, and `uusd` millionths of a dollar.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import numpy as np
import numpy.typing as npt

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import MAX_HEALTH, chain_name, count, short, title
from keeper.common.json_object import Json
from keeper.common.legs import Leg, LegKind
from keeper.common.memoize import memoize_by_identity
from keeper.common.units import PPM, symbol_text
from keeper.contracts.records.positions import system_accounts
from keeper.margin.book import Book
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks, Unpriced
from keeper.margin.positions import Bools, locate
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.objects import LegRow, PositionRow, PriceFallRow
from keeper.node.dashboard.overview import SPARKLINE_POINTS
from keeper.node.monitoring.alerts import Urgency
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import RiskGroup
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.types import Snapshot

PRICE_FALLS_PPM = (100_000, 200_000, 300_000)
NO_SAMPLE = -1
LEG_LABELS = {LegKind.COLLATERAL: "held", LegKind.DEBT: "owed", LegKind.PERP: "position"}
UNSETTLED_LABEL = "unsettled PnL"


class NetworkAccounts:
    """All trader accounts in the consensus state.

    Args:
        network: identifies the system accounts, such as the insurance fund, which are left out.
        snapshots: returns the latest snapshots.
        event_log: provides each account's last event.
    """

    title = "Accounts of the network"

    def __init__(
        self,
        network: NetworkSpec,
        snapshots: Callable[[], SnapshotRoutes | None],
        event_log: EventLog,
    ) -> None:
        self._snapshots, self._event_log = snapshots, event_log
        self._system_accounts = system_accounts(network)
        self._names = {
            (spec.id, address): name for spec in network.chains for name, address in spec.contracts
        }
        self._samples: deque[tuple[float, npt.NDArray[np.int32]]] = deque(maxlen=SPARKLINE_POINTS)
        """The time of each poll, and the health factors in the order of the newest book."""
        self._order: list[str] | None = None
        self._snapshot: Snapshot | None = None

    def poll(self, now: float) -> None:
        """Sample every account's health factor."""
        snapshots = self._snapshots()
        newest = None if snapshots is None else snapshots.newest
        if newest is None or newest is self._snapshot or newest.cache is None:
            return  # a snapshot that was fetched from a peer has no book
        book = newest.book
        if self._snapshot is not None and book.accounts is not self._snapshot.book.accounts:
            index, is_known = locate(book.positions.ids, self._snapshot.book.positions.ids)
            index[~is_known] = -1
            for at, (time, healths) in enumerate(list(self._samples)):
                self._samples[at] = time, np.append(healths, np.int32(NO_SAMPLE))[index]
        self._snapshot, self._order = newest, None
        healths = np.where(self._traders(book), book.columns.health.clip(0, MAX_HEALTH), NO_SAMPLE)
        self._samples.append((now, healths.astype(np.int32)))

    def _traders(self, book: Book) -> Bools:
        return book.columns.priced & book.without(self._system_accounts)

    def _ranked(self) -> list[str]:
        """Return the ids of the traders, the lowest health factor first."""
        if self._order is None and self._snapshot is not None:
            book = self._snapshot.book
            self._order = ["0x" + at.hex() for at in book.lowest_health(self._traders(book))]
        return self._order or []

    def summary(self) -> str:
        """Return the number of accounts and how many are unhealthy.

        The equity, like the count in `keeper status`, includes the system accounts.
        """
        newest = self._snapshot
        if newest is None or not (traders := self._traders(newest.book)).any():
            return "None yet. Accounts appear here after their first deposit."
        equity = truncated_dollars(newest.header.totals.equity)
        listed, unhealthy = int(traders.sum()), int((traders & newest.book.columns.unhealthy).sum())
        risky = f" {count(unhealthy, 'is', 'are')} unhealthy." if unhealthy else ""
        accounts = count(listed, "account")
        if system := len(newest.margins) - listed:
            accounts += f" and {count(system, 'unlisted system account')}"
        return f"{accounts}, with {equity} of equity.{risky} The lowest health factor is first."

    def find(self, text: str) -> Sequence[str]:
        """Return the ids that contain this text, or all ids if it is empty."""
        query, order = text.strip().lower(), self._ranked()
        if "…" in query:
            first, _, last = query.partition("…")
            return [
                account for account in order if account.startswith(first) and account.endswith(last)
            ]
        return [account for account in order if query in account] if query else order

    def lowest_health(self, account: bytes) -> int | None:
        """Return an account's lowest sampled health factor."""
        healths = self._health_history(account)
        return min(healths) if healths else None

    def is_deleveraging(self, task: bytes) -> bool:
        """Return whether a task's open award closes a position for its pool's sake."""
        snapshots = self._snapshots()
        newest = None if snapshots is None else snapshots.newest
        return newest is not None and task in _deleveraging_tasks(newest.state.rules)

    def _health_history(self, account: bytes) -> list[int]:
        if self._snapshot is None or account not in self._snapshot.legs:
            return []
        index = bisect_left(self._snapshot.book.accounts, account)
        return [int(healths[index]) for _, healths in self._samples if healths[index] != NO_SAMPLE]

    def row(self, account: str) -> Json[PositionRow] | None:
        """Return one account."""
        newest, raw = self._snapshot, b""
        with suppress(ValueError):
            raw = bytes.fromhex(account.removeprefix("0x"))
        margin = None if newest is None else newest.margins.get(raw)
        if newest is None or margin is None:
            return None
        legs = newest.legs.get(raw, ())
        last = self._event_log.last_for(account)
        chains = sorted({leg.chain for leg in legs})
        minutes = max(1, round((self._samples[-1][0] - self._samples[0][0]) / 60))
        snapshots = self._snapshots()
        sealed = None if snapshots is None else snapshots.sealed
        return PositionRow(
            id=account,
            name=short(raw),
            where=title(", ".join(map(chain_name, chains))),
            state=Urgency.FINE if margin.healthy else Urgency.ACT,
            label="healthy" if margin.healthy else "too low",
            health_ppm=max(0, min(MAX_HEALTH, margin.health_ppm)),
            floor_ppm=PPM,
            target_ppm=None,
            line=self._health_history(raw),
            span=f"last {minutes} min",
            falls=_after_price_moves(newest.book.marks, legs),
            last=last["text"] if last else None,
            last_at=last["at"] if last else None,
            next=_next_step(legs, is_healthy=margin.healthy),
            legs=self.leg_rows(newest.book.marks, legs),
            proven=sealed is not None and raw in sealed.state.registry,  # /proof has it
        ).json()

    def leg_rows(self, marks: Marks, legs: Sequence[Leg]) -> list[Json[LegRow]]:
        """Return an account's holdings, at the marks that give its health."""
        return [self._leg(marks, at, leg) for at, leg in enumerate(legs)]

    def _leg(self, marks: Marks, index: int, leg: Leg) -> Json[LegRow]:
        table, perp = marks.parameters, leg.kind is LegKind.PERP
        listing = table.market_of.get(leg.market) if perp else table.asset_of.get(leg.market)
        unit = symbol_text(leg.market).removesuffix("-USD")
        amount = leg.size / 10 ** (listing.decimals if listing else 0)
        kind = UNSETTLED_LABEL if perp and not leg.size else LEG_LABELS[leg.kind]
        venue = self._names.get((leg.chain, leg.venue), short(leg.venue))
        return LegRow(
            id=index,
            chain=title(chain_name(leg.chain)),
            venue=f"{venue}, {kind}",
            amount=f"{amount:,.4f} {unit}" if leg.size else None,
            uusd=leg_value(marks, leg),
        ).json()


def _next_step(legs: Sequence[Leg], *, is_healthy: bool) -> str:
    if is_healthy:
        return "Liquidation if its health factor falls below 1.00"
    if any(leg.kind is LegKind.PERP and leg.size for leg in legs):
        return "Keepers are bidding to liquidate it"
    return "No position is left. Its debt takes its collateral, and the rest is written off"


def leg_value(marks: Marks, leg: Leg) -> int | None:
    """Return what a leg adds to its account without a haircut, µUSD; None without its price."""
    try:
        rate = marks.rate(leg)
    except Unpriced:
        return None
    # `quote` is a position's cash flow so far in µUSD, which is negative for a long.
    value = leg.size * rate.price // rate.divisor + leg.quote
    return -value if leg.kind is LegKind.DEBT else value


def _after_price_moves(marks: Marks, legs: Sequence[Leg]) -> list[Json[PriceFallRow]]:
    """Return an account's health after falls of the prices, or after rises if those are worse."""
    try:
        margins = {move: at.margin(at.rows(legs)) for move, at in _moved_engines(marks).items()}
    except Unpriced:
        return []
    largest = PRICE_FALLS_PPM[-1]
    rises = margins[-largest].health_ppm < margins[largest].health_ppm
    rows = []
    for size in PRICE_FALLS_PPM if legs else ():
        margin = margins[-size if rises else size]
        row = PriceFallRow(
            fall_ppm=size,
            health_ppm=max(0, min(MAX_HEALTH, margin.health_ppm)),
            state=Urgency.FINE if margin.healthy else Urgency.ACT,
            outcome="fine" if margin.healthy else "liquidated",
        )
        if rises:
            row.move = f"Prices +{size // 10_000} %"
        rows.append(row.json())
    return rows


@partial(memoize_by_identity, maxsize=1)
def _moved_engines(marks: Marks) -> dict[int, Engine]:
    """Return an engine for each fall, and for each rise as a negative fall."""
    moves = (sign * size for size in PRICE_FALLS_PPM for sign in (1, -1))
    return {move: Engine(marks_after_fall(marks, move)) for move in moves}


@partial(memoize_by_identity, maxsize=1)
def _deleveraging_tasks(states: Mapping[str, bytes]) -> set[bytes]:
    return {award.task.id for award in auctions_in(states).awards if award.task.pool}


def marks_after_fall(marks: Marks, fall_ppm: int) -> Marks:
    """Return the marks after a fall of all prices except those of stablecoins."""
    table = marks.parameters
    stable = {
        asset.symbol
        for asset in table.assets
        if table.underlying_of[asset.underlying].group == RiskGroup.STABLE
    }
    prices: Mapping[bytes, int] = {
        market: price if market in stable else price * (PPM - fall_ppm) // PPM
        for market, price in marks.prices.items()
    }
    return marks.replace(prices=prices)
