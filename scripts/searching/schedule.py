"""Share a search's time among the checkers, and give each the next seed that has not run."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

CHANGED_SHARE = 3
"""A checker of changed packages gets so many times the time of another."""


@dataclass(slots=True)
class Progress:
    """What a checker carries from one search to the next."""

    seed: int
    """The first seed that has not run to its end."""
    code: str = ""
    """The digest of its packages when it last finished a run."""
    lead_s: int = 0
    """The time that it has had beyond its share. A short search thus continues the rotation."""


class Schedule:
    """Chooses the checker that is furthest behind its share. Each checker has one run at a time."""

    def __init__(
        self, progress: Mapping[str, Progress], codes: Mapping[str, str], fixed: Collection[str]
    ) -> None:
        """Schedule the checkers in `codes`, which has the digest of each one's packages.

        Those in `fixed` run only once after a change.
        """
        self._codes, self._fixed = codes, fixed
        self.changed = {name for name, code in codes.items() if progress[name].code != code}
        due = [name for name in codes if name in self.changed or name not in fixed]
        self._progress = {name: progress[name] for name in due}
        for name in self.changed:
            progress[name].lead_s = 0

    def next(self, running: Collection[str]) -> str | None:
        """Return the checker to start, or None if all are running."""
        idle = [name for name in self._progress if name not in running]
        return min(idle, key=self._rank, default=None)

    def _rank(self, name: str) -> tuple[int, bool]:
        return self._progress[name].lead_s, name not in self.changed

    def charge(self, name: str, seconds: float, *, has_finished: bool) -> None:
        """Count a run's time. A run that was stopped is repeated in the next search."""
        progress = self._progress[name]
        progress.lead_s += 1 + int(seconds / (CHANGED_SHARE if name in self.changed else 1))
        if has_finished:
            progress.seed += 1
            progress.code = self._codes[name]
            if name in self._fixed:
                del self._progress[name]
        least_s = min((one.lead_s for one in self._progress.values()), default=0)
        for one in self._progress.values():
            one.lead_s -= least_s
