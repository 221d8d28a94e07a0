"""Debounce alerts into raised and resolved events, and derive the overall status.

    absent ── present for raise_after_s ────▶ raised ── absent for resolve_after_s ─▶ resolved
                                                └── returns: resolve_after_s doubles ─┘

A flapping alert is announced once. The status worsens immediately and improves only after
`RESOLVE_AFTER_S` without the alert, so it does not flicker. The module has no I/O or clock.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from keeper.common.formatting import count, sentence
from keeper.node.monitoring.alerts import BY_URGENCY, Alert, Remedy, Urgency

RESOLVE_AFTER_S = 15.0
SERIOUS_URGENCIES = (Urgency.ACT, Urgency.SOON)
"""Critical alerts and warnings stay visible for `RESOLVE_AFTER_S`. Others clear immediately."""
MAX_REMEDIES = 3
"""The maximum number of remedies shown; more would not fit on a phone."""


@dataclass(frozen=True, slots=True)
class AlertRaised:
    """An alert has lasted for its `raise_after_s` and should be announced."""

    alert: Alert


@dataclass(frozen=True, slots=True)
class AlertResolved:
    """An announced alert has ended."""

    alert: Alert


@dataclass(slots=True)
class _TrackedAlert:
    alert: Alert
    first_seen: float
    last_seen: float
    announced: bool = False
    absent: bool = False
    resolve_after_s: float = RESOLVE_AFTER_S


class AlertTracker:
    """Tracks the alerts of one keeper.

    Args:
        announced: the alerts that an earlier run announced and did not resolve.
        now: the start time of this run.
    """

    def __init__(self, announced: Iterable[Alert] = (), now: float = 0.0) -> None:
        self._tracked = {
            alert.key: _TrackedAlert(alert, now, now, announced=True) for alert in announced
        }

    def step(self, now: float, alerts: Iterable[Alert]) -> tuple[AlertRaised | AlertResolved, ...]:
        """Take the current alerts, and return those that were raised or resolved."""
        seen = {alert.key: alert for alert in alerts}
        changes: list[AlertRaised | AlertResolved] = []
        for key, alert in seen.items():
            tracked = self._tracked.get(key)
            if tracked is None:
                tracked = self._tracked[key] = _TrackedAlert(alert, now, now)
            elif tracked.absent:
                tracked.resolve_after_s = min(
                    tracked.resolve_after_s * 2, alert.definition.max_resolve_delay_s
                )
                if not tracked.announced:
                    tracked.first_seen = now
            tracked.alert, tracked.last_seen, tracked.absent = alert, now, False
            if not tracked.announced and now - tracked.first_seen >= alert.definition.raise_after_s:
                tracked.announced = True
                changes.append(AlertRaised(alert))
        for key in self._tracked.keys() - seen.keys():
            tracked = self._tracked[key]
            tracked.absent = True
            if tracked.announced and now - tracked.last_seen >= tracked.resolve_after_s:
                tracked.announced = False
                changes.append(AlertResolved(tracked.alert))
            elif now - tracked.last_seen >= tracked.alert.definition.max_resolve_delay_s:
                del self._tracked[key]  # a later occurrence counts as a new alert
        return tuple(changes)

    def active(self, now: float) -> list[Alert]:
        """Return the active and just-ended alerts, most urgent first."""
        recent = [
            entry.alert
            for entry in self._tracked.values()
            if not entry.absent
            or (
                entry.alert.definition.urgency in SERIOUS_URGENCIES
                and now - entry.last_seen < RESOLVE_AFTER_S
            )
        ]
        return sorted(
            recent, key=lambda alert: (BY_URGENCY.index(alert.definition.urgency), alert.key)
        )


@dataclass(frozen=True, slots=True)
class AlertVerdict:
    """The overall status, its cause, and the recommended actions."""

    state: Urgency
    title: str
    why: str
    todo: tuple[Remedy, ...]


def overall_status(active: Sequence[Alert], default_text: str) -> AlertVerdict:
    """Return the overall status.

    Args:
        active: the alerts, most urgent first.
        default_text: the sentence to show if there are none.
    """
    serious = [alert for alert in active if alert.definition.urgency is not Urgency.INFO]
    if not serious:
        return AlertVerdict(
            Urgency.FINE,
            "Your keeper works.",
            default_text,
            (Remedy("There is nothing to do."),),
        )
    worst = serious[0]
    cause = sentence(worst.cause)
    if len(serious) > 1:
        cause += f" {count(len(serious) - 1, 'more alert is', 'more alerts are')} active."
    steps = dict.fromkeys(step for alert in serious for step in alert.remedies)
    remedies = tuple(steps)[:MAX_REMEDIES] or (
        Remedy("There is nothing to do: it resolves automatically."),
    )
    return AlertVerdict(worst.definition.urgency, worst.definition.title, cause, remedies)
