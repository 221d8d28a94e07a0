"""Store shipments, the keeper's own bridge transfers, before they are sent; load them at start.

Open shipments are always kept. Ended ones are kept while they count toward the spending limit
(`[routing] window_s`). So are the newest `RETAINED_SHIPMENTS`, which provide the latency statistics
of each lane (one direction of a bridge). Each row's body is a msgpack list.

A shipment's `crossing` is its asset, origin and destination, `task` is the policy's id for it, and
`verifier` is the party that secures its bridge. `quoted_out` should arrive, and no delivery can be
before the destination's `first_block`. `left_ms` is when its transaction was first seen mined.
`value` is its amount in µUSD, and `latency_measured` means that the bridge was timed live.
"""

import sqlite3
from typing import Any

import msgpack

from keeper.bridges.attestation_store import AttestationStore
from keeper.bridges.port import Crossing, Transfer
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.common.storage.store import Store
from keeper.common.units import ChainId

_VERSION = 1
_TABLES = (
    """CREATE TABLE shipment (
        number INTEGER PRIMARY KEY, id BLOB NOT NULL UNIQUE, open INTEGER NOT NULL,
        decided_ms INTEGER NOT NULL, body BLOB NOT NULL)""",
    "CREATE INDEX shipment_open ON shipment (open, decided_ms)",
)
_TIMES = """CREATE TABLE shipment_time (
    id BLOB PRIMARY KEY, bridge_from_ms INTEGER, bridge_until_ms INTEGER, arrived_ms INTEGER)"""
"""A table of its own, because older releases read only bodies of a fixed length."""
RETAINED_SHIPMENTS = 512
"""Ended shipments to keep, at 0.5 kB each: twice the sample for a lane's quantiles."""


class ShipmentStore:
    """The table of shipments.

    Invariants: a shipment is on disk before any of its transactions is sent; `all` is in decision
    order; the size is bounded by `RETAINED_SHIPMENTS`, the open shipments, and the maximum per
    spending window.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("shipments", _VERSION, *_TABLES, added=True)
        store.table("shipment_times", 1, _TIMES, added=True)
        self.attestations = AttestationStore(store)

    def all(self) -> list[Shipment]:
        """Return every shipment that is kept."""
        rows = self._store.read(
            "SELECT body, bridge_from_ms, bridge_until_ms, arrived_ms"
            " FROM shipment LEFT JOIN shipment_time USING (id) ORDER BY number"
        )
        return [_decode(body, *(time or 0 for time in times)) for body, *times in rows]

    def ended_ids(self) -> set[bytes]:
        """Return the IDs of the kept shipments that have a final outcome."""
        return {row[0] for row in self._store.read("SELECT id FROM shipment WHERE open = 0")}

    def put(self, *shipments: Shipment) -> None:
        """Write shipments, new or changed; they are on disk when this returns."""
        with self._store.durable() as rows:
            for shipment in shipments:
                rows.execute(
                    "INSERT INTO shipment (id, open, decided_ms, body) VALUES (?, ?, ?, ?)"
                    " ON CONFLICT (id) DO UPDATE SET open = excluded.open, body = excluded.body",
                    (shipment.id, shipment.open, shipment.decided_ms, _encode(shipment)),
                )
                times = shipment.bridge_from_ms, shipment.bridge_until_ms, shipment.arrived_ms
                rows.execute(
                    "REPLACE INTO shipment_time VALUES (?, ?, ?, ?)", (shipment.id, *times)
                )

    def prune(self, since_ms: int) -> int:
        """Delete ended shipments decided before a time, except the newest `RETAINED_SHIPMENTS`."""
        with self._store.cached() as rows:  # a power loss may roll this back
            cursor: sqlite3.Cursor = rows.execute(
                "DELETE FROM shipment WHERE open = 0 AND decided_ms < ? AND number NOT IN"
                " (SELECT number FROM shipment WHERE open = 0 ORDER BY number DESC LIMIT ?)",
                (since_ms, RETAINED_SHIPMENTS),
            )
            rows.execute("DELETE FROM shipment_time WHERE id NOT IN (SELECT id FROM shipment)")
            return cursor.rowcount


def _encode(shipment: Shipment) -> bytes:
    sent = shipment.transfer
    packed: bytes = msgpack.packb(
        [
            *(shipment.id, shipment.task, shipment.crossing.origin, shipment.crossing.destination),
            *(shipment.crossing.asset, shipment.bridge, shipment.verifier),
            *(str(number) for number in (shipment.amount, shipment.quoted_out, shipment.value)),
            *(
                shipment.decided_ms,
                shipment.p95_ms,
                shipment.first_block,
                shipment.why,
                shipment.state.value,
            ),
            *(shipment.left_ms, shipment.ended_ms, shipment.latency_measured, shipment.warned),
            None if sent is None else [sent.id, sent.recipient, str(sent.amount), sent.payload],
        ]
    )
    return packed


def _decode(body: bytes, bridge_from_ms: int, bridge_until_ms: int, arrived_ms: int) -> Shipment:
    row: list[Any] = msgpack.unpackb(body)
    shipment_id, task, origin, destination, asset, bridge, verifier, *rest = row
    (
        amount,
        quoted_out,
        value,
        decided_ms,
        p95_ms,
        first_block,
        reason,
        state,
        left_ms,
        ended_ms,
        latency_measured,
        warned,
        sent,
    ) = rest
    crossing, transfer = Crossing(ChainId(origin), ChainId(destination), asset), None
    if sent is not None:
        transfer_id, recipient, amount_out, payload = sent
        transfer = Transfer(transfer_id, crossing, recipient, int(amount_out), payload)
    return Shipment(
        id=shipment_id,
        task=task,
        crossing=crossing,
        bridge=bridge,
        verifier=verifier,
        amount=int(amount),
        quoted_out=int(quoted_out),
        value=int(value),
        decided_ms=decided_ms,
        p95_ms=p95_ms,
        first_block=first_block,
        why=reason,
        state=ShipmentState(state),
        left_ms=left_ms,
        transfer=transfer,
        ended_ms=ended_ms,
        latency_measured=latency_measured,
        warned=warned,
        bridge_from_ms=bridge_from_ms,
        bridge_until_ms=bridge_until_ms,
        arrived_ms=arrived_ms,
    )
