"""The one way in which a component tells the operator whether it works.

A component's `conditions()` returns one `Condition` for everything that it checks. The node looks
up each kind in `keeper.node.monitoring.kinds.ALERT_KINDS`, and derives /readyz, the heartbeat, the
dashboard, notifications and metrics from the result.

A condition without a subject also stands for each subject of its kind that has none of its own. A
check whose subjects exist only while they fail, such as tripped breakers, therefore adds one `ok`.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from typing import Protocol


class State(StrEnum):
    """The result of a check. Only `OK` resolves an alert; `UNKNOWN` leaves it open."""

    OK = "ok"
    BAD = "bad"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Remedy:
    """An action for the operator: a sentence, and a command or an address to copy."""

    text: str
    command: str = ""


@dataclass(frozen=True, slots=True, order=True)
class SeenSize:
    """The visible part of a net size, and the change that counts as none, in millionths."""

    size: int
    tolerance: int


@dataclass(frozen=True, slots=True)
class Condition:
    """The current result of one check.

    Args:
        kind: a key of `ALERT_KINDS`.
        subject: the chain id, account or keeper; empty if there is only one.
        state: the result.
        cause: a clause with the values, such as "chain 1 has made no block for 40 s".
        remedies: what the operator can do.
        venue: an account's venue, if its address has several accounts.
        tolerated: the keeper can do its work in spite of it. It counts only for a kind whose row
            leaves the readiness to the component.
        venue_name: the venue as people read it. Unlike `venue`, it may change.
        uusd: the µUSD that are at risk, or 0. The alert is sent again when they have doubled.
        seen: the sizes of which the keeper sees only a part. The alert is sent again when one
            has doubled, and with a backoff after any other change.
    """

    kind: str
    subject: str
    state: State
    cause: str = ""
    remedies: tuple[Remedy, ...] = ()
    venue: str = ""
    tolerated: bool = False
    venue_name: str = ""
    uusd: int = 0
    seen: tuple[SeenSize, ...] = ()


class Reporter(Protocol):
    """A component that reports conditions."""

    def conditions(self) -> Iterable[Condition]:
        """Return the current conditions. It is called often, so it must not wait or send."""
        ...


@lru_cache(maxsize=1_024)  # an idle keeper reports the same ones every few seconds
def ok(kind: str, subject: str = "") -> Condition:
    """Return the condition of a check that has passed on current evidence."""
    return Condition(kind, subject, State.OK)


def bad(
    kind: str, subject: str, cause: str, *remedies: Remedy, tolerated: bool = False
) -> Condition:
    """Return the condition of a check that has failed."""
    return Condition(kind, subject, State.BAD, cause, remedies, tolerated=tolerated)


def unknown(kind: str, subject: str = "", waits_for: str = "") -> Condition:
    """Return the condition of a check without a result.

    Args:
        kind: the kind of the check.
        subject: its subject.
        waits_for: a clause that names the missing first result; the keeper is then starting. It is
            empty if the failure of another check explains why this one has no result.
    """
    return Condition(kind, subject, State.UNKNOWN, waits_for)


def check(kind: str, subject: str, cause: str, *remedies: Remedy) -> Condition:
    """Return `bad` if there is a cause, and otherwise `ok`."""
    return bad(kind, subject, cause, *remedies) if cause else ok(kind, subject)


def graded(kinds: Sequence[str], found: Condition) -> Iterator[Condition]:
    """Yield a condition for each grade of one problem, such as no gas and little gas.

    Args:
        kinds: the grades, worst first.
        found: the result. If it is bad, the worse grades are ok and the milder ones are unknown,
            so that a problem that grows is not announced as resolved.
    """
    state = State.OK if found.state is State.BAD else found.state
    for kind in kinds:
        if kind == found.kind:
            yield found
            state = State.UNKNOWN if found.state is State.BAD else state
        else:
            yield (ok if state is State.OK else unknown)(kind, found.subject)
