"""Remember why liquidatable positions are left, and choose what to try next.

A combination is one debt to repay and one collateral to seize. The policy is offered only the
combinations that were tried least often. A paused token or a debt without a sale route therefore
does not block the borrower's other assets, and no combination is ever given up.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from keeper.common.schedule import Backoff
from keeper.common.units import symbol_text

Combination = tuple[bytes, bytes]
"""The symbols of the debt and of the collateral."""

AFTER_FAILURES = Backoff(2, 16)
"""The pauses after repeated failures, because each attempt costs RPC calls."""


@dataclass(slots=True)
class _History:
    """The attempts on one position. `failures` counts those in a row; `retry_s` is chain time."""

    possible: Sequence[Combination] = ()
    offered: Sequence[Combination] = ()
    tries: Counter[Combination] = field(default_factory=Counter)
    reasons: dict[Combination, str] = field(default_factory=dict)
    note: str = ""
    failures: int = 0
    retry_s: int = 0

    @property
    def has_untried(self) -> bool:
        return not all(self.tries[combination] for combination in self.possible)


class Attempts:
    """The attempts on the open tasks of one venue, by the key of the position."""

    def __init__(self) -> None:
        self._histories: dict[bytes, _History] = {}

    def _history(self, key: bytes) -> _History:
        return self._histories.setdefault(key, _History())

    def offer(
        self, key: bytes, possible: Sequence[Combination], rank: Callable[[bytes], int] = len
    ) -> list[Combination]:
        """Return the least tried combinations of one debt; `rank` is highest for the best debt."""
        history = self._history(key)
        fewest = min((history.tries[combination] for combination in possible), default=0)
        least_tried = [pair for pair in possible if history.tries[pair] == fewest]
        debt = max((debt for debt, _ in least_tried), key=rank, default=b"")
        offered = [pair for pair in least_tried if pair[0] == debt]
        history.possible, history.offered = possible, offered
        return offered

    def declined(self, key: bytes, reason: str) -> bool:
        """Record that the policy declined the last offer; return whether another is untried."""
        history = self._history(key)
        history.tries.update(history.offered)
        history.note = ""
        history.reasons |= dict.fromkeys(history.offered, reason)
        return history.has_untried

    def failed(self, key: bytes, combination: Combination | None, reason: str, now_s: int) -> None:
        """Record a failed act; without a combination, the cause is not in its tokens."""
        history = self._history(key)
        history.note = "" if combination else reason
        if combination is not None:
            history.tries[combination] += 1
            history.reasons[combination] = reason
        if combination is None or not history.has_untried:
            history.failures += 1
        if history.failures > 1:  # the first failure may come from an old quote
            history.retry_s = now_s + int(AFTER_FAILURES.pause_s(history.failures - 1))

    def note(self, key: bytes, reason: str) -> None:
        """Record a state that is no failure, such as a pending transaction."""
        self._history(key).note = reason

    def succeeded(self, key: bytes) -> None:
        """End the pauses of a position that may still be liquidatable."""
        history = self._history(key)
        history.note, history.failures, history.retry_s = "", 0, 0

    def forget(self, key: bytes) -> None:
        """Forget a position that is healthy again."""
        self._histories.pop(key, None)

    def retry_s(self, key: bytes) -> int:
        """Return the chain time from which a position may be tried again."""
        return self._histories[key].retry_s if key in self._histories else 0

    def reason(self, key: bytes) -> str:
        """Return why a position is still liquidatable, or an empty text if nothing is known."""
        history = self._histories.get(key) or _History()
        if history.note or len(history.possible) < 2:
            return history.note or next(iter(history.reasons.values()), "")
        return "; ".join(
            f"{symbol_text(collateral)} for {symbol_text(debt)}: {reason}"
            for (debt, collateral), reason in history.reasons.items()
        )
