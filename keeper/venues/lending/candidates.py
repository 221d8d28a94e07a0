"""Choose which liquidatable positions are read from the chain and shown to the policy.

Real markets always hold positions that cannot be liquidated at a profit, for example because the
collateral has no buyer. They must neither cost a read in every block nor hide a position that pays.

- A position is active for `ACTIVE_S` after it becomes a candidate or its health factor moves.
  Interest takes hours from there to 1, so a candidate is new again when it falls below 1.
  Afterwards it is chosen only in a review, every `REVIEW_S`.
- Of the `MAX_CANDIDATES` that are chosen, half have the highest profit. The other half have waited
  longest, new ones first, so every position is reached.
"""

from dataclasses import dataclass

import numpy as np

from keeper.venues.lending.position_book import Floats, HealthScores, Rows, with_capacity

MAX_CANDIDATES = 64
"""Positions shown per block: four times the transactions that an account can have pending."""
ACTIVE_S, REVIEW_S = 30, 20
CANDIDATE_HEALTH_FACTOR = 1.00001
"""Positions below this local health factor are checked on chain. It covers rounding."""
MIN_HEALTH_CHANGE = 0.005
"""The change of a health factor that makes a position active again."""
_STATE = np.dtype([("since", "f8"), ("health", "f8"), ("chosen", "i8")])
"""By row: when it became active, its health factor then, and the last turn that chose it, or 0."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The chosen rows by falling profit, the new ones among them, and the number of dust rows."""

    rows: list[int]
    new: list[int]
    dust: int


def top_rows(rows: Rows, score: Floats, count: int) -> Rows:
    """Return the `count` rows with the highest score, in falling order."""
    if len(rows) > count:
        rows = rows[np.argpartition(-score[rows], count)[:count]]
    return rows[np.argsort(-score[rows], kind="stable")]


class CandidateSelector:
    """Remembers since when each row is liquidatable, and when it was last chosen."""

    def __init__(self) -> None:
        self._state = np.zeros(0, _STATE)
        self._liquidatable: Rows = np.zeros(0, np.intp)
        self._turn = self._review_s = 0

    @property
    def liquidatable(self) -> Rows:
        """The rows that were liquidatable and not dust at the last selection."""
        return self._liquidatable

    def review_soon(self) -> None:
        """Make the next selection a review, because an obstacle may have gone."""
        self._review_s = 0

    def review_by(self, at_s: int) -> None:
        """Hold the next review no later than a time on the chain's clock."""
        self._review_s = min(self._review_s, at_s)

    def select(
        self, scores: HealthScores, min_profit: float, now_s: int, *, may_review: bool = True
    ) -> Selection:
        """Return the rows to examine now. Rows whose profit is below `min_profit` are dust."""
        state = self._state = with_capacity(self._state, len(scores.health))
        below = np.flatnonzero(scores.health < CANDIDATE_HEALTH_FACTOR)
        rows = below[scores.profit[below] > min_profit]
        state[np.setdiff1d(self._liquidatable, rows, assume_unique=True)] = 0
        self._liquidatable, dust = rows, len(below) - len(rows)
        crossed = (scores.health[rows] < 1) & (state["health"][rows] >= 1)
        state[rows[crossed]] = 0
        moved = rows[np.abs(scores.health[rows] - state["health"][rows]) > MIN_HEALTH_CHANGE]
        state["since"][moved], state["health"][moved] = now_s, scores.health[moved]
        if may_review and now_s >= self._review_s:
            self._review_s = now_s + REVIEW_S
        else:
            rows = rows[(state["since"][rows] + ACTIVE_S > now_s) | (state["chosen"][rows] == 0)]
        most_profitable = top_rows(rows, scores.profit, MAX_CANDIDATES // 2)
        others = np.setdiff1d(rows, most_profitable, assume_unique=True)
        waiting = others[np.lexsort((-scores.profit[others], state["chosen"][others]))]
        chosen = np.concatenate((most_profitable, waiting[: MAX_CANDIDATES - len(most_profitable)]))
        chosen = top_rows(chosen, scores.profit, MAX_CANDIDATES)
        new = chosen[state["chosen"][chosen] == 0]
        self._turn += 1
        state["chosen"][chosen] = self._turn
        return Selection(chosen.tolist(), new.tolist(), dust)
