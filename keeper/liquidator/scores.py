"""Store how this keeper compared with each real liquidation, and add the scores up."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import astuple, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

from keeper.common.errors import StoreError
from keeper.common.json_object import Json
from keeper.common.storage.store import Store
from keeper.common.units import ceil_div
from keeper.liquidator.objects import ScoreboardTotals

MAX_ROWS = 10_000
"""Liquidations kept per venue; older ones are deleted."""
USD_PER_MILLION_CALLS = 11.7
"""26 compute units a call at $0.45 a million: Alchemy's pay-as-you-go plan in December 2026."""
MIN_OBSERVED_S = 86_400
"""Profit is projected to a month only after this long. Liquidations come in bursts."""
MAX_NUMBER = 2**48
"""Amounts are capped, so that SQLite can add them up."""
DAY_S = 86_400
_MONTH_S = 30 * DAY_S
GAS_KEPT_S = 3 * _MONTH_S
"""How long the gas of each hour is kept."""
_GWEI = 10**9


class Verdict(StrEnum):
    """How this keeper compares with the real liquidator.

    WON: the transaction was this keeper's. EARLIER, SAME_BLOCK, LATER: when its own would have been
    mined. DECLINED: it chose not to liquidate. MISSED: it did not know the position yet.
    """

    WON = "won"
    EARLIER = "earlier"
    SAME_BLOCK = "same_block"
    LATER = "later"
    DECLINED = "declined"
    MISSED = "missed"


@dataclass(frozen=True, slots=True)
class LiquidationScore:
    """One real liquidation of the position `key`.

    Amounts are µUSD; `expected` is this keeper's profit after gas, and `lost` is the gas of a race
    that it lost. `lost` is None in the scores of 0.3.0 and before, which compared only blocks.
    """

    transaction: bytes
    key: bytes
    block: int
    verdict: str
    lead: int | None
    repaid: int
    bonus: int
    expected: int
    reason: str
    lost: int | None = 0


def timed_uusd(summary: Mapping[str, Any]) -> int:
    """Return the profit where this keeper was first, without the scores that ignored the lag."""
    return int(summary["ahead_uusd"] - summary.get("untimed_uusd", 0))


def monthly(
    summary: Mapping[str, Any], usd_per_million_calls: float = USD_PER_MILLION_CALLS
) -> dict[str, int | None]:
    """Return a month's RPC cost and profit in µUSD; None for a figure that is not known yet."""
    seconds, calls = summary["observed_s"], summary["calls_a_day"]
    profit = timed_uusd(summary) - summary.get("lost_races_uusd", 0)
    profit = profit * _MONTH_S // seconds if seconds >= MIN_OBSERVED_S else None
    cost = round(30 * calls * usd_per_million_calls) if calls else None
    return {"rpc_cost_a_month_uusd": cost, "profit_a_month_uusd": profit}


class ScoreboardStore:
    """The stored scores of one venue, and how long it has been observed."""

    def __init__(self, store: Store, venue: str) -> None:
        store.table(
            "venue_scores",
            2,
            "CREATE TABLE venue_scores (venue TEXT, tx BLOB, key BLOB, block INTEGER, verdict TEXT,"
            " lead INTEGER, repaid INTEGER, bonus INTEGER, expected INTEGER, reason TEXT,"
            " lost INTEGER, PRIMARY KEY (venue, tx, key))",
            "CREATE TABLE venue_observed (venue TEXT PRIMARY KEY, seconds INTEGER, calls INTEGER)",
            migrations={
                (1, 2): lambda rows: rows.execute("ALTER TABLE venue_scores ADD lost INTEGER")
            },
        )
        store.table(
            "venue_gas",
            1,
            "CREATE TABLE venue_gas (venue TEXT, hour INTEGER, gwei INTEGER,"
            " PRIMARY KEY (venue, hour))",
            added=True,
        )
        self._store, self._venue = store, venue

    def add(self, scores: Sequence[LiquidationScore]) -> None:
        """Store scores. A liquidation that is seen again after a reorg keeps its first score."""
        with self._store.cached() as rows:
            rows.executemany(
                "INSERT OR IGNORE INTO venue_scores VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
                [(self._venue, *astuple(score)) for score in scores],
            )
            rows.execute(
                "DELETE FROM venue_scores WHERE rowid IN (SELECT rowid FROM venue_scores"
                " WHERE venue = ? ORDER BY block DESC LIMIT -1 OFFSET ?)",
                (self._venue, MAX_ROWS),
            )

    def add_time(self, seconds: int, calls_a_day: int) -> None:
        """Count observed time, and store the latest rate of RPC calls."""
        with self._store.cached() as rows:
            rows.execute(
                "INSERT INTO venue_observed VALUES (?, ?, ?) ON CONFLICT (venue)"
                " DO UPDATE SET seconds = seconds + excluded.seconds, calls = excluded.calls",
                (self._venue, seconds, calls_a_day),
            )

    def add_gas(self, at_s: int, wei: int) -> None:
        """Count a fee that the keeper paid, or would have paid in live mode."""
        with self._store.cached() as rows:
            rows.execute(
                "INSERT INTO venue_gas VALUES (?, ?, ?) ON CONFLICT (venue, hour)"
                " DO UPDATE SET gwei = gwei + excluded.gwei",
                (self._venue, at_s // 3_600, min(ceil_div(wei, _GWEI), MAX_NUMBER)),
            )
            old = (at_s - GAS_KEPT_S) // 3_600
            rows.execute("DELETE FROM venue_gas WHERE venue = ? AND hour < ?", (self._venue, old))

    def busiest_day_gwei(self) -> int:
        """Return the most gas of any 24 hours, in 10**-9 of the native token."""
        query = (
            "SELECT max(day) FROM (SELECT sum(gwei) OVER (ORDER BY hour RANGE 23 PRECEDING) AS day"
            " FROM venue_gas WHERE venue = ?)"
        )
        return int(self._store.read(query, (self._venue,))[0][0] or 0)

    def scores(self, limit: int = MAX_ROWS) -> list[LiquidationScore]:
        """Return the newest scores first."""
        query = "SELECT * FROM venue_scores WHERE venue = ? ORDER BY block DESC LIMIT ?"
        return [LiquidationScore(*row[1:]) for row in self._store.read(query, (self._venue, limit))]

    def summary(self) -> Json[ScoreboardTotals]:
        """Return the totals that the status and `keeper venue report` show."""
        query = (
            "SELECT verdict, count(*), sum(expected), total(lost), sum(lost IS NULL),"
            " sum(expected * (lost IS NULL)) FROM venue_scores WHERE venue = ? GROUP BY 1"
        )
        rows = self._store.read(query, (self._venue,))
        expected = Counter({row[0]: row[2] for row in rows})
        observed = "SELECT seconds, calls FROM venue_observed WHERE venue = ?"
        seconds, calls = next(iter(self._store.read(observed, (self._venue,))), (0, 0))
        return ScoreboardTotals(
            observed_s=seconds,
            calls_a_day=calls,
            liquidations={row[0]: row[1] for row in rows},
            ahead_uusd=expected[Verdict.WON] + expected[Verdict.EARLIER],
            contested_uusd=expected[Verdict.SAME_BLOCK],
            lost_races_uusd=int(sum(row[3] for row in rows)),
            untimed=sum(row[4] for row in rows if row[0] == Verdict.EARLIER),
            untimed_uusd=sum(row[5] for row in rows if row[0] == Verdict.EARLIER),
            busiest_day_gwei=self.busiest_day_gwei(),
        ).json()


def stored_gas_wei(path: Path, venues: Iterable[str]) -> int:
    """Return the sum of some venues' busiest days in a keeper's database; 0 if it never ran."""
    try:
        with closing(Store(path, read_only=True)) as store:
            return _GWEI * sum(ScoreboardStore(store, name).busiest_day_gwei() for name in venues)
    except StoreError:
        return 0
