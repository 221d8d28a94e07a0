"""Compare the debt in the position book with the totals of the venue's contracts.

Coverage is the share of the debt, by value, whose borrowers the book holds. The gap of a token is
its total minus the book's sum, in scaled units, which interest does not change. Every event that
raises a debt names its borrower. A gap therefore only grows, or falls below zero, if the endpoint
has left out events. The blocks since the last consistent comparison are then scanned again.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.common.amounts import truncated_dollars
from keeper.common.schedule import Backoff
from keeper.common.storage.store import Store
from keeper.common.units import PPM
from keeper.venues.lending.position_book import TotalDebt

TOLERANCE_USD = 10
"""A gap that changes by less is ignored."""
MAX_DOUBT_S = 3600.0
"""A gap that rescans have not closed in this time is accepted. It still lowers the coverage."""
MIN_REPORTED_UUSD = 100 * 10**6
"""Less missing debt cannot pay for a liquidation, so missed events are then no fault."""
COMPLETE_PPM, READY_PPM = 999_000, 990_000
"""Below the first coverage a finished scan is repeated. Below the second it is a fault."""
NO_BORROWERS = (
    "the scan found no borrower, perhaps because the endpoint lacks logs or first_block is too"
    " late; run once with an endpoint that has all logs, or use `keeper venue import`"
)
RESCANS = Backoff(3, 86_400, share=1 / 4)
SECONDS_PER_RESCAN_CALL = 4.0
"""A repeated scan pauses this long for each of its queries, which bounds its bill."""


@dataclass(slots=True)
class Rescan:
    """Blocks whose events must be read again. Times are trio times."""

    first: int
    last: int
    since: float
    due: float

    def done(self, now: float, calls: int) -> None:
        """Schedule the next try. The pause grows with the age of the doubt."""
        pause = RESCANS.pause_s(1, now - self.since)
        self.due = now + max(pause, calls * SECONDS_PER_RESCAN_CALL)


class Coverage:
    """The coverage of one venue. `ppm` is None until it has been measured."""

    def __init__(self, store: Store, venue: str) -> None:
        store.table(
            "venue_coverage",
            1,
            "CREATE TABLE venue_coverage (venue TEXT PRIMARY KEY, ppm INTEGER, missing INTEGER,"
            " all_markets INTEGER)",
            added=True,
        )
        self._store, self._venue = store, venue
        self.ppm: int | None = None
        self.missing_uusd = 0
        self.missed: Rescan | None = None
        """The blocks in which the endpoint left out events."""
        self._consistent: tuple[int, dict[int, float]] = 0, {}
        """The block and the gaps of the last consistent comparison."""
        self._last_gaps: dict[int, float] = {}
        self._consistent_at = 0.0

    def measure(self, debts: Mapping[int, TotalDebt], *, all_markets: bool = True) -> None:
        """Compute and store the coverage, rounded down. Unknown markets may have more debt."""
        total = sum(debt.total * debt.dollars for debt in debts.values())
        missing = sum(max(0.0, debt.gap) * debt.dollars for debt in debts.values())
        missing = missing if missing >= 0.01 else 0.0  # the rounding of the book's floats
        ppm = int(PPM * (1 - missing / total)) if missing else PPM
        changed, self.ppm, self.missing_uusd = ppm != self.ppm, ppm, min(int(missing * 1e6), 2**62)
        if changed:
            with self._store.cached() as rows:
                rows.execute(
                    "INSERT OR REPLACE INTO venue_coverage VALUES (?, ?, ?, ?)",
                    (self._venue, ppm, self.missing_uusd, all_markets),
                )

    def check_events(self, debts: Mapping[int, TotalDebt], block: int, now: float) -> None:
        """Set or clear `missed`. The book must have the events up to the block, and none later."""
        gaps, (since, consistent) = {key: d.gap for key, d in debts.items()}, self._consistent
        self._consistent_at = self._consistent_at if self.missed else now
        if not _drifted(debts, consistent) or now > self._consistent_at + MAX_DOUBT_S:
            self._consistent, self.missed = (block, gaps), None
        elif self.missed is None or _drifted(debts, self._last_gaps):
            self.missed = Rescan(since + 1, block, now, now)
        self._last_gaps = gaps

    @property
    def is_complete(self) -> bool:
        """Whether the book is known to hold nearly all debt."""
        return self.ppm is not None and self.ppm >= COMPLETE_PPM

    def problem(self, *, scan_ended: bool) -> str:
        """Return why the keeper would miss liquidations, or an empty text."""
        missing = f"the borrowers of {truncated_dollars(self.missing_uusd)} of debt are unknown"
        if self.missed is not None and self.missing_uusd >= MIN_REPORTED_UUSD:
            return (
                f"the endpoint left out events of blocks {self.missed.first} to {self.missed.last},"
                f" which are read again; {missing}"
            )
        if scan_ended and self.ppm is not None and self.ppm < READY_PPM:
            return (
                f"{missing}, because the endpoint lacks old logs or first_block is too late;"
                " run once with an endpoint that has all logs, or use `keeper venue import`"
            )
        return ""


def _drifted(debts: Mapping[int, TotalDebt], before: Mapping[int, float]) -> bool:
    return any(
        max(debt.gap - before[key], min(before[key], 0) - debt.gap) * debt.dollars > TOLERANCE_USD
        for key, debt in debts.items()
        if key in before
    )


def stored_coverage(store: Store, venue: str) -> dict[str, int | None]:
    """Return the last coverage of a venue, as the status names it."""
    rows = []
    if store.read("SELECT 1 FROM schema WHERE name = 'venue_coverage'"):
        query = "SELECT ppm, missing, all_markets FROM venue_coverage WHERE venue = ?"
        rows = store.read(query, (venue,))
    ppm, missing, all_markets = rows[0] if rows else (None, None, False)
    return {"coverage_ppm": ppm, "uncovered_uusd": missing, "all_markets": bool(all_markets)}
