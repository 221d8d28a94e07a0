"""Debounce alerts into raised and resolved events, and derive the overall status.

    ok ── bad for raise_after_s ────▶ raised ── ok for resolve_after_s ─▶ resolved
                                        └── bad again: resolve_after_s doubles ─┘

An alert stays open while its condition is unknown. If no component reports the condition, as for a
removed account, the alert is withdrawn, and its message does not claim that the problem is solved.
A flapping alert is announced once, and again if it returns after a message that no alert applies.
An alert is also announced again when its remedies have changed, its dollars have doubled, or one of
its seen sizes has changed. Two kinds that alternate compare with the last message of either.
The status worsens immediately and improves only after `RESOLVE_AFTER_S` without the alert, so it
does not flicker. The module has no I/O or clock.
"""

import math
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from keeper.common.condition import Condition, Remedy, SeenSize, State
from keeper.common.formatting import count, sentence
from keeper.common.schedule import Backoff
from keeper.node.monitoring.alerts import BY_URGENCY, NEVER_S, Readiness, Urgency
from keeper.node.monitoring.conditions import Alert, alerts_of

RESOLVE_AFTER_S = 15.0
SERIOUS_URGENCIES = (Urgency.ACT, Urgency.SOON)
"""Critical alerts and warnings stay visible for `RESOLVE_AFTER_S`. Others clear immediately."""
NEW_ADVICE = Backoff(10, 3_600)
"""How long other remedies must apply before they are sent, by the messages about their alert."""
STEADY_S = 6 * 3_600
"""That backoff starts anew after the remedies have not changed for this long."""
SAME_AMOUNT = 0.2
"""An amount in a remedy moves with the prices, so it counts as the same within this fraction."""
DOUBLED_S = 10.0
"""Doubled dollars are announced after this time, in which the guard can match a pair's legs."""
_AMOUNT = re.compile(r"\b\d[\d,]*(?:\.\d+)?\b")
MAX_REMEDIES = 3
"""The maximum number of remedies shown; more would not fit on a phone."""
_LESSER_KINDS = ("blocked_stop", "delta", "uneven", "expiry", "orders", "key_backup")
"""These are no risk of a liquidation or of a halt."""


@dataclass(frozen=True, slots=True)
class AlertRaised:
    """An alert has lasted for its `raise_after_s` and should be announced."""

    alert: Alert


@dataclass(frozen=True, slots=True)
class AlertResolved:
    """An announced alert has ended. `remaining` are the alerts that still apply, worst first."""

    alert: Alert
    remaining: tuple[Alert, ...] = ()
    is_withdrawn: bool = False

    @property
    def text(self) -> str:
        """The headline of its message."""
        kind = self.alert.definition
        withdrawn = f"No longer checked: {kind.title.removesuffix('.')}"
        return withdrawn if self.is_withdrawn else kind.resolved


@dataclass(slots=True)
class _TrackedAlert:
    alert: Alert
    first_seen: float
    last_seen: float
    last_unknown: float = -math.inf
    announced: bool = False
    needs_message: bool = True
    absent: bool = False
    resolve_after_s: float = RESOLVE_AFTER_S
    advised: tuple[Remedy, ...] = ()
    outdated_since: float = math.inf
    last_outdated: float = -math.inf
    messages: int = 1
    lowest_uusd: int = 0
    """The alert's lowest dollars since its last message; 0 if the next ones are a new incident."""
    last_with_dollars: float = -math.inf
    doubled_since: float = math.inf
    announced_sizes: tuple[SeenSize, ...] = ()
    is_restored: bool = False
    """An earlier run announced it, and this run has not observed it yet."""

    def observe(self, alert: Alert, now: float) -> None:
        """Take the alert's present values."""
        if self.absent or self.is_restored:
            self.doubled_since = math.inf
            if not math.isclose(alert.uusd, self.alert.uusd, rel_tol=SAME_AMOUNT):
                self.lowest_uusd = 0  # an alert that only flaps returns with the same amount
        if alert.uusd:
            self.lowest_uusd = min(self.lowest_uusd, alert.uusd)
            self.last_with_dollars = now
        elif now - self.last_with_dollars >= alert.definition.max_resolve_delay_s:
            self.lowest_uusd = 0
        has_doubled = alert.uusd >= max(2 * self.lowest_uusd, 1)
        has_doubled |= _has_doubled_size(self.announced_sizes, alert.seen)
        self.doubled_since = min(self.doubled_since, now) if has_doubled else math.inf
        self.alert = alert
        self.last_seen = now
        self.absent = False
        self.is_restored = False

    def has_news(self, now: float) -> bool:
        """Return whether another message is due. Doubled dollars wait for no backoff."""
        return self.has_new_advice(now) or now - self.doubled_since >= DOUBLED_S

    def note_message(self) -> None:
        """Record that the present values were announced."""
        self.advised = self.alert.remedies
        self.lowest_uusd = self.alert.uusd
        self.announced_sizes = self.alert.seen
        self.outdated_since = math.inf
        self.doubled_since = math.inf

    def has_new_advice(self, now: float) -> bool:
        """Return whether the announced remedies or sizes have been outdated for long enough."""
        remedies = self.alert.remedies
        is_same = not remedies or _is_same_advice(self.advised, remedies)
        if is_same and _are_same_sizes(self.announced_sizes, self.alert.seen):
            self.outdated_since = math.inf
            return False
        if now - self.last_outdated > STEADY_S:
            self.messages = 1
        self.outdated_since, self.last_outdated = min(self.outdated_since, now), now
        old, new = (max(_amounts(steps), default=0) for steps in (self.advised, remedies))
        has_doubled = self.alert.uusd and new and new >= 2 * old
        pause_s = DOUBLED_S if has_doubled else NEW_ADVICE.pause_s(self.messages)
        return now - self.outdated_since >= pause_s


def _has_doubled_size(sent: Sequence[SeenSize], current: Sequence[SeenSize]) -> bool:
    """Return whether a seen size has doubled, or the sizes are not those that were sent."""
    return len(sent) != len(current) or any(
        abs(new.size) >= 2 * max(abs(old.size), new.tolerance)
        for old, new in zip(sent, current, strict=True)
    )


def _are_same_sizes(sent: Sequence[SeenSize], current: Sequence[SeenSize]) -> bool:
    return len(sent) == len(current) and all(
        abs(new.size - old.size) <= new.tolerance for old, new in zip(sent, current, strict=True)
    )


def _amounts(remedies: Sequence[Remedy]) -> list[float]:
    return [float(number.replace(",", "")) for number in _AMOUNT.findall(repr(remedies))]


def _is_same_advice(sent: Sequence[Remedy], current: Sequence[Remedy]) -> bool:
    old, new = repr(sent), repr(current)
    amounts = _amounts(sent), _amounts(current)
    return _AMOUNT.split(old) == _AMOUNT.split(new) and all(
        math.isclose(*pair, rel_tol=SAME_AMOUNT) for pair in zip(*amounts, strict=True)
    )


class AlertTracker:
    """Tracks the alerts of one keeper.

    Args:
        announced: the alerts that an earlier run announced and did not resolve.
        now: the start time of this run.
    """

    def __init__(self, announced: Iterable[Alert] = (), now: float = 0.0) -> None:
        self._tracked = {
            alert.key: _TrackedAlert(
                alert,
                now,
                now,
                announced=True,
                needs_message=False,
                advised=alert.remedies,
                lowest_uusd=alert.uusd,
                announced_sizes=alert.seen,
                is_restored=True,
            )
            for alert in announced
        }

    def step(
        self, now: float, conditions: Sequence[Condition]
    ) -> tuple[AlertRaised | AlertResolved, ...]:
        """Take the current conditions, and return the alerts that were raised or resolved."""
        seen = {alert.key: alert for alert in alerts_of(conditions)}
        changes: list[AlertRaised | AlertResolved] = []
        for key, alert in seen.items():
            tracked = self._tracked.get(key)
            if tracked is None:
                tracked = self._tracked[key] = _TrackedAlert(alert, self._start(alert, now), now)
            elif tracked.absent:
                tracked.resolve_after_s = min(
                    tracked.resolve_after_s * 2, alert.definition.max_resolve_delay_s
                )
                if tracked.needs_message:
                    tracked.first_seen = self._start(alert, now)
            tracked.observe(alert, now)
            if tracked.needs_message and now - tracked.first_seen >= alert.definition.raise_after_s:
                tracked.announced, tracked.needs_message, tracked.messages = True, False, 1
            elif not tracked.needs_message and tracked.has_news(now):
                tracked.messages += 1
            else:
                continue
            tracked.note_message()
            if other := self._alternate(alert):
                other.lowest_uusd = min(other.lowest_uusd, alert.uusd)
                other.announced_sizes = alert.seen
            changes.append(AlertRaised(alert))
        # A component that is starting or has failed may not report all its subjects.
        is_incomplete = any(alert.kind in ("starting", "component") for alert in seen.values())
        for key in sorted(self._tracked.keys() - seen.keys()):
            tracked = self._tracked[key]
            alert, tracked.absent, tracked.outdated_since = tracked.alert, True, math.inf
            is_cleared = alert.kind == "starting" or not tracked.announced
            states = {State.OK} if is_cleared else _states(alert, conditions)
            if states - {State.OK} or (is_incomplete and not states):
                tracked.last_unknown = now
            absent_s = now - max(tracked.last_seen, tracked.last_unknown)
            if tracked.announced and absent_s >= tracked.resolve_after_s:
                tracked.announced, tracked.needs_message = False, True
                remaining = _needing_attention(seen.values())
                changes.append(AlertResolved(alert, remaining, is_withdrawn=not states))
                if not remaining and alert.definition.urgency in SERIOUS_URGENCIES:
                    for other in self._tracked.values():
                        other.needs_message |= other.alert.definition.urgency in SERIOUS_URGENCIES
            elif absent_s >= alert.definition.max_resolve_delay_s:
                del self._tracked[key]  # a later occurrence counts as a new alert
        return tuple(changes)

    def _alternate(self, alert: Alert) -> _TrackedAlert | None:
        """Return the alert of the other kind that describes the same problem."""
        return self._tracked.get(replace(alert, kind=alert.definition.alternates_with).key)

    def _start(self, alert: Alert, now: float) -> float:
        """Return when a problem began. A change of its kind does not postpone its first message."""
        other = self._alternate(alert)
        return other.first_seen if other and other.needs_message and not other.absent else now

    def critical(self) -> list[Alert]:
        """Return the critical alerts of the last step, announced or not."""
        present = (entry.alert for entry in self._tracked.values() if not entry.absent)
        return [alert for alert in present if alert.definition.urgency is Urgency.ACT]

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
        return sorted(recent, key=_rank)


def _states(alert: Alert, conditions: Sequence[Condition]) -> set[State]:
    """Return the states that the components report for an alert's kind and subject.

    An alert gains or loses its venue when its address gains or loses another account.
    """
    of_kind = [one for one in conditions if one.kind == alert.kind]
    return {
        one.state
        for one in of_kind
        if one.subject == alert.about
        and (one.venue == alert.venue or "" in (one.venue, alert.venue))
    } or {one.state for one in of_kind if not one.subject and one.state is not State.BAD}


def _rank(alert: Alert) -> tuple[int, bool, bool, str]:
    """Order alerts by urgency. Among equals, mere notes and then the `_LESSER_KINDS` follow."""
    kind = alert.definition
    is_note = kind.readiness is Readiness.NOTE and alert.kind != "liquidated"
    return BY_URGENCY.index(kind.urgency), alert.kind in _LESSER_KINDS, is_note, alert.key


def _needing_attention(alerts: Iterable[Alert]) -> tuple[Alert, ...]:
    serious = (alert for alert in alerts if alert.definition.urgency is not Urgency.INFO)
    return tuple(sorted(_without_symptoms(list(serious)), key=_rank))


def _without_symptoms(alerts: list[Alert]) -> list[Alert]:
    """Omit the alerts that only say that the keeper is not ready, if another gives a cause."""
    causes = [
        alert
        for alert in alerts
        if (alert.definition.urgency, alert.definition.raise_after_s) != (Urgency.UNKNOWN, NEVER_S)
    ]
    return causes or alerts


@dataclass(frozen=True, slots=True)
class AlertVerdict:
    """The overall status, its cause, the recommended actions, and all alerts that need them."""

    state: Urgency
    title: str
    why: str
    todo: tuple[Remedy, ...]
    alerts: tuple[Alert, ...] = ()


def overall_status(
    active: Sequence[Alert], default_text: str, setup: Sequence[Remedy] = ()
) -> AlertVerdict:
    """Return the overall status.

    Args:
        active: the alerts, most urgent first.
        default_text: the sentence to show if there are none.
        setup: the steps to show if there are none, such as setting up notifications.
    """
    serious = _without_symptoms(
        [alert for alert in active if alert.definition.urgency is not Urgency.INFO]
    )
    if not serious:
        return AlertVerdict(
            Urgency.FINE,
            "Your keeper works.",
            default_text,
            tuple(setup) or (Remedy("There is nothing to do."),),
        )
    worst = serious[0]
    cause = sentence(worst.cause)
    if len(serious) > 1:
        cause += f" {count(len(serious) - 1, 'more alert is', 'more alerts are')} active."
    steps = dict.fromkeys((*worst.steps, *(step for alert in serious for step in alert.remedies)))
    remedies = tuple(steps)[:MAX_REMEDIES]
    kind = worst.definition
    return AlertVerdict(kind.urgency, kind.title, cause, remedies, tuple(serious))
