"""Lock UTXOs to decisions, so that no decision is paid twice, even after a crash.

The committee pays withdrawals and transfers on Bitcoin-family chains with threshold signatures.
Each member checks this lock before it signs. Tables and fields call a UTXO a `coin`.

    acquire((decision, UTXOs, payout), …)
        UTXO → decision             a UTXO serves one decision until its spend is deeply confirmed
        decision → UTXOs, payout    a fee bump keeps both, so that only one version can be mined

The lock is on disk before a signature share is sent. A decision gets other UTXOs only after one of
its own has left the agreed state, because the first payment can then never be mined. A keeper that
has lost its lock signs no payment that spends a UTXO from before the loss.
"""

import sqlite3
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

from keeper.common.hashing import keccak
from keeper.common.storage.store import Store

SIGNED_MARKER_FILE = "coins.signed"
"""A file beside the keys. It records that they have signed payments, even if the database is lost.
"""


@dataclass(frozen=True, slots=True)
class Claim:
    """A payment to be signed.

    Args:
        decision: the decision's Merkle leaf.
        coins: the UTXOs that it spends.
        payout: the payout, without the rest of the transaction.
    """

    decision: bytes
    coins: tuple[bytes, ...]
    payout: bytes


class BitcoinLock:
    """The lock in the node's database."""

    def __init__(self, store: Store, keys: Path) -> None:
        """Open the lock. `keys` is the folder of the keys that sign."""
        self._store, self._marker = store, keys / SIGNED_MARKER_FILE
        store.table(
            "coin_lock",
            1,
            "CREATE TABLE coin_lock (coin BLOB PRIMARY KEY, decision BLOB NOT NULL) WITHOUT ROWID",
            "CREATE TABLE coin_payment (decision BLOB PRIMARY KEY, what BLOB NOT NULL)",
            "CREATE TABLE coin_lock_began (one INTEGER PRIMARY KEY CHECK (one = 1))",
        )
        self._initialized = bool(store.read("SELECT one FROM coin_lock_began"))

    def acquire(self, claims: Sequence[Claim], unspent: Collection[bytes]) -> tuple[bool, ...]:
        """Lock UTXOs to decisions; return for each claim whether its payment may be signed.

        Args:
            claims: the payments of one view, which are stored in one disk write.
            unspent: all UTXOs in the agreed state, on any Bitcoin-family chain.
        """
        if not self._initialized:
            self._begin(unspent)
        with self._store.durable() as rows:
            return tuple([_lock(rows, claim, unspent) for claim in claims])

    def _begin(self, unspent: Collection[bytes]) -> None:
        """Initialise the lock. If an earlier one was lost, freeze all UTXOs it may have held."""
        lost = self._marker.exists()
        if not lost:
            self._marker.write_text(
                "these keys have signed payments of coins; keep this keeper's database with them\n"
            )
        with self._store.durable() as rows:
            if lost:  # an empty decision matches no claim
                rows.executemany(
                    "INSERT OR REPLACE INTO coin_lock VALUES (?, X'')",
                    [(coin,) for coin in sorted(unspent)],
                )
            rows.execute("INSERT INTO coin_lock_began VALUES (1)")
        self._initialized = True

    def is_frozen(self, coin: bytes) -> bool:
        """Return whether an unspent output may have been held by an earlier lock that is lost."""
        if not self._initialized:
            return self._marker.exists()
        query = "SELECT 1 FROM coin_lock WHERE coin = ? AND decision = X''"
        return bool(self._store.read(query, (coin,)))

    def release_spent(self, unspent: Collection[bytes]) -> None:
        """Delete the locks of UTXOs whose spend is deeply confirmed, and their related locks.

        Args:
            unspent: all UTXOs in the agreed state, on any Bitcoin-family chain.
        """
        locks = self._store.read("SELECT coin, decision FROM coin_lock")
        spent = {coin: decision for coin, decision in locks if coin not in unspent}
        if not spent:
            return
        paid_decisions = {(decision,) for decision in spent.values() if decision}
        with self._store.durable() as rows:
            rows.executemany("DELETE FROM coin_lock WHERE coin = ?", [(coin,) for coin in spent])
            rows.executemany("DELETE FROM coin_lock WHERE decision = ?", paid_decisions)
            rows.execute(
                "DELETE FROM coin_payment WHERE decision NOT IN (SELECT decision FROM coin_lock)"
            )


def _lock(rows: sqlite3.Connection, claim: Claim, unspent: Collection[bytes]) -> bool:
    """Store a claim's locks, or return False if they conflict with stored ones."""
    digest = keccak(b"".join(claim.coins) + b"|" + claim.payout)
    stored = rows.execute(
        "SELECT what FROM coin_payment WHERE decision = ?", (claim.decision,)
    ).fetchone()
    replaces_payment = stored is not None and stored[0] != digest
    if replaces_payment:
        old = rows.execute("SELECT coin FROM coin_lock WHERE decision = ?", (claim.decision,))
        if all(coin in unspent for (coin,) in old.fetchall()):
            return False
    for coin in claim.coins:
        owner = rows.execute("SELECT decision FROM coin_lock WHERE coin = ?", (coin,)).fetchone()
        if owner is not None and owner[0] != claim.decision:
            return False
    # A refusal must change nothing: the old locks show whether the first payment can be mined.
    if replaces_payment:
        rows.execute("DELETE FROM coin_lock WHERE decision = ?", (claim.decision,))
    rows.executemany(
        "INSERT OR REPLACE INTO coin_lock VALUES (?, ?)",
        [(coin, claim.decision) for coin in claim.coins],
    )
    rows.execute("INSERT OR REPLACE INTO coin_payment VALUES (?, ?)", (claim.decision, digest))
    return True
