"""Store groups, agent wallets, and cached answers of venues in `guard.db`.

An agent wallet's master is the address that approves it, and its key is derived from a stored salt.
"""

import math
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from typing import Any

import msgspec

from keeper.common.errors import StoreBlockedError
from keeper.common.storage.store import Store
from keeper.guard.margin.group_status import CostLimit
from keeper.guard.margin.groups import HedgeGroup

_TABLES = (
    "CREATE TABLE guard_pair (id BLOB PRIMARY KEY, body BLOB NOT NULL)",
    """CREATE TABLE guard_agent (
        venue TEXT NOT NULL, owner TEXT NOT NULL, master TEXT NOT NULL, salt BLOB NOT NULL,
        PRIMARY KEY (venue, owner))""",
)
_CLOSING = "CREATE TABLE guard_closing (id BLOB PRIMARY KEY, slice INTEGER NOT NULL)"
_COST_LIMITS = """CREATE TABLE guard_cost_limit (
    id BLOB PRIMARY KEY, amount INTEGER NOT NULL, since INTEGER NOT NULL)"""
_CARRY = """CREATE TABLE guard_carry (
    id BLOB NOT NULL, at INTEGER NOT NULL, yearly INTEGER NOT NULL, PRIMARY KEY (id, at))"""
_SALES = "CREATE TABLE guard_sale (id BLOB PRIMARY KEY, sold TEXT NOT NULL)"
CARRY_KEPT_S = 30 * 86_400
_ANSWERS = "CREATE TABLE guard_answer (key TEXT PRIMARY KEY, at REAL NOT NULL, body BLOB NOT NULL)"


class MarginStore:
    """Commands add and delete rows, and the running keeper updates a group's scale."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("guard_margin", 1, *_TABLES)
        store.table("guard_answers", 1, _ANSWERS)
        store.table("guard_closing", 1, _CLOSING, added=True)
        store.table("guard_cost_limit", 1, _COST_LIMITS, added=True)
        store.table("guard_carry", 1, _CARRY, added=True)
        store.table("guard_sale", 1, _SALES, added=True)

    def groups(self) -> list[HedgeGroup]:
        """Return all groups."""
        rows = self._store.read("SELECT body FROM guard_pair ORDER BY rowid")
        groups = (self._store.decode(HedgeGroup, body) for (body,) in rows)
        sales = dict(self._store.read("SELECT id, sold FROM guard_sale"))
        return [group.after_sales(Decimal(sales.get(group.id, 0))) for group in groups]

    def confirm_sale(self, group: HedgeGroup, size: Decimal) -> None:
        """Record the owner's statement that some more of a group's withdrawn coins are sold."""
        with self._store.durable() as rows:
            row = group.id, str(group.confirmed_sold + size)
            rows.execute("INSERT OR REPLACE INTO guard_sale VALUES (?, ?)", row)

    def replace_groups(self, added: Iterable[HedgeGroup], deleted: Iterable[HedgeGroup]) -> None:
        """Add and delete groups in one transaction."""
        ids = [(group.id,) for group in deleted]
        with self._store.durable() as rows:
            rows.executemany("DELETE FROM guard_pair WHERE id = ?", ids)
            rows.executemany("DELETE FROM guard_closing WHERE id = ?", ids)
            rows.executemany("DELETE FROM guard_cost_limit WHERE id = ?", ids)
            rows.executemany("DELETE FROM guard_sale WHERE id = ?", ids)
            rows.executemany(
                "INSERT INTO guard_pair VALUES (?, ?)",
                [(group.id, msgspec.msgpack.encode(group)) for group in added],
            )

    def update_groups(self, groups: Iterable[HedgeGroup]) -> None:
        """Rewrite groups, unless a command has deleted them."""
        with self._store.durable() as rows:
            rows.executemany(
                "UPDATE guard_pair SET body = ? WHERE id = ?",
                [(msgspec.msgpack.encode(group), group.id) for group in groups],
            )

    def slices(self) -> dict[bytes, int]:
        """Return by the id of each group that is being closed the µUSD of one slice."""
        return dict(self._store.read("SELECT id, slice FROM guard_closing"))

    def cost_limits(self) -> dict[bytes, CostLimit]:
        """Return the cost limit of each closing that has one, by the id of its group."""
        rows = self._store.read("SELECT id, amount, since FROM guard_cost_limit")
        return {group_id: CostLimit(amount, since_s) for group_id, amount, since_s in rows}

    def set_slice(self, group: HedgeGroup, amount: int, limit: CostLimit | None = None) -> None:
        """Have a group closed in slices of some µUSD, or stop that with 0."""
        with self._store.durable() as rows:
            rows.execute("DELETE FROM guard_closing WHERE id = ?", (group.id,))
            rows.execute("DELETE FROM guard_cost_limit WHERE id = ?", (group.id,))
            if amount and limit:
                row = group.id, limit.amount, limit.since_s
                rows.execute("INSERT INTO guard_cost_limit VALUES (?, ?, ?)", row)
            if amount:
                rows.execute("INSERT INTO guard_closing VALUES (?, ?)", (group.id, amount))

    def add_carry(self, group: HedgeGroup, at_s: int, yearly: int) -> None:
        """Record a group's carry in µUSD a year, and delete old samples. A failure is ignored."""
        with suppress(StoreBlockedError), self._store.cached() as rows:
            rows.execute("DELETE FROM guard_carry WHERE at < ?", (at_s - CARRY_KEPT_S,))
            rows.execute(
                "INSERT OR REPLACE INTO guard_carry VALUES (?, ?, ?)", (group.id, at_s, yearly)
            )

    def carry_history(self, group: HedgeGroup) -> list[tuple[int, int]]:
        """Return (unix time, µUSD a year) of a group's samples, oldest first."""
        rows = self._store.read(
            "SELECT at, yearly FROM guard_carry WHERE id = ? ORDER BY at", (group.id,)
        )
        return [(at_s, yearly) for at_s, yearly in rows]

    def agents(self, venue: str) -> dict[str, tuple[str, bytes]]:
        """Return by owner the address that approves its agent wallet, and the wallet's salt."""
        rows = self._store.read(
            "SELECT owner, master, salt FROM guard_agent WHERE venue = ?", (venue,)
        )
        return {owner: (master, salt) for owner, master, salt in rows}

    def set_agent(self, venue: str, owner: str, master: str, salt: bytes) -> None:
        """Store an agent wallet for an owner, and for all others with the same master."""
        with self._store.durable() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO guard_agent VALUES (?, ?, ?, ?)",
                (venue, owner, master, salt),
            )
            rows.execute(
                "UPDATE guard_agent SET salt = ? WHERE venue = ? AND master = ?",
                (salt, venue, master),
            )

    def cached_response(self, key: str) -> tuple[float, Any] | None:
        """Return a venue's cached answer with its unix time."""
        for at, body in self._store.read("SELECT at, body FROM guard_answer WHERE key = ?", (key,)):
            with self._store.skipping_damage():
                return at, msgspec.json.decode(body)
        return None

    def recall(self, key: str, now_s: float) -> tuple[Any, float]:
        """Return a cached answer with its age, or None with an infinite age.

        An answer from the future was cached under another clock, and is as old as it is ahead.
        """
        stored = self.cached_response(key)
        return (stored[1], abs(now_s - stored[0])) if stored else (None, math.inf)

    def cache_response(self, key: str, at: float, answer: Any) -> None:
        """Cache an answer for other processes. They can ask again, so a failure is ignored."""
        row = key, at, msgspec.json.encode(answer)
        with suppress(StoreBlockedError), self._store.cached() as rows:
            rows.execute("INSERT OR REPLACE INTO guard_answer VALUES (?, ?, ?)", row)
