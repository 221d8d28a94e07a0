"""Store the attestations of transfers, for a restart during an outage of the bridge's service.

CCTP's attestation has the nonce by which the destination shows the arrival. Without it, even a
delivered transfer stays in flight.
"""

from dataclasses import replace

from keeper.bridges.port import Transfer
from keeper.common.storage.store import Store

_TABLE = """CREATE TABLE attestation (
    number INTEGER PRIMARY KEY, transfer BLOB NOT NULL UNIQUE, payload BLOB NOT NULL)"""
RETAINED_ATTESTATIONS = 1_024
"""The newest ones are kept, at 0.6 kB each. A transfer needs its own only until it is final."""


class AttestationStore:
    """The newest attestation of each recent transfer."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("attestations", 1, _TABLE, added=True)

    def get(self, sent: Transfer) -> Transfer | None:
        """Return a transfer with its stored attestation, or None."""
        rows = self._store.read("SELECT payload FROM attestation WHERE transfer = ?", (sent.id,))
        return replace(sent, payload=rows[0][0]) if rows else None

    def put(self, attested: Transfer) -> None:
        """Store an attestation, or raise `StoreBlockedError`."""
        with self._store.cached() as rows:
            added = rows.execute(
                "REPLACE INTO attestation (transfer, payload) VALUES (?, ?)",
                (attested.id, attested.payload),
            )
            rows.execute(
                "DELETE FROM attestation WHERE number <= ? - ?",
                (added.lastrowid, RETAINED_ATTESTATIONS),
            )
