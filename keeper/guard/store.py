"""What the guard keeps on disk: accounts, the owners' orders, and every rescue.

A rescue is here before anything of it is sent. Ended ones are the history: the newest `KEPT`.
"""

from typing import Any, TypeVar

import msgspec

from keeper.common.store import Store
from keeper.guard.rescue import GuardedAccount, Rescue, RescueState
from keeper.guard.unwind_order import SignedOrder

KEPT = 1_000
"""Ended rescues: a few months of somebody's worst luck."""
_TABLES = (
    "CREATE TABLE guard_ward (key BLOB PRIMARY KEY, body BLOB NOT NULL)",
    "CREATE TABLE guard_order (ward BLOB PRIMARY KEY, body BLOB NOT NULL)",
    """CREATE TABLE guard_rescue (
        number INTEGER PRIMARY KEY, id BLOB NOT NULL UNIQUE, ward BLOB NOT NULL,
        open INTEGER NOT NULL, body BLOB NOT NULL)""",
    "CREATE INDEX guard_open ON guard_rescue (open, ward)",
)
T = TypeVar("T")
MOST = 1 << 63
"""Numbers from here on are kept as text: twenty coins are more wei than MessagePack can say."""


class GuardStore:
    """The tables of the guard."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("guard", 1, *_TABLES)

    def close(self) -> None:
        """Close the database."""
        self._store.close()

    def version(self) -> tuple[int, int]:
        """Return what is another once anything here has changed."""
        return self._store.version()

    def wards(self) -> list[GuardedAccount]:
        """Return every account under guard."""
        return self._read(GuardedAccount, "SELECT body FROM guard_ward ORDER BY key")

    def guard(self, ward: GuardedAccount) -> None:
        """Put an account under guard, or change what is asked for it."""
        with self._store.durable() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO guard_ward VALUES (?, ?)", (ward.key, _encode(ward))
            )

    def leave(self, ward: GuardedAccount) -> None:
        """Guard an account no longer; its history stays."""
        with self._store.durable() as rows:
            for table, column in (("guard_ward", "key"), ("guard_order", "ward")):
                rows.execute(f"DELETE FROM {table} WHERE {column} = ?", (ward.key,))  # noqa: S608 our own names

    def order(self, ward: GuardedAccount) -> SignedOrder | None:
        """Return the owner's order to unwind, if there is one."""
        found = self._read(SignedOrder, "SELECT body FROM guard_order WHERE ward = ?", ward.key)
        return found[0] if found else None

    def take_order(self, ward: GuardedAccount, signed: SignedOrder) -> None:
        """Keep an order to unwind in place of the one before."""
        row = ward.key, _encode(signed)
        with self._store.durable() as rows:
            rows.execute("INSERT OR REPLACE INTO guard_order VALUES (?, ?)", row)

    def put(self, one: Rescue) -> None:
        """Write a rescue, new or changed; it is on disk when this returns."""
        with self._store.durable() as rows:
            rows.execute(
                "INSERT INTO guard_rescue (id, ward, open, body) VALUES (?, ?, ?, ?)"
                " ON CONFLICT (id) DO UPDATE SET open = excluded.open, body = excluded.body",
                (one.id, one.ward, one.state is RescueState.OPEN, _encode(one)),
            )
            rows.execute(
                "DELETE FROM guard_rescue WHERE open = 0 AND number NOT IN"
                " (SELECT number FROM guard_rescue WHERE open = 0 ORDER BY number DESC LIMIT ?)",
                (KEPT,),
            )

    def rescues(self, ward: GuardedAccount | None = None) -> list[Rescue]:
        """Return what is kept, of one account or of all, oldest first."""
        if ward is None:
            return self._read(Rescue, "SELECT body FROM guard_rescue ORDER BY number")
        query = "SELECT body FROM guard_rescue WHERE ward = ? ORDER BY number"
        return self._read(Rescue, query, ward.key)

    def _read(self, kind: type[T], query: str, *arguments: object) -> list[T]:
        decode = msgspec.msgpack.Decoder(kind, strict=False).decode
        return [decode(body) for (body,) in self._store.read(query, arguments)]


def _encode(one: object) -> bytes:
    return msgspec.msgpack.encode(_plain(msgspec.to_builtins(one, builtin_types=(bytes,))))


def _plain(value: Any) -> Any:
    match value:
        case dict():
            return {name: _plain(part) for name, part in value.items()}
        case list() | tuple():
            return [_plain(part) for part in value]
        case int() if value >= MOST:
            return str(value)
    return value
