"""Read a component's conditions as a node does."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from keeper.common.condition import Condition, Reporter
from keeper.node.api.status import Health
from keeper.node.monitoring.conditions import Alert, alerts_of, readiness


@dataclass
class Reports:
    """A component that reports the conditions which a test gives it."""

    current: list[Condition] = field(default_factory=list)

    def conditions(self) -> Iterable[Condition]:
        return self.current


def alerts(reporter: Reporter) -> list[Alert]:
    """Return the alerts that a component causes."""
    return alerts_of(reporter.conditions())


def health(reporter: Reporter) -> Health:
    """Return the readiness of a node that has only this component."""
    return readiness(reporter.conditions())
