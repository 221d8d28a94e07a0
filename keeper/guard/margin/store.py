"""Store hedged pairs, agent wallets, and cached answers of venues in `guard.db`.

A hedged pair is a long and a short (its legs) in one asset. Its scale is its size relative to the
declared size. An agent wallet is a Hyperliquid API key that may trade for an account but cannot
withdraw. Its master is the address that approves it, and its key is derived from a stored salt.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec

from keeper.common.errors import StoreBlockedError
from keeper.common.store import Store
from keeper.guard.margin.pairs import Pair

_TABLES = (
    "CREATE TABLE guard_pair (id BLOB PRIMARY KEY, body BLOB NOT NULL)",
    """CREATE TABLE guard_agent (
        venue TEXT NOT NULL, owner TEXT NOT NULL, master TEXT NOT NULL, salt BLOB NOT NULL,
        PRIMARY KEY (venue, owner))""",
)
_ANSWERS = "CREATE TABLE guard_answer (key TEXT PRIMARY KEY, at REAL NOT NULL, body BLOB NOT NULL)"


class MarginStore:
    """Commands add and delete rows, and the running keeper updates a pair's record of its scale."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("guard_margin", 1, *_TABLES)
        store.table("guard_answers", 1, _ANSWERS)

    def pairs(self) -> list[Pair]:
        """Return all pairs."""
        rows = self._store.read("SELECT body FROM guard_pair ORDER BY rowid")
        return [msgspec.msgpack.decode(body, type=Pair) for (body,) in rows]

    def replace_pairs(self, added: Iterable[Pair], deleted: Iterable[Pair]) -> None:
        """Add and delete pairs in one transaction."""
        with self._store.durable() as rows:
            rows.executemany(
                "DELETE FROM guard_pair WHERE id = ?", [(pair.id,) for pair in deleted]
            )
            rows.executemany(
                "INSERT INTO guard_pair VALUES (?, ?)",
                [(pair.id, msgspec.msgpack.encode(pair)) for pair in added],
            )

    def update_pairs(self, pairs: Iterable[Pair]) -> None:
        """Rewrite pairs, unless a command has deleted them."""
        with self._store.durable() as rows:
            rows.executemany(
                "UPDATE guard_pair SET body = ? WHERE id = ?",
                [(msgspec.msgpack.encode(pair), pair.id) for pair in pairs],
            )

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
        rows = self._store.read("SELECT at, body FROM guard_answer WHERE key = ?", (key,))
        return (rows[0][0], msgspec.json.decode(rows[0][1])) if rows else None

    def cache_response(self, key: str, at: float, answer: Any) -> None:
        """Cache an answer for other processes. They can ask again, so a failure is ignored."""
        row = key, at, msgspec.json.encode(answer)
        with suppress(StoreBlockedError), self._store.cached() as rows:
            rows.execute("INSERT OR REPLACE INTO guard_answer VALUES (?, ?, ?)", row)
