"""A storage outage is announced once, and the restarted node announces its end."""

from collections import namedtuple
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.common.condition import bad
from keeper.common.errors import StoreBlockedError
from keeper.common.storage.store import Store
from keeper.node.dashboard.event_log import EventLog
from keeper.node.monitoring import node_checks
from keeper.node.monitoring.conditions import alerts_of
from keeper.node.monitoring.notifier import Notifier
from keeper.node.monitoring.storage_outage import StorageOutage
from keeper.settings.sections import Notify
from tests.unit.node.supervisor_settings import Settings

LOCKED = StoreBlockedError("database is locked", remedy="stop the program that writes to it")


async def notifications(settings: Any, store: Store) -> list[str]:
    """Return the titles announced in half a minute in which nothing can be written."""
    announced = EventLog(store).announced_alerts()
    outage = StorageOutage(settings, "Keeper 0", LOCKED)
    for _ in range(15):
        outage.poll()
        await trio.sleep(2)
    outage.save_alerts(store)
    new = (alert for alert in EventLog(store).announced_alerts() if alert not in announced)
    return [alert.definition.title for alert in new]


async def test_an_outage_is_reported_once_and_not_again_after_a_restart(
    tmp_path: Path, autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings: Any = Settings(tmp_path, 0)
    with closing(Store(settings.store_file)) as store:
        assert await notifications(settings, store) == ["Database writes fail."]
        assert [alert.kind for alert in EventLog(store).announced_alerts()] == ["unwritten"]
        assert await notifications(settings, store) == []
        free = namedtuple("Free", "free")(0)
        monkeypatch.setattr(node_checks.shutil, "disk_usage", lambda _: free)
        assert await notifications(settings, store) == ["The disk is full."]


async def test_a_stopped_nodes_alert_is_sent_once_over_several_outages(tmp_path, monkeypatch):
    settings, sent = Settings(tmp_path, 0), []
    monkeypatch.setattr(Notifier, "notify", lambda _, name, change: sent.append(change.alert))
    alerts = list(alerts_of([bad("duty", "1", "funds are short")]))
    with closing(Store(settings.store_file)) as store:
        for _ in range(2):
            outage = StorageOutage(settings, "Keeper 0", LOCKED)
            outage.announce(alerts)
            outage.save_alerts(store)
    assert [alert.kind for alert in sent] == ["duty"]


async def test_an_undelivered_alert_is_left_for_the_restarted_node_to_announce(tmp_path):
    settings = Settings(tmp_path, 0)
    settings.notify = Notify(urls=("json://127.0.0.1:1",))  # the notifier never runs
    with closing(Store(settings.store_file)) as store:
        outage = StorageOutage(settings, "Keeper 0", LOCKED)
        outage.announce(list(alerts_of([bad("duty", "1", "funds are short")])))
        outage.save_alerts(store)
        assert not EventLog(store).announced_alerts()
