"""What is due when, in one place, so that a clock that is set back is read right once for all."""

from enum import Enum, auto


class Due(Enum):
    """What a keeper does when its time comes."""

    DEADLINE = auto()
    """The view took too long."""
    RESEND = auto()
    """Say again what others may lack."""
    NEED = auto()
    """Ask for what this keeper lacks."""
    PROPOSE = auto()
    """A tick begins, or its observations are complete enough."""
    HEARTBEAT = auto()
    RECALL = auto()
    """Others had the time to send unknown votes of our own."""


class Timers:
    """Moments on the driver's clock; at most one a kind."""

    def __init__(self) -> None:
        self._at: dict[Due, float] = {}

    def set(self, what: Due, at: float) -> None:
        """Make something due at a moment, whenever it was due before."""
        self._at[what] = at

    def clear(self, *what: Due) -> None:
        """Make things not due any more."""
        for due in what:
            self._at.pop(due, None)

    def is_set(self, what: Due) -> bool:
        """Return whether something will be due."""
        return what in self._at

    def take(self, what: Due, now: float) -> bool:
        """Return whether something is due, and clear it if so."""
        is_due = self._at.get(what, now + 1) <= now
        if is_due:
            del self._at[what]
        return is_due

    def next(self) -> float | None:
        """Return when the first thing is due, or None."""
        return min(self._at.values(), default=None)

    def shift(self, seconds: float) -> None:
        """Keep everything as far away as it was when the clock moves by `seconds`."""
        self._at = {what: at + seconds for what, at in self._at.items()}
