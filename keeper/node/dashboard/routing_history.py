"""Enter the routing policy's ended transfers into the history, and their fees into the earnings."""

from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import chain_name
from keeper.common.units import ceil_div, symbol_text
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.monitoring.alerts import Urgency
from policies.api import Kind
from policies.records.income import IncomeEntry, IncomeKind


class RoutingHistory:
    """Reports each ended shipment once, also across restarts."""

    def __init__(self, shipments: ShipmentStore, events: EventLog) -> None:
        self._shipments, self._events = shipments, events
        self._seen: set[bytes] = set()

    def poll(self) -> None:
        """Report the shipments that have ended since the last call."""
        ended = self._shipments.ended_ids()
        if new := ended - self._seen:
            since_ms = self._events.since_ms()  # the log has forgotten which older ones it had
            for shipment in self._shipments.all():
                if shipment.id in new and shipment.ended_ms >= since_ms:
                    self._report(shipment)
        self._seen = ended

    def _report(self, shipment: Shipment) -> None:
        lane, arrived = shipment.crossing, shipment.state is ShipmentState.ARRIVED
        funds = (
            f"{truncated_dollars(shipment.value)} of {symbol_text(lane.asset)}"
            f" from {chain_name(lane.origin)} to {chain_name(lane.destination)}"
        )
        fee = ceil_div(shipment.value * (shipment.amount - shipment.expected_out), shipment.amount)
        event = DashboardEvent(
            f"shipment {shipment.id.hex()}",
            Urgency.FINE if arrived else Urgency.INFO,
            f"Moved {funds}" if arrived else f"The transfer of {funds} was {shipment.state.value}",
            shipment.why,
            -fee if arrived else None,
        )
        if self._events.add(event, shipment.ended_ms) and arrived and fee:
            kind = IncomeKind.ROUTING_BRIDGE_FEES
            self._events.income.book(
                IncomeEntry(kind, shipment.id, -fee, Kind.ROUTING, lane.origin)
            )
