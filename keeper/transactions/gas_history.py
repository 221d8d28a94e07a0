"""The ledger's table of the gas that recent successful transactions used, by chain and label.

A label names a kind of call. The gas that it recently used is the basis of its gas estimate.
"""

import sqlite3

from keeper.chain.gas_estimates import Receipts
from keeper.common.storage.store import Store
from keeper.common.units import ChainId

RECENT = 8
"""Receipts kept per chain and label: enough to include expensive cases, and few enough to drop an
outlier."""
TABLE = """CREATE TABLE tx_gas (
    id INTEGER PRIMARY KEY, key BLOB NOT NULL UNIQUE, chain INTEGER NOT NULL, label TEXT NOT NULL,
    at INTEGER NOT NULL, used INTEGER)"""
"""`used` is NULL while a task has no successful receipt."""


def expect(rows: sqlite3.Connection, key: bytes, chain: ChainId, label: str, at: int) -> None:
    """Add the row of a new task."""
    rows.execute(
        "INSERT OR REPLACE INTO tx_gas (key, chain, label, at) VALUES (?,?,?,?)",
        (key, chain, label, at),
    )


def update(rows: sqlite3.Connection, key: bytes, used: int | None, closed: bool) -> bool:
    """Store the gas of a task's successful receipt, or None; return whether the table changed."""
    row = rows.execute("SELECT chain, label, used FROM tx_gas WHERE key = ?", (key,)).fetchone()
    if row is None:
        return False
    if used is not None:  # a receipt may be one endpoint's claim, but the gas limit is known
        limit = rows.execute("SELECT MAX(gas) FROM tx_attempt WHERE key = ?", (key,)).fetchone()
        used = min(used, limit[0])
    if used is None and closed:
        rows.execute("DELETE FROM tx_gas WHERE key = ?", (key,))
    elif used != row[2]:
        rows.execute("UPDATE tx_gas SET used = ? WHERE key = ?", (used, key))
        rows.execute(
            "DELETE FROM tx_gas WHERE id IN (SELECT id FROM tx_gas WHERE chain = ? AND label = ?"
            " AND used IS NOT NULL ORDER BY id DESC LIMIT -1 OFFSET ?)",
            (*row[:2], RECENT),
        )
    return bool(used != row[2])


def recent(store: Store) -> Receipts:
    """Return (chain, label) → the (unix seconds, gas used) of its stored receipts."""
    receipts: dict[tuple[ChainId, str], list[tuple[int, int]]] = {}
    for chain, label, at, used in store.read(
        "SELECT chain, label, at, used FROM tx_gas WHERE used"
    ):
        receipts.setdefault((ChainId(chain), label), []).append((at, used))
    return receipts
