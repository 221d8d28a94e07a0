"""Store the prices that a policy's views held, so that its history survives a restart."""

from contextlib import suppress

import msgspec

from keeper.common.errors import StoreBlockedError
from keeper.common.storage.store import Store
from policies.views import Sample

_decode = msgspec.msgpack.Decoder(tuple[tuple[bytes, int], ...]).decode


class PriceStore:
    """The price samples of one policy instance."""

    def __init__(self, store: Store, place: str) -> None:
        store.table(
            "policy_prices",
            1,
            "CREATE TABLE policy_prices (place TEXT, at_ms INTEGER, prices BLOB,"
            " PRIMARY KEY (place, at_ms))",
            added=True,
        )
        self._store, self._place = store, place

    def load(self) -> list[Sample]:
        """Return the samples, oldest first."""
        rows = self._store.read(
            "SELECT at_ms, prices FROM policy_prices WHERE place = ? ORDER BY at_ms", (self._place,)
        )
        return [(at_ms, _decode(prices)) for at_ms, prices in rows]

    def add(self, sample: Sample, oldest_ms: int) -> None:
        """Store a sample as the newest, and delete those before a time. A full disk is ignored."""
        with suppress(StoreBlockedError, OverflowError), self._store.cached() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO policy_prices VALUES (?, ?, ?)",
                (self._place, sample[0], msgspec.msgpack.encode(sample[1])),
            )
            rows.execute(
                "DELETE FROM policy_prices WHERE place = ? AND at_ms NOT BETWEEN ? AND ?",
                (self._place, oldest_ms, sample[0]),
            )
