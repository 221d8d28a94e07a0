"""The event log prunes old entries, and does not announce old events again."""

from types import SimpleNamespace
from typing import Any

import pytest

from keeper.common.storage.store import Store
from keeper.guard.dashboard.sections import GuardDashboard
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.node.dashboard.event_log import (
    MAX_EVENTS,
    DashboardEvent,
    EventLog,
)
from keeper.node.monitoring.alerts import Urgency


def guard_with(*rescues: Rescue) -> Any:
    journal = SimpleNamespace(rescues=dict(enumerate(rescues)))
    return SimpleNamespace(
        statuses=list, progress={}, liquidations=[], journal=journal, use_history=lambda _: None
    )


def test_added_collateral_is_not_announced_as_repaid() -> None:
    event_log = EventLog(Store(":memory:"))
    rescue = Rescue(b"1", b"key", RescueMethod.REPAY, 10**6, 10**6, "", 100, 2)
    rescue = rescue.changed(adds_collateral=True).ended(RescueState.DONE, 100, "")
    GuardDashboard(guard_with(rescue), event_log).poll(0.0)
    assert "added as collateral" in str(event_log.newest(1))


@pytest.mark.slow
def test_old_rescues_are_not_announced_at_startup() -> None:
    event_log = EventLog(Store(":memory:"))
    old, new = (
        Rescue(at.to_bytes(32), b"ward", RescueMethod.REPAY, 10**6, 10**6, "", at, 2).ended(
            RescueState.DONE, at, ""
        )
        for at in (100, 300)
    )

    def life() -> None:
        owner = GuardDashboard(guard_with(old, new), event_log)
        owner.poll(0.0)
        owner.poll(0.0)

    life()
    first = event_log.newest(9)
    assert len(first) == 2
    for number in range(MAX_EVENTS):
        event_log.add(DashboardEvent(str(number), Urgency.INFO, "an award"), 200_000)
    life()
    times = [row["at"] for row in event_log.newest(3)]
    assert times == [300_000, 200_000, 200_000], "old rescues are not announced again"
