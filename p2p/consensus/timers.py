"""The consensus state machine's timers, kept together so that a clock jump can shift them all."""

from enum import Enum, auto


class TimerKind(Enum):
    """The kinds of timer."""

    DEADLINE = auto()
    """The view took too long."""
    RESEND = auto()
    """Resend messages that others may have missed."""
    NEED = auto()
    """Request a missing block or certificate."""
    PROPOSE = auto()
    """A tick (time step) begins, or enough members have reported on it for a proposal."""
    HEARTBEAT = auto()
    OWN_VOTE_WAIT = auto()
    """The wait for others to return this keeper's lost votes is over."""


class Timers:
    """At most one deadline per kind, on the clock of the state machine's caller."""

    def __init__(self) -> None:
        self._at: dict[TimerKind, float] = {}

    def set(self, kind: TimerKind, at: float) -> None:
        """Set a timer, replacing its previous deadline."""
        self._at[kind] = at

    def clear(self, *kinds: TimerKind) -> None:
        """Cancel timers."""
        for kind in kinds:
            self._at.pop(kind, None)

    def is_set(self, kind: TimerKind) -> bool:
        """Return whether a timer is set."""
        return kind in self._at

    def pop_if_due(self, kind: TimerKind, now: float) -> bool:
        """Return whether a timer has expired, and clear it if so."""
        is_due = self._at.get(kind, now + 1) <= now
        if is_due:
            del self._at[kind]
        return is_due

    def next(self) -> float | None:
        """Return the earliest deadline, or None."""
        return min(self._at.values(), default=None)

    def shift(self, seconds: float) -> None:
        """Shift all deadlines by `seconds` after a clock jump."""
        self._at = {kind: at + seconds for kind, at in self._at.items()}
