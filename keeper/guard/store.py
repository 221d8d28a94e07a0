"""Store guarded accounts, their owners' intents and orders, and rescues in `guard.db`.

In table and column names, `ward` means a guarded account.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.guard.known_loan import KnownLoan
from keeper.guard.rescue import GuardedAccount, Rescue, RescueState
from keeper.guard.setup.intent import Intent
from keeper.guard.unwind.order import SignedOrder

if TYPE_CHECKING:
    from keeper.guard.orders import model
    from keeper.guard.orders.ended import EndedOrder

_TABLES = (
    "CREATE TABLE guard_ward (key BLOB PRIMARY KEY, body BLOB NOT NULL)",
    "CREATE TABLE guard_order (ward BLOB PRIMARY KEY, body BLOB NOT NULL)",
    """CREATE TABLE guard_rescue (
        number INTEGER PRIMARY KEY, id BLOB NOT NULL UNIQUE, ward BLOB NOT NULL,
        open INTEGER NOT NULL, body BLOB NOT NULL)""",
    "CREATE INDEX guard_open ON guard_rescue (open, ward)",
)
_SIGNED_TABLE = """CREATE TABLE guard_signed (
    number INTEGER PRIMARY KEY, account BLOB NOT NULL, digest BLOB NOT NULL, body TEXT NOT NULL,
    UNIQUE (account, digest))"""
_OPTIONS_TABLE = """CREATE TABLE guard_order_options (
    account BLOB NOT NULL, purpose TEXT NOT NULL, body BLOB NOT NULL,
    PRIMARY KEY (account, purpose))"""
_INTENT_TABLE = "CREATE TABLE guard_intent (owner BLOB PRIMARY KEY, body BLOB NOT NULL)"
_ENDED_TABLE = """CREATE TABLE guard_ended (
    number INTEGER PRIMARY KEY, owner BLOB NOT NULL, digest BLOB NOT NULL UNIQUE,
    block INTEGER NOT NULL, body TEXT NOT NULL)"""
_ENDED_UNWIND_TABLE = """CREATE TABLE guard_ended_unwind (
    owner BLOB NOT NULL, chain INTEGER NOT NULL, helper BLOB NOT NULL, block INTEGER NOT NULL,
    body BLOB NOT NULL, PRIMARY KEY (owner, chain, helper))"""
_KNOWN_TABLE = "CREATE TABLE guard_known_loan (account BLOB PRIMARY KEY, body BLOB NOT NULL)"
"""Release 0.4 stored one loan for each account here. It is only read."""
_STOP_TABLE = """CREATE TABLE guard_stop_loan (
    account BLOB NOT NULL, digest BLOB NOT NULL, body BLOB NOT NULL,
    PRIMARY KEY (account, digest))"""
_PERMIT_TABLE = "CREATE TABLE guard_permit (key BLOB PRIMARY KEY)"
OrderKey = tuple[bytes, bytes]
"""An account's key, and the digest of one of its orders."""
MAX_ENDED = 64
"""The ended orders that are kept for one owner. Each adds a call to a renewal's reading."""
UNCANCELLED = 0
"""The block of an ended order that was taken out of use without a cancellation."""
_SAVE_SIGNED = "INSERT OR REPLACE INTO guard_signed (account, digest, body) VALUES (?, ?, ?)"
MAX_SIGNED = 16
"""The protection orders and bridge orders of one account. Each adds calls to every reading."""
MAX_INTEGER = 1 << 63
"""Larger integers are stored as text, because MessagePack cannot hold 20 ether in wei."""


class GuardStore:
    """The guard's tables. Commands write accounts and orders while the keeper writes rescues."""

    def __init__(self, store: Store) -> None:
        self._store = self.database = store
        self._edits = 0
        store.table("guard", 1, *_TABLES)
        store.table("guard_signed", 1, _SIGNED_TABLE, added=True)
        store.table("guard_order_options", 1, _OPTIONS_TABLE, added=True)
        store.table("guard_intent", 1, _INTENT_TABLE, added=True)
        store.table("guard_ended", 1, _ENDED_TABLE, added=True)
        store.table("guard_ended_unwind", 1, _ENDED_UNWIND_TABLE, added=True)
        store.table("guard_known_loan", 1, _KNOWN_TABLE, added=True)
        store.table("guard_stop_loan", 1, _STOP_TABLE, added=True)
        store.table("guard_permit", 1, _PERMIT_TABLE, added=True)

    def close(self) -> None:
        """Close the database."""
        self._store.close()

    def version(self) -> tuple[int, int]:
        """Return a value that changes when accounts, orders or funds may have changed."""
        return self._store.version()[0], self._edits

    def guarded_accounts(self) -> list[GuardedAccount]:
        """Return every guarded account."""
        return self._read(GuardedAccount, "SELECT body FROM guard_ward ORDER BY key")

    def save_account(self, account: GuardedAccount) -> None:
        """Add an account, or replace its settings."""
        row = account.key, encode(account)
        with self._store.durable() as connection:
            connection.execute("INSERT OR REPLACE INTO guard_ward VALUES (?, ?)", row)
        self._edits += 1

    def remove_account(self, account: GuardedAccount) -> None:
        """Remove an account and its orders. Its rescues stay."""
        with self._store.durable() as connection:
            connection.execute("DELETE FROM guard_ward WHERE key = ?", (account.key,))
            connection.execute("DELETE FROM guard_order WHERE ward = ?", (account.key,))
            connection.execute("DELETE FROM guard_signed WHERE account = ?", (account.key,))
            connection.execute("DELETE FROM guard_order_options WHERE account = ?", (account.key,))
            connection.execute("DELETE FROM guard_known_loan WHERE account = ?", (account.key,))
            connection.execute("DELETE FROM guard_stop_loan WHERE account = ?", (account.key,))
        self._edits += 1

    def signal_change(self) -> None:
        """Change `version` for every connection, without changing any content."""
        with self._store.durable() as connection:
            connection.execute("INSERT OR REPLACE INTO guard_ward SELECT * FROM guard_ward LIMIT 1")
        self._edits += 1

    def order(self, account: GuardedAccount) -> SignedOrder | None:
        """Return an account's unwind order, if it has one."""
        orders = self._read(SignedOrder, "SELECT body FROM guard_order WHERE ward = ?", account.key)
        return orders[0] if orders else None

    def orders(self) -> dict[bytes, SignedOrder]:
        """Return all unwind orders by account key."""
        rows = self._store.read("SELECT ward, body FROM guard_order")
        return {key: self._store.decode(SignedOrder, body) for key, body in rows}

    def save_order(self, account: GuardedAccount, signed: SignedOrder) -> None:
        """Store an unwind order in place of the previous one."""
        row = account.key, encode(signed)
        with self._store.durable() as connection:
            connection.execute("INSERT OR REPLACE INTO guard_order VALUES (?, ?)", row)
            connection.execute(  # another cancellation of an ended order would end this one too
                "DELETE FROM guard_ended_unwind WHERE owner = ? AND helper = ?",
                (account.owner, signed.helper),
            )
        self._edits += 1

    def end_unwind(self, chain: ChainId, signed: SignedOrder, block: int) -> None:
        """Move an unwind order from its account to `all_ended`, because a block shows it ended."""
        keys = [(key,) for key, stored in self.orders().items() if stored == signed]
        with self._store.durable() as connection:
            connection.executemany("DELETE FROM guard_order WHERE ward = ?", keys)
            connection.execute(
                "INSERT OR REPLACE INTO guard_ended_unwind VALUES (?, ?, ?, ?, ?)",
                (signed.order.owner, chain, signed.helper, block, encode(signed)),
            )
        self._edits += 1

    def signed_orders(self) -> dict[bytes, list[model.SignedProtectOrder[model.Order]]]:
        """Return all protection orders and bridge orders by account key, oldest first."""
        orders: dict[bytes, list[model.SignedProtectOrder[model.Order]]] = {}
        for key, body in self._store.read("SELECT account, body FROM guard_signed ORDER BY number"):
            orders.setdefault(key, []).append(self._signed(body))
        return orders

    def save_signed(
        self, account: GuardedAccount, *orders: model.SignedProtectOrder[model.Order]
    ) -> None:
        """Add protection orders and bridge orders to an account, or replace their signatures.

        Raises:
            ValueError: the account would have more than `MAX_SIGNED`.
        """
        from keeper.guard.orders.typed_data import digest, dumps

        rows = {digest(signed.order): dumps(signed) for signed in orders}
        stored = self._store.read(
            "SELECT digest FROM guard_signed WHERE account = ?", (account.key,)
        )
        if len(rows.keys() | {row[0] for row in stored}) > MAX_SIGNED:
            raise ValueError(f"an account can have at most {MAX_SIGNED} orders; remove some first")
        with self._store.durable() as connection:
            connection.executemany(
                _SAVE_SIGNED,
                [(account.key, *row) for row in rows.items()],
            )
        self._edits += 1

    def permits(self) -> frozenset[bytes]:
        """Return the keys of the loans and orders for which the guard sends in shadow mode."""
        return frozenset(key for (key,) in self._store.read("SELECT key FROM guard_permit"))

    def permit(self, *keys: bytes) -> None:
        """Add to `permits`. A permit is never removed, because a transfer may need delivery."""
        with self._store.durable() as connection:
            rows = [(key,) for key in keys]
            connection.executemany("INSERT OR IGNORE INTO guard_permit VALUES (?)", rows)
        self._edits += 1

    def order_options(self, account: GuardedAccount, purpose: str) -> dict[str, Any]:
        """Return the options that release 0.3 stored for an account's `funds` or `sales`."""
        query = "SELECT body FROM guard_order_options WHERE account = ? AND purpose = ?"
        return next(iter(self._read(dict[str, Any], query, account.key, purpose)), {})

    def intent(self, owner: bytes) -> Intent | None:
        """Return an address's intent, if one is stored."""
        intents = self._read(Intent, "SELECT body FROM guard_intent WHERE owner = ?", owner)
        return intents[0] if intents else None

    def save_intent(self, intent: Intent) -> None:
        """Store an address's intent in place of the previous one."""
        row = intent.owner, encode(intent)
        with self._store.durable() as connection:
            connection.execute("INSERT OR REPLACE INTO guard_intent VALUES (?, ?)", row)
        self._edits += 1

    def remove_intent(self, owner: bytes) -> None:
        """Forget an address's intent."""
        with self._store.durable() as connection:
            connection.execute("DELETE FROM guard_intent WHERE owner = ?", (owner,))
        self._edits += 1

    def known_loans(self) -> dict[OrderKey, KnownLoan]:
        """Return the loan that each stop loss is for."""
        earlier = self._store.read(
            "SELECT account, digest, loan.body FROM guard_known_loan loan"
            " JOIN guard_signed USING (account)"
        )
        rows = *earlier, *self._store.read("SELECT account, digest, body FROM guard_stop_loan")
        return {
            (account, digest): self._store.decode(KnownLoan, body) for account, digest, body in rows
        }

    def save_known_loan(self, key: OrderKey, loan: KnownLoan | None) -> None:
        """Store or forget a stop loss's loan. Only other connections see a new `version`."""
        with self._store.durable() as connection:
            connection.execute("DELETE FROM guard_stop_loan WHERE account = ? AND digest = ?", key)
            if loan is not None:
                row = *key, encode(loan)
                connection.execute("INSERT INTO guard_stop_loan VALUES (?, ?, ?)", row)

    def replace_accounts(
        self, orders: Sequence[tuple[GuardedAccount, model.SignedProtectOrder[model.Order]]]
    ) -> None:
        """Replace all accounts and signed orders. An account gets the first settings listed."""
        from keeper.guard.orders.typed_data import digest, dumps

        with self._store.durable() as connection:
            connection.execute("DELETE FROM guard_ward")
            connection.execute("DELETE FROM guard_signed")
            for account, signed in orders:
                row = account.key, encode(account)
                connection.execute("INSERT OR IGNORE INTO guard_ward VALUES (?, ?)", row)
                connection.execute(_SAVE_SIGNED, (account.key, digest(signed.order), dumps(signed)))
        self._edits += 1

    def remove_signed(self, account: GuardedAccount, *digests: bytes) -> None:
        """Remove orders from an account. They stay valid on chain until the owner cancels them."""
        with self._store.durable() as connection:
            connection.executemany(
                "DELETE FROM guard_signed WHERE account = ? AND digest = ?",
                [(account.key, digest) for digest in digests],
            )
        self._edits += 1

    def end_signed(self, orders: Iterable[model.Order], block: int) -> None:
        """Move orders from all accounts to `ended_orders`, because a block shows them ended."""
        from keeper.guard.orders.model import SignedProtectOrder
        from keeper.guard.orders.typed_data import digest, dumps

        with self._store.durable() as connection:
            for order in orders:
                owner, key = order.terms.owner, digest(order)
                connection.execute("DELETE FROM guard_signed WHERE digest = ?", (key,))
                connection.execute(
                    "INSERT OR REPLACE INTO guard_ended VALUES (NULL, ?, ?, ?, ?)",
                    (owner, key, block, dumps(SignedProtectOrder(order))),
                )
                connection.execute(
                    "DELETE FROM guard_ended WHERE number IN (SELECT number FROM guard_ended"
                    " WHERE owner = ? ORDER BY number DESC LIMIT -1 OFFSET ?)",
                    (owner, MAX_ENDED),
                )
        self._edits += 1

    def ended_orders(self, owner: bytes) -> dict[model.Order, int]:
        """Return an owner's last ended orders, each with the block that showed it ended.

        Their allowances may remain, and a reorg can make them valid again.
        """
        query = "SELECT body, block FROM guard_ended WHERE owner = ? ORDER BY number"
        ended = {}
        for body, block in self._store.read(query, (owner,)):
            with self._store.skipping_damage():
                ended[self._signed(body).order] = block
        return ended

    def all_ended(self, *, with_uncancelled: bool = False) -> list[EndedOrder]:
        """Return the ended orders of all kinds and owners, except those that are stored again."""
        signed = self._store.read(
            "SELECT body, block FROM guard_ended"
            " WHERE digest NOT IN (SELECT digest FROM guard_signed) ORDER BY number"
        )
        unwinds = self._store.read("SELECT body, chain, block FROM guard_ended_unwind")
        if not (signed or unwinds):
            return []
        from keeper.guard.orders.ended import EndedOrder

        ended = []
        for body, block in signed:
            with self._store.skipping_damage():
                terms = (order := self._signed(body).order).terms
                ended.append(EndedOrder(order, terms.owner, terms.chain, terms.until, block))
        for body, chain, block in unwinds:
            with self._store.skipping_damage():
                one = self._store.decode(SignedOrder, body)
                ended.append(EndedOrder(one, one.order.owner, chain, one.order.until, block))
        return [one for one in ended if with_uncancelled or one.block != UNCANCELLED]

    def save(self, rescues: Iterable[Rescue], delete: Iterable[bytes] = ()) -> None:
        """Write new or changed rescues and delete others by id, in one durable transaction."""
        with self._store.durable() as connection:
            connection.executemany(
                "INSERT INTO guard_rescue (id, ward, open, body) VALUES (?, ?, ?, ?)"
                " ON CONFLICT (id) DO UPDATE SET open = excluded.open, body = excluded.body",
                [
                    (rescue.id, rescue.account, rescue.state is RescueState.OPEN, encode(rescue))
                    for rescue in rescues
                ],
            )
            connection.executemany(
                "DELETE FROM guard_rescue WHERE id = ?", [(rescue_id,) for rescue_id in delete]
            )

    def rescues(self) -> list[Rescue]:
        """Return all stored rescues, oldest first, without finished ones that are damaged."""
        rescues = []
        store = self._store
        for is_open, body in store.read("SELECT open, body FROM guard_rescue ORDER BY number"):
            with store.decoding() if is_open else store.skipping_damage():
                rescues.append(store.decode(Rescue, body))
        return rescues

    def _signed(self, text: str) -> model.SignedProtectOrder[model.Order]:
        from keeper.guard.orders.typed_data import loads

        with self._store.decoding():
            return loads(text)

    def _read[T](self, kind: type[T], query: str, *arguments: object) -> list[T]:
        return [self._store.decode(kind, body) for (body,) in self._store.read(query, arguments)]


def encode(record: object) -> bytes:
    """Return a record as MessagePack; a decoder needs `strict=False` for its large integers."""
    return msgspec.msgpack.encode(
        _large_ints_as_text(msgspec.to_builtins(record, builtin_types=(bytes,)))
    )


def _large_ints_as_text(value: Any) -> Any:
    match value:
        case dict():
            return {name: _large_ints_as_text(part) for name, part in value.items()}
        case list() | tuple():
            return [_large_ints_as_text(part) for part in value]
        case int() if value >= MAX_INTEGER:
            return str(value)
    return value
