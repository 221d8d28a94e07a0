"""Collect the components' conditions, and derive the readiness and the alerts from them.

    components ─▶ Monitor.conditions ─┬▶ readiness ─▶ /readyz, /status, heartbeat
                                      └▶ alerts_of ─▶ AlertTracker ─▶ dashboard, messages, metrics

Both branches read `ALERT_KINDS`, so a keeper that is not ready never shows that all is well.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

import structlog

from keeper.common.condition import Condition, Remedy, Reporter, SeenSize, State, bad
from keeper.common.errors import LocalError
from keeper.common.reasons import in_words
from keeper.common.schedule import Schedule
from keeper.common.timing.clock import CLOCK, Clock
from keeper.node.api.status import Health
from keeper.node.monitoring.alerts import AlertKind, Readiness
from keeper.node.monitoring.kinds import ALERT_KINDS

log = structlog.get_logger(__name__)

MAX_CAUSE_LENGTH = 400
"""A longer cause would not fit on a phone. /readyz has the whole text."""
REPORT_BUG = Remedy("Report this as a bug, with the log's component_failed entry.")
_INVESTIGATE = Remedy("Look for the cause:", "keeper doctor")
_WAIT = {
    "starting": Remedy("Wait for it. If this lasts, look for the cause:", "keeper doctor"),
    "rescuing": Remedy("The guard is acting, and raises an alert if the rescue is late."),
}


@dataclass(frozen=True, slots=True)
class Alert:
    """A bad condition as it is shown, announced and stored. `about` is the condition's subject."""

    kind: str
    about: str
    cause: str
    remedies: tuple[Remedy, ...] = ()
    venue: str = ""
    venue_name: str = field(default="", compare=False)
    uusd: int = 0
    seen: tuple[SeenSize, ...] = ()

    @property
    def subject(self) -> str:
        """`about`, with the venue if there is one."""
        return f"{self.about} at {self.venue}" if self.venue else self.about

    @property
    def key(self) -> str:
        """The identity of the alert, which stays the same while its values change."""
        return f"{self.kind} {self.subject}".strip()

    @property
    def labels(self) -> tuple[str, str]:
        """Its labels in `keeper_trouble`. They omit the venue, because rules match the address."""
        return self.kind, self.about

    @property
    def steps(self) -> tuple[Remedy, ...]:
        """Its remedies, or the default for an alert that has none."""
        return self.remedies or (_WAIT.get(self.kind, _INVESTIGATE),)

    @property
    def definition(self) -> AlertKind:
        """Its entry in `ALERT_KINDS`."""
        return ALERT_KINDS[self.kind]


def readiness(conditions: Iterable[Condition]) -> Health:
    """Return the readiness: each problem and each missing first result is a reason or a note."""
    reasons: dict[tuple[str, str], None] = {}
    notes: dict[tuple[str, str], None] = {}
    for condition in _problems(conditions):
        kind = ALERT_KINDS[condition.kind]
        code = kind.code if condition.state is State.BAD else kind.starting_code or kind.code
        entry = code.format(subject=condition.subject), in_words(condition.cause)
        (reasons if _blocks(condition) else notes)[entry] = None
    return Health(tuple(reasons), tuple(note for note in notes if note not in reasons))


def alerts_of(conditions: Iterable[Condition]) -> list[Alert]:
    """Return an alert for each bad condition, and `starting` if a needed result is missing.

    If several components report the same kind and subject, the first one's cause is shown.
    """
    alerts: dict[str, Alert] = {}
    for condition in _problems(conditions):
        cause = _shortened(in_words(condition.cause))
        if condition.state is State.BAD and ALERT_KINDS[condition.kind].title:
            alert = Alert(
                kind=condition.kind,
                about=condition.subject,
                cause=cause,
                remedies=condition.remedies,
                venue=condition.venue,
                venue_name=condition.venue_name,
                uusd=condition.uusd,
                seen=condition.seen,
            )
        elif _blocks(condition):
            alert = Alert("starting", "", cause)
        else:
            continue
        alerts.setdefault(alert.key, alert)
    return list(alerts.values())


def _shortened(cause: str) -> str:
    """Cut a long cause between words, because a part of a number would be another number."""
    if len(cause) <= MAX_CAUSE_LENGTH:
        return cause
    start = cause[: MAX_CAUSE_LENGTH - 4]
    return f"{start.rpartition(' ')[0] or start} […]"


def _blocks(condition: Condition) -> bool:
    effect = ALERT_KINDS[condition.kind].readiness
    return effect is Readiness.FAILS or (effect is Readiness.MAY_FAIL and not condition.tolerated)


def _problems(conditions: Iterable[Condition]) -> Iterator[Condition]:
    return (one for one in conditions if one.cause or one.state is State.BAD)


class Monitor:
    """Asks the components of one node for their conditions.

    Attributes:
        reporters: the components. Their order is that of the reasons in /readyz.
    """

    def __init__(self, reporters: Iterable[Reporter] = (), clock: Clock = CLOCK) -> None:
        self.reporters, self._rounds = list(reporters), Schedule(clock=clock)
        self._latest: Sequence[Condition] = ()

    def conditions(self, max_age_s: float = 0) -> Sequence[Condition]:
        """Return all conditions. The previous result serves if it is younger than `max_age_s`."""
        if self._rounds.start_if_due(max_age_s):
            self._latest = [one for reporter in self.reporters for one in self._ask(reporter)]
        return self._latest

    def health(self, max_age_s: float = 0) -> Health:
        """Return the readiness; see `conditions`."""
        return readiness(self.conditions(max_age_s))

    def _ask(self, reporter: Reporter) -> list[Condition]:
        """Return one component's conditions. A bug in it does not hide those of the others."""
        found: list[Condition] = []
        try:
            for condition in reporter.conditions():
                if condition.kind not in ALERT_KINDS:
                    raise LookupError(f"ALERT_KINDS has no row for {condition.kind!r}")
                found.append(condition)
        except LocalError:
            raise
        except Exception as error:
            name = f"check of {type(reporter).__name__}"
            failed = bad("component", name, f"the {name} failed: {error!r}", REPORT_BUG)
            if failed not in self._latest:
                log.exception("component_failed", component=name)
            found.append(failed)
        return found
