"""Which troubles stand, which began, which are over; and the verdict that follows.

    absent ── seen for its settle time ──▶ told ── away for its calm time ──▶ over
                                            └── comes back ── calm time doubles ──┘

What comes and goes is told once, not every time. The verdict worsens at once and improves after
`CALM_S` of good news, so it does not flicker. Pure: time is an argument.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from keeper.node.dashboard.formatting import count, sentence
from keeper.node.monitoring.alerts import WORST, Alert, Remedy, Urgency

CALM_S = 15.0
GRAVE = (Urgency.ACT, Urgency.SOON)
"""What is held for a while: that a keeper starts is over when it is over."""
MOST_STEPS = 3
"""Of what to do: more would push everything else off a phone."""


@dataclass(frozen=True, slots=True)
class AlertRaised:
    """A trouble has settled: somebody should know."""

    trouble: Alert


@dataclass(frozen=True, slots=True)
class AlertResolved:
    """It has passed."""

    trouble: Alert


@dataclass(slots=True)
class _Held:
    trouble: Alert
    first: float
    last: float
    told: bool = False
    away: bool = False
    calm_s: float = CALM_S


class AlertTracker:
    """Follows the troubles of one keeper.

    Args:
        told: those that were told in an earlier life and not yet over.
        now: this life's beginning.
    """

    def __init__(self, told: Iterable[Alert] = (), now: float = 0.0) -> None:
        self._held = {trouble.key: _Held(trouble, now, now, told=True) for trouble in told}

    def step(
        self, now: float, troubles: Iterable[Alert]
    ) -> tuple[AlertRaised | AlertResolved, ...]:
        """Take what is wrong now; return what changed."""
        seen = {trouble.key: trouble for trouble in troubles}
        changes: list[AlertRaised | AlertResolved] = []
        for key, trouble in seen.items():
            held = self._held.get(key)
            if held is None:
                held = self._held[key] = _Held(trouble, now, now)
            elif held.away:
                held.calm_s = min(held.calm_s * 2, trouble.means.quiet_s)
                if not held.told:
                    held.first = now
            held.trouble, held.last, held.away = trouble, now, False
            if not held.told and now - held.first >= trouble.means.settle_s:
                held.told = True
                changes.append(AlertRaised(trouble))
        for key in self._held.keys() - seen.keys():
            held = self._held[key]
            held.away = True
            if held.told and now - held.last >= held.calm_s:
                held.told = False
                changes.append(AlertResolved(held.trouble))
            elif now - held.last >= held.trouble.means.quiet_s:
                del self._held[key]  # long enough ago: the next one is a new one
        return tuple(changes)

    def standing(self, now: float) -> list[Alert]:
        """Return what stands, or has only just passed, the worst first."""
        recent = [
            alarm.trouble
            for alarm in self._held.values()
            if not alarm.away or (alarm.trouble.means.state in GRAVE and now - alarm.last < CALM_S)
        ]
        return sorted(recent, key=lambda one: (WORST.index(one.means.state), one.key))


@dataclass(frozen=True, slots=True)
class AlertVerdict:
    """How things stand, why, and what to do."""

    state: Urgency
    title: str
    why: str
    todo: tuple[Remedy, ...]


def judge(standing: Sequence[Alert], fine: str, advice: Remedy | None = None) -> AlertVerdict:
    """Return the verdict.

    Args:
        standing: troubles, the worst first.
        fine: the sentence to say when there are none.
        advice: what one could do even then.
    """
    grave = [trouble for trouble in standing if trouble.means.state is not Urgency.INFO]
    if not grave:
        return AlertVerdict(
            Urgency.FINE, "Your keeper works.", fine, (advice or Remedy("There is nothing to do."),)
        )
    worst = grave[0]
    why = sentence(worst.why)
    if len(grave) > 1:
        why += f" {count(len(grave) - 1, 'more thing needs', 'more things need')} a look."
    steps = dict.fromkeys(step for trouble in grave for step in trouble.todo)
    todo = tuple(steps)[:MOST_STEPS] or (Remedy("There is nothing to do: it passes by itself."),)
    return AlertVerdict(worst.means.state, worst.means.title, why, todo)
