"""The alerts in the metric `keeper_trouble`."""

from keeper.common.condition import Condition, State
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.overview import Overview
from keeper.node.monitoring.conditions import Alert
from tests.support.manual_clock import ManualClock


def test_an_address_stays_in_the_metric_until_all_its_accounts_are_safe():
    alerts = [Condition("floor", "0x22", State.BAD, "it is so", (), at) for at in ("gmx", "okx")]
    metrics, log = Metrics(), EventLog(Store(":memory:"))
    overview = Overview(
        str, b"", log, lambda: alerts, (), (), str, metrics=metrics, clock=ManualClock()
    )
    labels, values = {"kind": "floor", "about": "0x22"}, []
    for start in (0, 90, 180):
        for now in range(start, start + 90, 3):
            overview.poll(now)
        values.append(metrics.registry.get_sample_value("keeper_trouble", labels))
        alerts = alerts[1:]
    assert values == [1, 1, None]


def test_an_announced_alert_keeps_its_venue_across_a_restart():
    log = EventLog(Store(":memory:"))
    alerts = [Alert("floor", "0x22", "it is so", venue=venue) for venue in ("", "okx")]
    log.save_announced(alerts)
    assert log.announced_alerts() == alerts
