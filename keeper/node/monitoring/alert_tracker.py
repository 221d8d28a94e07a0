"""Debounce alerts into raised and resolved events, and derive the overall status.

    absent ── present for its settle time ──▶ raised ── absent for its calm time ──▶ resolved
                                                └── returns: the calm time doubles ──┘

A flapping alert is announced once. The status worsens immediately and improves only after `CALM_S`
without the alert, so it does not flicker. Pure: time is an argument.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from keeper.node.dashboard.formatting import count, sentence
from keeper.node.monitoring.alerts import WORST, Alert, Remedy, Urgency

CALM_S = 15.0
GRAVE = (Urgency.ACT, Urgency.SOON)
"""Urgencies that stay visible for `CALM_S`. Others, such as startup, clear immediately."""
MAX_REMEDIES = 3
"""The maximum number of remedies shown; more would not fit on a phone."""


@dataclass(frozen=True, slots=True)
class AlertRaised:
    """An alert has lasted for its settle time and should be announced."""

    alert: Alert


@dataclass(frozen=True, slots=True)
class AlertResolved:
    """An announced alert has ended."""

    alert: Alert


@dataclass(slots=True)
class _TrackedAlert:
    alert: Alert
    first: float
    last: float
    announced: bool = False
    away: bool = False
    calm_s: float = CALM_S


class AlertTracker:
    """Tracks the alerts of one keeper.

    Args:
        announced: the alerts that an earlier run announced and did not resolve.
        now: the start time of this run.
    """

    def __init__(self, announced: Iterable[Alert] = (), now: float = 0.0) -> None:
        self._held = {
            alert.key: _TrackedAlert(alert, now, now, announced=True) for alert in announced
        }

    def step(self, now: float, alerts: Iterable[Alert]) -> tuple[AlertRaised | AlertResolved, ...]:
        """Take the current alerts, and return those that were raised or resolved."""
        seen = {alert.key: alert for alert in alerts}
        changes: list[AlertRaised | AlertResolved] = []
        for key, alert in seen.items():
            held = self._held.get(key)
            if held is None:
                held = self._held[key] = _TrackedAlert(alert, now, now)
            elif held.away:
                held.calm_s = min(held.calm_s * 2, alert.means.quiet_s)
                if not held.announced:
                    held.first = now
            held.alert, held.last, held.away = alert, now, False
            if not held.announced and now - held.first >= alert.means.settle_s:
                held.announced = True
                changes.append(AlertRaised(alert))
        for key in self._held.keys() - seen.keys():
            held = self._held[key]
            held.away = True
            if held.announced and now - held.last >= held.calm_s:
                held.announced = False
                changes.append(AlertResolved(held.alert))
            elif now - held.last >= held.alert.means.quiet_s:
                del self._held[key]  # a later occurrence counts as a new alert
        return tuple(changes)

    def standing(self, now: float) -> list[Alert]:
        """Return the active and just-ended alerts, most urgent first."""
        recent = [
            alarm.alert
            for alarm in self._held.values()
            if not alarm.away or (alarm.alert.means.state in GRAVE and now - alarm.last < CALM_S)
        ]
        return sorted(recent, key=lambda one: (WORST.index(one.means.state), one.key))


@dataclass(frozen=True, slots=True)
class AlertVerdict:
    """The overall status, its cause, and the recommended actions."""

    state: Urgency
    title: str
    why: str
    todo: tuple[Remedy, ...]


def judge(standing: Sequence[Alert], fine: str, advice: Remedy | None = None) -> AlertVerdict:
    """Return the overall status.

    Args:
        standing: the alerts, most urgent first.
        fine: the sentence to show if there are none.
        advice: a recommendation to show in that case.
    """
    grave = [alert for alert in standing if alert.means.state is not Urgency.INFO]
    if not grave:
        return AlertVerdict(
            Urgency.FINE, "Your keeper works.", fine, (advice or Remedy("There is nothing to do."),)
        )
    worst = grave[0]
    why = sentence(worst.why)
    if len(grave) > 1:
        why += f" {count(len(grave) - 1, 'more thing needs', 'more things need')} a look."
    steps = dict.fromkeys(step for alert in grave for step in alert.todo)
    todo = tuple(steps)[:MAX_REMEDIES] or (
        Remedy("There is nothing to do: it resolves automatically."),
    )
    return AlertVerdict(worst.means.state, worst.means.title, why, todo)
