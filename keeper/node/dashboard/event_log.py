"""The keeper's persistent event history and open alerts.

The database tables keep their released names. `store.cached()` is a transaction without fsync.

happenings   events with increasing ids, deduplicated by key; the latest MAX_EVENTS
told         alerts that were announced and are not resolved yet, as JSON in the column `trouble`
"""

import json
from collections.abc import Iterable
from dataclasses import astuple, dataclass, field
from typing import Any

from keeper.common.condition import Remedy, SeenSize
from keeper.common.json_object import Json
from keeper.common.storage.store import Store
from keeper.node.dashboard.objects import EventRow
from keeper.node.income.ledger import IncomeLedger
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.conditions import Alert
from keeper.node.monitoring.kinds import ALERT_KINDS

MAX_EVENTS = 10_000
"""Events to keep: months of a quiet keeper, about 5 MB."""
_COLUMNS = "id, at, state, text, why, uusd, account, facts"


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
    """The stored events and open alerts. `income` is the income ledger of the same database."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table(
            "operator",
            4,
            "CREATE TABLE happenings (id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE,"
            " at INTEGER NOT NULL, state TEXT NOT NULL, text TEXT NOT NULL, why TEXT NOT NULL,"
            " uusd INTEGER, account TEXT, facts TEXT NOT NULL)",
            "CREATE INDEX happenings_account ON happenings (account, id)",
            "CREATE TABLE told (key TEXT PRIMARY KEY, trouble TEXT NOT NULL) WITHOUT ROWID",
            # Older versions also had tables of earnings, which the income ledger takes over.
            migrations={(older, 4): lambda _: None for older in (1, 2, 3)},
        )
        self.income = IncomeLedger(store)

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
            kind, about, reason, remedies, *optional = json.loads(raw)
            if kind in ALERT_KINDS:
                steps = tuple(Remedy(*step) for step in remedies)
                named = dict(zip(("venue", "uusd"), optional, strict=False))
                seen = tuple(SeenSize(*pair) for pair in optional[2:])
                alerts.append(Alert(kind, about, reason, steps, **named, seen=seen))
        return alerts

    def save_announced(self, raised: Iterable[Alert], resolved: Iterable[Alert] = ()) -> None:
        """Store newly announced alerts, and delete the resolved ones."""
        with self._store.cached() as rows:
            for alert in raised:
                steps = [(step.text, step.command) for step in alert.remedies]
                optional = alert.venue, alert.uusd, *map(astuple, alert.seen)
                raw = json.dumps([alert.kind, alert.about, alert.cause, steps, *optional])
                rows.execute("INSERT OR REPLACE INTO told VALUES (?, ?)", (alert.key, raw))
            rows.executemany("DELETE FROM told WHERE key = ?", [(alert.key,) for alert in resolved])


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
