"""The keeper's persistent event history, open alerts and earnings.

The database tables keep their released names. `store.cached()` is a transaction without fsync.

happenings   events with increasing ids, deduplicated by key; the latest MAX_EVENTS
told         alerts that were announced and are not resolved yet, as JSON in the column `trouble`
earned       µUSD per transaction or penalty, by kind (`what`); older ones are summed in
             `earned_before`, where `times` counts them
"""

import json
import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from keeper.common.condition import Remedy
from keeper.common.json_object import Json
from keeper.common.store import Store
from keeper.node.dashboard.objects import EventRow
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.conditions import Alert
from keeper.node.monitoring.kinds import ALERT_KINDS

MAX_EVENTS = 10_000
"""Events to keep: months of a quiet keeper, about 5 MB."""
MAX_EARNINGS = 4_096
"""Earnings stored individually, so that those reported again after a restart are not counted
twice. The dashboard sums them every few seconds.
"""
_CREATE_EARNED = (
    "CREATE TABLE earned (id INTEGER PRIMARY KEY, key BLOB NOT NULL UNIQUE, what TEXT NOT NULL,"
    " uusd INTEGER NOT NULL, chain INTEGER NOT NULL, gas_gwei INTEGER NOT NULL)",
    "CREATE TABLE earned_before (what TEXT NOT NULL, chain INTEGER NOT NULL,"
    " times INTEGER NOT NULL, uusd INTEGER NOT NULL, gas_gwei INTEGER NOT NULL,"
    " PRIMARY KEY (what, chain)) WITHOUT ROWID",
)
_ALL_EARNED = (
    "(SELECT what, chain, 1 AS times, uusd, gas_gwei FROM earned UNION ALL"
    " SELECT what, chain, times, uusd, gas_gwei FROM earned_before)"
)
_COLUMNS = "id, at, state, text, why, uusd, account, facts"


class EarningKind(StrEnum):
    """The stored code of an income or a cost. The dashboard's labels may change; these may not."""

    LIQUIDATIONS = "liquidations"
    OTHER_WORK = "other_work"
    PENALTIES = "penalties"
    FILL_FEES = "fill_fees"
    MEMBER_REWARDS = "member_rewards"
    AWARD_REWARDS = "award_rewards"
    GAS_REFUNDS = "gas_refunds"
    GUARD_BRIDGE_FEES = "guard_bridge_fees"
    ROUTING_BRIDGE_FEES = "routing_bridge_fees"
    RPC_CALLS = "rpc_calls"
    STANDBY_FEES = "standby_fees"
    PREMIUMS = "premiums"


VERSION_2_LABELS: dict[str, str] = {
    EarningKind.LIQUIDATIONS: "Liquidations, after their gas",
    EarningKind.OTHER_WORK: "Other work",
    EarningKind.PENALTIES: "Fines",
    EarningKind.FILL_FEES: "Fees for filling orders",
    EarningKind.MEMBER_REWARDS: "Member rewards",
    EarningKind.AWARD_REWARDS: "Rewards for executed awards",
    EarningKind.GAS_REFUNDS: "Gas refunds",
    EarningKind.GUARD_BRIDGE_FEES: "Bridge fees of the guard, at most",
    EarningKind.RPC_CALLS: "RPC calls, at the configured price",
}
"""Tables up to version 2 stored these texts. They remain the row ids in `/overview`."""


@dataclass(frozen=True, slots=True)
class DashboardEvent:
    """One event in the history.

    Args:
        key: a permanent id. An event that is logged again, as after a restart, is ignored.
        state: its urgency.
        text: the headline.
        why: one or two sentences of explanation.
        uusd: its profit or cost in millionths of a dollar.
        account: the affected account, as 0x-prefixed hex.
        facts: names and values for the detail view.
    """

    key: str
    state: Urgency
    text: str
    why: str = ""
    uusd: int | None = None
    account: str | None = None
    facts: tuple[tuple[str, str], ...] = field(default=())


class EventLog:
    """The stored events, open alerts and earnings."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table(
            "operator",
            3,
            "CREATE TABLE happenings (id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE,"
            " at INTEGER NOT NULL, state TEXT NOT NULL, text TEXT NOT NULL, why TEXT NOT NULL,"
            " uusd INTEGER, account TEXT, facts TEXT NOT NULL)",
            "CREATE INDEX happenings_account ON happenings (account, id)",
            "CREATE TABLE told (key TEXT PRIMARY KEY, trouble TEXT NOT NULL) WITHOUT ROWID",
            *_CREATE_EARNED,
            migrations={(1, 2): _add_earning_ids, (2, 3): _replace_labels},
        )

    def add(self, event: DashboardEvent, at_ms: int) -> bool:
        """Store an event, and return whether it is new."""
        facts = json.dumps(event.facts)
        with self._store.cached() as rows:
            added = rows.execute(
                "INSERT INTO happenings (key, at, state, text, why, uusd, account, facts)"
                " SELECT ?, ?, ?, ?, ?, ?, ?, ? WHERE NOT EXISTS"
                " (SELECT 1 FROM happenings WHERE key = ?1)",
                (
                    *(event.key, at_ms, event.state.value, event.text),
                    *(event.why, event.uusd, event.account, facts),
                ),
            ).rowcount
            rows.execute(
                "DELETE FROM happenings WHERE id <= (SELECT max(id) FROM happenings) - ?",
                (MAX_EVENTS,),
            )
        return added == 1

    def newest(self, count: int, before: int = 0, until_ms: int = 0) -> list[Json[EventRow]]:
        """Return the latest events, optionally before an id or up to a time."""
        rows = self._store.read(
            f"SELECT {_COLUMNS} FROM happenings WHERE (?1 = 0 OR id < ?1) AND (?2 = 0 OR at <= ?2)"  # noqa: S608 constant text
            " ORDER BY id DESC LIMIT ?3",
            (before, until_ms, count),
        )
        return [_row(row) for row in rows]

    def with_prefix(self, prefix: str, count: int) -> list[Json[EventRow]]:
        """Return the latest events whose key starts with a text that has no wildcard."""
        rows = self._store.read(
            f"SELECT {_COLUMNS} FROM happenings WHERE key GLOB ? ORDER BY id DESC LIMIT ?",  # noqa: S608 constant text
            (f"{prefix}*", count),
        )
        return [_row(row) for row in rows]

    def since_ms(self) -> int:
        """Return the time of the oldest kept event, or 0 if none was ever pruned."""
        rows = self._store.read("SELECT id, at FROM happenings ORDER BY id LIMIT 1")
        return rows[0][1] if rows and rows[0][0] > 1 else 0

    def last_for(self, account: str) -> Json[EventRow] | None:
        """Return the newest row about an account."""
        rows = self._store.read(
            f"SELECT {_COLUMNS} FROM happenings WHERE account = ? ORDER BY id DESC LIMIT 1",  # noqa: S608 constant text
            (account,),
        )
        return _row(rows[0]) if rows else None

    # announced alerts

    def announced_alerts(self) -> list[Alert]:
        """Return the announced alerts that are not resolved yet."""
        alerts = []
        for (raw,) in self._store.read("SELECT trouble FROM told ORDER BY key"):
            kind, about, reason, remedies, *venue = json.loads(raw)
            if kind in ALERT_KINDS:
                steps = tuple(Remedy(*step) for step in remedies)
                alerts.append(Alert(kind, about, reason, steps, *venue))
        return alerts

    def save_announced(self, raised: Iterable[Alert], resolved: Iterable[Alert] = ()) -> None:
        """Store newly announced alerts, and delete the resolved ones."""
        with self._store.cached() as rows:
            for alert in raised:
                steps = [(step.text, step.command) for step in alert.remedies]
                venue = [alert.venue] if alert.venue else []
                raw = json.dumps([alert.kind, alert.about, alert.cause, steps, *venue])
                rows.execute("INSERT OR REPLACE INTO told VALUES (?, ?)", (alert.key, raw))
            rows.executemany("DELETE FROM told WHERE key = ?", [(alert.key,) for alert in resolved])

    # earnings

    def record_earning(
        self, key: bytes, kind: EarningKind, uusd: int, chain: int = 0, gas_gwei: int = 0
    ) -> bool:
        """Record an income or a cost once, and return whether it is new.

        Args:
            key: the transaction's hash, or another unique id.
            kind: the kind of income or cost.
            uusd: the amount, net of gas.
            chain: the chain where it was mined, if any.
            gas_gwei: the gas that it paid there, so that the gas is not counted twice.
        """
        with self._store.cached() as rows:
            added = rows.execute(
                "INSERT OR IGNORE INTO earned (key, what, uusd, chain, gas_gwei)"
                " VALUES (?, ?, ?, ?, ?)",
                (key, kind, uusd, chain, gas_gwei),
            ).rowcount
            old = "FROM earned WHERE id <= (SELECT max(id) FROM earned) - ?"
            rows.execute(
                f"INSERT INTO earned_before SELECT what, chain, 1, uusd, gas_gwei {old}"
                " ON CONFLICT (what, chain) DO UPDATE SET times = times + 1,"
                " uusd = uusd + excluded.uusd, gas_gwei = gas_gwei + excluded.gas_gwei",
                (MAX_EARNINGS,),
            )
            rows.execute(f"DELETE {old}", (MAX_EARNINGS,))
        return added == 1

    def earned(self) -> list[tuple[str, int, int]]:
        """Return (code, count, µUSD) for each kind of income or cost, largest first."""
        return self._store.read(
            f"SELECT what, sum(times), sum(uusd) FROM {_ALL_EARNED} GROUP BY what"  # noqa: S608 constant text
            " ORDER BY sum(uusd) DESC"
        )

    def gas_recorded(self) -> dict[int, tuple[int, int]]:
        """Return the number of recorded transactions and their gas cost in gwei, per chain."""
        rows = self._store.read(
            f"SELECT chain, sum(times), sum(gas_gwei) FROM {_ALL_EARNED} WHERE chain > 0"  # noqa: S608 constant text
            " GROUP BY chain"
        )
        return {chain: (count, gwei) for chain, count, gwei in rows}


def _add_earning_ids(rows: sqlite3.Connection) -> None:
    """Migrate to version 2, which numbers the earnings so that old ones can be summed."""
    rows.execute("ALTER TABLE earned RENAME TO earned_once")
    for statement in _CREATE_EARNED:
        rows.execute(statement)
    columns = "key, what, uusd, chain, gas_gwei"
    rows.execute(f"INSERT INTO earned ({columns}) SELECT {columns} FROM earned_once")  # noqa: S608 constant text
    rows.execute("DROP TABLE earned_once")


def _replace_labels(rows: sqlite3.Connection) -> None:
    """Migrate to version 3, which stores codes in place of labels."""
    rows.executemany("UPDATE earned SET what = ? WHERE what = ?", VERSION_2_LABELS.items())
    rows.executemany("UPDATE earned_before SET what = ? WHERE what = ?", VERSION_2_LABELS.items())


def _row(row: tuple[Any, ...]) -> Json[EventRow]:
    number, at, state, text, explanation, uusd, account, facts = row
    return EventRow(
        id=number,
        at=at,
        state=state,
        text=text,
        why=explanation,
        uusd=uusd,
        account=account,
        facts=[{"name": name, "value": value} for name, value in json.loads(facts)],
    ).json()
