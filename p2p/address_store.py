"""Persist peers' signed address records, so that a restart needs no bootstrap peer."""

from collections.abc import Sequence
from contextlib import suppress

import structlog

from keeper.common.errors import StoreError
from keeper.common.storage.store import Store
from p2p.addresses import AddressRecord, pack_records, unpack_records

log = structlog.get_logger(__name__)


class StoredAddresses:
    """The address records in the node's database, which a backup includes."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._saved: Sequence[AddressRecord] = ()
        store.table("peer_address", 1, "CREATE TABLE peer_address (record BLOB NOT NULL)")

    def load(self) -> list[AddressRecord]:
        """Return the saved records in their order, without damaged ones."""
        records: list[AddressRecord] = []
        for (packed,) in self._store.read("SELECT record FROM peer_address ORDER BY rowid"):
            with suppress(ValueError):
                records += [record for record in unpack_records(packed) if record.is_signed]
        return records

    def save(self, records: Sequence[AddressRecord]) -> None:
        """Replace the saved records if they have changed. The next call repeats a failed write."""
        if records == self._saved:
            return
        try:
            with self._store.durable() as connection:
                connection.execute("DELETE FROM peer_address")
                rows = [(pack_records([record]),) for record in records]
                connection.executemany("INSERT INTO peer_address VALUES (?)", rows)
        except StoreError as error:
            log.warning("peer_addresses_not_saved", error=str(error))
        else:
            self._saved = records
