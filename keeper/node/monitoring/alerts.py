"""The columns of the table of conditions, which is in `kinds.py`."""

import math
from dataclasses import dataclass
from enum import StrEnum

NEVER_S = math.inf
"""The `raise_after_s` of a kind that is shown, and never announced or exported as a metric."""


class Urgency(StrEnum):
    """The severity of an alert or status. `BY_URGENCY` lists them from most to least urgent.

    `ACT` needs the operator now, and `SOON` is a warning.
    """

    FINE = "fine"
    INFO = "info"
    UNKNOWN = "unknown"
    SOON = "soon"
    ACT = "act"


BY_URGENCY = (Urgency.ACT, Urgency.SOON, Urgency.UNKNOWN, Urgency.INFO, Urgency.FINE)


class Readiness(StrEnum):
    """The effect of a bad condition on /readyz and the heartbeat.

    With `MAY_FAIL`, the condition is only a note if its component marks it as tolerated.
    """

    FAILS = "fails"
    MAY_FAIL = "may fail"
    NOTE = "note"


@dataclass(frozen=True, slots=True)
class AlertKind:
    """One kind of condition.

    Args:
        urgency: its urgency. INFO alerts appear only in the history.
        readiness: its effect on /readyz.
        code: its code in /readyz, in which `{subject}` stands for the condition's subject.
        title: the headline while it is the most urgent alert, in at most 26 characters to fit on a
            phone. A kind without a title has no alert.
        resolved: the message when it is resolved.
        meaning: its explanation in the manual.
        advice: its remedy in the manual and in the Prometheus rule.
        max_resolve_delay_s: the longest time that a flapping alert must be absent before it is
            resolved.
        raise_after_s: how long it must last before it is announced, to ignore brief faults. It is
            shorter for conditions that have already lasted when they are first detected.
        starting_code: its code in /readyz before the first result, if that is not `code`.
        alternates_with: another kind of the same problem, whose time counts for `raise_after_s`.
    """

    urgency: Urgency
    readiness: Readiness
    code: str
    title: str
    resolved: str
    meaning: str
    advice: str
    max_resolve_delay_s: float = 600.0
    raise_after_s: float = 6.0
    starting_code: str = ""
    alternates_with: str = ""
