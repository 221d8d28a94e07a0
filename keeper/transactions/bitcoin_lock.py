"""The lock on coins: one decision never has two payouts, whenever a keeper dies.

    acquire((decision, coins, payout), …)
        coin → decision             a coin serves one decision until it is spent and buried
        decision → coins, payout    a dearer version keeps both, so that only one can be mined

It is on disk before a share of a signature leaves. A decision gets other coins only once one of its
own is gone from the agreed state: then the first payment can never be mined any more. A keeper that
lost its lock signs nothing that spends a coin of before.
"""

import sqlite3
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from keeper.common.hashing import keccak
from keeper.common.store import Store

MARKER = "coins.signed"
"""Beside the keys: says that they have signed payments, whatever became of the database."""


@dataclass(frozen=True, slots=True)
class Claim:
    """A payment that is to be signed.

    Args:
        decision: its leaf.
        coins: what it spends.
        payout: what it pays, the rest of it left out.
    """

    decision: bytes
    coins: tuple[bytes, ...]
    payout: bytes


class BitcoinLock:
    """The lock in the node's database."""

    def __init__(self, store: Store, keys: Path) -> None:
        """Open the lock.

        Args:
            store: the node's database.
            keys: folder of the keys that sign.
        """
        self._store, self._marker = store, keys / MARKER
        store.table(
            "coin_lock",
            1,
            "CREATE TABLE coin_lock (coin BLOB PRIMARY KEY, decision BLOB NOT NULL) WITHOUT ROWID",
            "CREATE TABLE coin_payment (decision BLOB PRIMARY KEY, what BLOB NOT NULL)",
            "CREATE TABLE coin_lock_began (one INTEGER PRIMARY KEY CHECK (one = 1))",
        )
        self._began = bool(store.read("SELECT one FROM coin_lock_began"))

    def acquire(self, wanted: Sequence[Claim], unspent: Collection[bytes]) -> tuple[bool, ...]:
        """Lock coins to decisions; return for each whether its payment may be signed.

        Args:
            wanted: the payments of one view: they cost one write to the disk.
            unspent: every coin that the agreed state has, on any ledger.
        """
        if not self._began:
            self._begin(unspent)
        with self._store.durable() as rows:
            return tuple([_lock(rows, claim, unspent) for claim in wanted])

    def _begin(self, unspent: Collection[bytes]) -> None:
        """Begin; after an earlier lock was lost, freeze every coin that it may have held."""
        lost = self._marker.exists()
        if not lost:
            self._marker.write_text(
                "these keys have signed payments of coins; keep this keeper's database with them\n"
            )
        with self._store.durable() as rows:
            if lost:
                rows.executemany(
                    "INSERT OR REPLACE INTO coin_lock VALUES (?, X'')",
                    [(coin,) for coin in sorted(unspent)],
                )
            rows.execute("INSERT INTO coin_lock_began VALUES (1)")
        self._began = True

    def forget(self, unspent: Collection[bytes]) -> None:
        """Drop what is locked of coins that are spent and buried, and what was to go with them.

        Args:
            unspent: every coin that the agreed state has, on any ledger.
        """
        held = self._store.read("SELECT coin, decision FROM coin_lock")
        gone = {coin: decision for coin, decision in held if coin not in unspent}
        if not gone:
            return
        over = {(decision,) for decision in gone.values() if decision}
        with self._store.durable() as rows:
            rows.executemany("DELETE FROM coin_lock WHERE coin = ?", [(coin,) for coin in gone])
            rows.executemany("DELETE FROM coin_lock WHERE decision = ?", over)
            rows.execute(
                "DELETE FROM coin_payment WHERE decision NOT IN (SELECT decision FROM coin_lock)"
            )


def _lock(rows: sqlite3.Connection, claim: Claim, unspent: Collection[bytes]) -> bool:
    what = keccak(b"".join(claim.coins) + b"|" + claim.payout)
    held = rows.execute(
        "SELECT what FROM coin_payment WHERE decision = ?", (claim.decision,)
    ).fetchone()
    if held is not None and held[0] != what:
        old = rows.execute("SELECT coin FROM coin_lock WHERE decision = ?", (claim.decision,))
        if all(coin in unspent for (coin,) in old.fetchall()):
            return False
        rows.execute("DELETE FROM coin_lock WHERE decision = ?", (claim.decision,))
    for coin in claim.coins:
        owner = rows.execute("SELECT decision FROM coin_lock WHERE coin = ?", (coin,)).fetchone()
        if owner is not None and owner[0] != claim.decision:
            return False
    rows.executemany(
        "INSERT OR REPLACE INTO coin_lock VALUES (?, ?)",
        [(coin, claim.decision) for coin in claim.coins],
    )
    rows.execute("INSERT OR REPLACE INTO coin_payment VALUES (?, ?)", (claim.decision, what))
    return True
