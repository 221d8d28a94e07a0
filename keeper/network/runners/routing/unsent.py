"""List the transfers that do not leave their origin, each with its cause."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from keeper.bridges.port import Crossing
from keeper.bridges.shipments import (
    NO_OBSERVATION,
    Shipment,
    ShipmentObservation,
    backoff_until,
    dropped_in_a_row,
    has_left,
)
from keeper.common.condition import Remedy
from keeper.common.failed_attempts import MIN_FAILURES, REPEAT_S
from keeper.common.pending_work import READ_S, SEND_S, PendingWork
from keeper.transactions.request import Obstacle

NAME = "start of a bridge transfer"
START_S = 2 * SEND_S
"""A transfer needs an approval and one more transaction."""
_REMEDY = Remedy(
    "The next transfer from that chain waits until this one is mined, or until its failure is"
    " final. See the keeper's transfers:",
    "keeper bridge transfers",
)


def waiting_transfers(
    shipments: Iterable[Shipment],
    observations: Mapping[bytes, ShipmentObservation],
    obstacles: Mapping[bytes, Obstacle],
) -> Iterator[PendingWork]:
    """Yield the shipments that keep their origin busy. `obstacles` are the executor's.

    A cancelled transaction has no obstacle any more, so the cause of its cancellation stays.
    """
    for shipment in shipments:
        seen = observations.get(shipment.id, NO_OBSERVATION)
        if not shipment.open or has_left(shipment, seen):
            continue
        keys = shipment.key(0, last=False), shipment.main_key
        cause = next((obstacles[key].detail for key in keys if key in obstacles), "")
        if seen.receipt is not None and not seen.receipt.succeeded:
            cause = "its transaction has reverted"
        origin = shipment.crossing.origin
        yield PendingWork(NAME, origin, shipment.id, START_S, cause, shipment.id, _REMEDY)


def dropped_transfers(
    shipments: Sequence[Shipment],
    crossings: Iterable[Crossing],
    failures: Mapping[Crossing, str],
    now_s: float,
) -> Iterator[PendingWork]:
    """Yield the crossings whose shipments keep being dropped, until the policy leaves them.

    The stored shipments decide that, because their backoff outlasts a restart.
    """
    for crossing in crossings:
        if (
            dropped_in_a_row(shipments, crossing) >= MIN_FAILURES
            and now_s < backoff_until(shipments, crossing) / 1000 + REPEAT_S
        ):
            yield PendingWork(NAME, crossing.origin, crossing, READ_S, failures.get(crossing, ""))
