"""Store the entries of the income ledger, and their sums.

income          the latest entries. A changed entry gets a new id, so that readers can follow them.
income_totals   the sums over all time, which include the pruned entries
income_hours    the own account's sums by policy and hour, for `KEPT_HOURS`
income_cursor   the last event of the transaction ledger whose gas is booked
"""

import sqlite3
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec.structs import astuple, replace

from keeper.common.chains.facts import GWEI
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import WEI_PRICE_PER_MICRO_USD, ChainId
from keeper.node.income.older_tables import has_older_earnings, take_older_income
from keeper.node.policy_runtime.control import control_of
from policies.records.income import OWN, IncomeEntry, IncomeKind

MAX_OWN_ENTRIES = 500_000
"""An own entry is pruned after this many bookings. The table then has at most about 80 MB."""
MAX_PUBLIC_ENTRIES = 8_192
"""The same for a public entry, which is kept only so that a repeated view is not counted twice."""
MAX_BATCH = 256
"""The entries that one call reads or values, so that it does not block the event loop."""
MAX_AMOUNT = 10**17
"""The bound of an entry's amounts. A wrong price must not overflow SQLite's integers."""
HOUR_MS, KEPT_HOURS = 3_600_000, 30 * 24

_TABLES = (
    """CREATE TABLE income (id INTEGER PRIMARY KEY, kind TEXT, key BLOB, uusd INTEGER, policy TEXT,
        chain INTEGER, gwei INTEGER, price INTEGER, keeper BLOB, count INTEGER, at_ms INTEGER,
        policy_name TEXT, UNIQUE (keeper, kind, key))""",
    "CREATE INDEX income_unpriced ON income (chain) WHERE uusd IS NULL",
    """CREATE TABLE income_totals (keeper BLOB, kind TEXT, policy TEXT, chain INTEGER,
        is_priced INTEGER, count INTEGER, uusd INTEGER, gwei INTEGER,
        PRIMARY KEY (keeper, kind, policy, chain, is_priced)) WITHOUT ROWID""",
    """CREATE TABLE income_hours (policy TEXT, hour INTEGER, uusd INTEGER,
        PRIMARY KEY (hour, policy)) WITHOUT ROWID""",
    "CREATE TABLE income_cursor (event INTEGER NOT NULL)",
)

NativePrice = Callable[[ChainId], int]
"""Returns the price of a chain's native token in 10**-8 USD, or 0 if it is unknown."""


@dataclass(frozen=True, slots=True)
class IncomeTotal:
    """The sum of the entries that agree in the first five fields."""

    keeper: bytes
    kind: str
    policy: str
    chain: ChainId
    is_priced: bool
    count: int
    uusd: int
    gwei: int


def native_cost(kind: IncomeKind, key: bytes, policy: str, chain: int, wei: int) -> IncomeEntry:
    """Return a cost in a native token, rounded up. `IncomeLedger.value` adds its dollars."""
    return IncomeEntry(kind, key, None, policy, chain, -wei // GWEI)


class IncomeLedger:
    """The ledger's tables. It has no other state, so each component can open its own."""

    def __init__(self, store: Store, clock: Clock = CLOCK) -> None:
        self._store, self._clock = store, clock
        store.table("income", 1, *_TABLES, added=True)
        if not store.read("SELECT 1 FROM income_cursor"):
            if has_older_earnings(store):
                store.copy_before_migration()
            with store.cached() as rows:
                older = take_older_income(rows)
                for entry in older.entries:
                    _write(rows, entry)
                rows.executemany("INSERT INTO income_hours VALUES (?, ?, ?)", older.hours)
                rows.execute("INSERT INTO income_cursor VALUES (?)", (older.last_event,))

    def book(self, *entries: IncomeEntry) -> bool:
        """Add or replace entries, and return whether that changed the ledger."""
        if not entries:
            return False
        with self._store.cached() as rows:
            return self._book(rows, entries)

    def cancel(self, kind: IncomeKind, key: bytes) -> None:
        """Cancel an entry of the own account, if there is one."""
        if (entry := self.find(kind, key)) is not None:
            self.book(replace(entry, uusd=0, gwei=0, price=0, count=0))

    def book_gas(self, entries: Iterable[IncomeEntry], last_event: int) -> None:
        """Book the gas up to an event of the transaction ledger, which becomes `gas_cursor`."""
        with self._store.cached() as rows:
            self._book(rows, entries)
            rows.execute("UPDATE income_cursor SET event = ?", (last_event,))

    def gas_cursor(self) -> int:
        """Return the last event of the transaction ledger whose gas is booked."""
        return int(self._store.read("SELECT event FROM income_cursor")[0][0])

    def value(self, native_price: NativePrice) -> None:
        """Value the entries in a native token that has a price now, rounding down."""
        query = "SELECT DISTINCT chain FROM income_totals WHERE NOT is_priced AND count"
        for (chain,) in self._store.read(query):
            if price := native_price(chain):
                unpriced = self._select("uusd IS NULL AND chain = ? LIMIT ?", chain, MAX_BATCH)
                self.book(
                    *(
                        replace(entry, uusd=entry.gwei * GWEI * price // WEI_PRICE_PER_MICRO_USD)
                        for entry in unpriced.values()
                    )
                )

    def _book(self, rows: sqlite3.Connection, entries: Iterable[IncomeEntry]) -> bool:
        changed = False
        for entry in entries:
            old = self.find(entry.kind, entry.key, entry.keeper)
            if old is not None and entry.uusd is None and entry.gwei == old.gwei:
                continue  # it keeps the price of its time
            new = replace(
                entry,
                uusd=entry.uusd and _bounded(entry.uusd),
                gwei=_bounded(entry.gwei),
                price=_bounded(entry.price),
                at_ms=old.at_ms if old else self._clock.unix_ms(),
                policy_name=old.policy_name if old else self._policy_name(entry),
            )
            if new != old:
                if old is not None:
                    _add_to_sums(rows, old, -1)
                _write(rows, new)
                changed = True
        rows.execute("DELETE FROM income_hours WHERE hour < ?", (self._oldest_hour(),))
        return changed

    def _policy_name(self, entry: IncomeEntry) -> str:
        control = control_of(self._store).kinds.get(entry.policy)
        return control.spec.name if control and entry.keeper == OWN else ""

    def _oldest_hour(self) -> int:
        return self._clock.unix_ms() // HOUR_MS - KEPT_HOURS

    # reading

    def find(self, kind: IncomeKind, key: bytes, keeper: bytes = OWN) -> IncomeEntry | None:
        """Return the entry of an identity, unless it was pruned."""
        found = self._select("keeper = ? AND kind = ? AND key = ?", keeper, kind, key)
        return next(iter(found.values()), None)

    def last_id(self) -> int:
        """Return the id of the latest booking."""
        return int(self._store.read("SELECT coalesce(max(id), 0) FROM income")[0][0])

    def after(self, last_id: int) -> dict[int, IncomeEntry]:
        """Return the next `MAX_BATCH` entries of all accounts by id, the oldest first."""
        return self._select("id > ? ORDER BY id LIMIT ?", last_id, MAX_BATCH)

    def own_entries(self, kind: IncomeKind | None = None, since_ms: int = 0) -> list[IncomeEntry]:
        """Return the own account's entries by time, without pruned or cancelled ones."""
        condition = "keeper = ? AND kind = coalesce(?, kind) AND at_ms >= ? AND count"
        return list(self._select(f"{condition} ORDER BY at_ms, id", OWN, kind, since_ms).values())

    def totals(self, *, public: bool = False) -> list[IncomeTotal]:
        """Return the sums of the own account, or of all public accounts."""
        query = "SELECT * FROM income_totals WHERE (keeper != ?) = ? AND count"
        return [IncomeTotal(*row) for row in self._store.read(query, (OWN, public))]

    def net(self, kind: IncomeKind | None = None) -> int:
        """Return the own account's µUSD over all time, of one kind or of all."""
        return sum(total.uusd for total in self.totals() if kind in (None, total.kind))

    def recent_net(self, policy: str) -> int:
        """Return the µUSD of a kind of policy in the last `KEPT_HOURS`."""
        query = "SELECT coalesce(sum(uusd), 0) FROM income_hours WHERE policy = ? AND hour >= ?"
        return int(self._store.read(query, (policy, self._oldest_hour()))[0][0])

    def hourly(self, policy: str) -> dict[int, int]:
        """Return the parts of `recent_net` by hours since 1970."""
        query = "SELECT hour, uusd FROM income_hours WHERE policy = ? AND hour >= ?"
        return dict(self._store.read(query, (policy, self._oldest_hour())))

    def _select(self, condition: str, *arguments: object) -> dict[int, IncomeEntry]:
        rows = self._store.read(f"SELECT * FROM income WHERE {condition}", arguments)  # noqa: S608 constant text
        return {row[0]: _entry(row[1:]) for row in rows}


def _entry(row: Sequence[Any]) -> IncomeEntry:
    return IncomeEntry(IncomeKind(row[0]), *row[1:])


def _bounded(amount: int) -> int:
    return max(-MAX_AMOUNT, min(amount, MAX_AMOUNT))


def _write(rows: sqlite3.Connection, entry: IncomeEntry) -> None:
    added = rows.execute("REPLACE INTO income VALUES (NULL,?,?,?,?,?,?,?,?,?,?,?)", astuple(entry))
    rows.execute(
        "DELETE FROM income WHERE id = ?1 - ?2 OR (id = ?1 - ?3 AND keeper != ?4)",
        (added.lastrowid, MAX_OWN_ENTRIES, MAX_PUBLIC_ENTRIES, OWN),
    )
    _add_to_sums(rows, entry, 1)


def _add_to_sums(rows: sqlite3.Connection, entry: IncomeEntry, sign: int) -> None:
    uusd = sign * (entry.uusd or 0)
    group = entry.keeper, entry.kind, entry.policy, entry.chain, entry.uusd is not None
    rows.execute(
        "INSERT INTO income_totals VALUES (?,?,?,?,?,?,?,?)"
        " ON CONFLICT (keeper, kind, policy, chain, is_priced) DO UPDATE SET"
        " count = count + excluded.count, uusd = uusd + excluded.uusd, gwei = gwei + excluded.gwei",
        (*group, sign * entry.count, uusd, sign * entry.gwei),
    )
    if entry.keeper == OWN and entry.policy and entry.at_ms and uusd:
        rows.execute(
            "INSERT INTO income_hours VALUES (?, ?, ?)"
            " ON CONFLICT (hour, policy) DO UPDATE SET uusd = uusd + excluded.uusd",
            (entry.policy, entry.at_ms // HOUR_MS, uusd),
        )
