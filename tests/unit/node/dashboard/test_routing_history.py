"""A routing policy's transfers appear in the history, and their fees count once."""

from contextlib import closing
from dataclasses import replace

from keeper.bridges.port import Crossing
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import Shipment, ShipmentState
from keeper.common.storage.store import Store
from keeper.common.units import symbol
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.routing_history import RoutingHistory

USD = 10**6
SENT = Shipment(
    b"a" * 32, b"task", Crossing(1, 8453, symbol("USDC")), bytes(20), b"", amount=10_000 * USD,
    quoted_out=9_998 * USD, value=10_000 * USD, decided_ms=1, p95_ms=1, first_block=1,
)  # fmt: skip


def test_only_an_arrived_transfer_costs_its_fee_and_a_restart_does_not_repeat_it(tmp_path):
    with closing(Store(tmp_path / "keeper.db")) as store:
        shipments, events = ShipmentStore(store), EventLog(store)
        history = RoutingHistory(shipments, events)
        shipments.put(SENT, replace(SENT, id=b"b" * 32, state=ShipmentState.DROPPED, ended_ms=2))
        history.poll()
        assert events.income.totals() == []
        shipments.put(replace(SENT, state=ShipmentState.ARRIVED, ended_ms=3))
        history.poll()
        RoutingHistory(shipments, events).poll()
        assert events.income.recent_net("routing") == events.income.net() == -2 * USD
        moved, dropped = (event["text"] for event in events.newest(9))
    assert moved.startswith("Moved $10,000")
    assert dropped.endswith("of USDC from Ethereum to Base was dropped")
