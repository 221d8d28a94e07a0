"""Notify the operator while the database cannot be written and the node is stopped.

A full disk or another writer raises one alert. Once the database is writable, the alert is stored,
so that the restarted node announces its resolution.
"""

from collections.abc import Sequence
from contextlib import closing

from keeper.common.condition import Condition, Remedy, State, bad
from keeper.common.errors import StoreBlockedError, StoreError
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.node.dashboard.event_log import EventLog
from keeper.node.monitoring.alert_tracker import AlertRaised, AlertTracker
from keeper.node.monitoring.conditions import Alert
from keeper.node.monitoring.node_checks import Disk
from keeper.node.monitoring.notifier import Notifier
from keeper.settings.config import Config


class StorageOutage:
    """Sends the alerts of a keeper that is waiting for its database.

    Args:
        config: the keeper's settings.
        name: the keeper's name in messages.
        error: why the database cannot be written.
    """

    def __init__(self, config: Config, name: str, error: StoreBlockedError) -> None:
        self._disk, self._file, self._name = Disk(config.home), config.store_file, name
        self._notifier = Notifier(config.notify, Metrics())
        steps = (Remedy(f"{error.remedy[:1].upper()}{error.remedy[1:]}."),) if error.remedy else ()
        self._stopped = bad("database", "", str(error))
        self._unwritten = bad("unwritten", "", error.what, *steps)
        self._earlier = self._announced_alerts()
        self._tracker = AlertTracker(self._earlier, CLOCK.now())
        self._new: list[Alert] = []
        self._of_node: list[Alert] = []

    def _announced_alerts(self) -> Sequence[Alert]:
        """Return the alerts that the node has already announced. Reading needs no disk space."""
        try:
            with closing(Store(self._file, read_only=True)) as store:
                return EventLog(store).announced_alerts()
        except StoreError:
            return ()

    async def run(self) -> None:
        """Send messages until cancelled."""
        await self._notifier.run()

    def conditions(self) -> list[Condition]:
        """Report the stop, and its cause: a full disk, or else the failed write."""
        full = [c for c in self._disk.conditions() if (c.kind, c.state) == ("disk", State.BAD)]
        return [self._stopped, *(full or [self._unwritten])]

    def announce(self, alerts: Sequence[Alert]) -> None:
        """Send the stopped node's alerts that have no message yet. A restart would delay them."""
        known = {alert.key for alert in self._earlier}
        for alert in alerts:
            if alert.key not in known:
                self._of_node.append(alert)
                self._notifier.notify(self._name, AlertRaised(alert))
        self._tracker = AlertTracker([*self._earlier, *self._of_node], CLOCK.now())

    def poll(self) -> None:
        """Announce the alert once it has lasted long enough not to be a brief fault."""
        for change in self._tracker.step(CLOCK.now(), self.conditions()):
            if isinstance(change, AlertRaised):
                self._new.append(change.alert)
                self._notifier.notify(self._name, change)

    def save_alerts(self, store: Store) -> None:
        """Store the announced alerts, so that their resolution is announced too.

        If a message is still queued, the next node must announce the stopped node's alerts again.
        """
        delivered = () if self._notifier.queued else self._of_node
        EventLog(store).save_announced([*self._new, *delivered])
