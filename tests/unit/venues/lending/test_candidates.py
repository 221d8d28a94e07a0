"""Positions that stay liquidatable are examined less often, until they move."""

import numpy as np

from keeper.venues.lending.candidates import CandidateSelector
from keeper.venues.lending.position_book import HealthScores

START_S = 1_700_000_000


def test_a_position_is_active_for_30_seconds_and_then_only_reviewed():
    selector = CandidateSelector()

    def chosen(after_s, health):
        scores = HealthScores(np.array([health]), np.array([5.0]))
        return selector.select(scores, 1.0, START_S + after_s).rows == [0]

    assert [chosen(s, 0.99) for s in (0, 20, 29, 30, 39, 40, 41)] == [1, 1, 1, 0, 0, 1, 0]
    assert [chosen(42, 0.986), chosen(43, 0.98)] == [False, True]


def test_a_candidate_is_new_again_when_interest_takes_it_below_1():
    selector = CandidateSelector()

    def select(after_s, health):
        selection = selector.select(HealthScores(np.array([health]), np.array([5.0])), 1.0, after_s)
        return selection.rows, selection.new

    assert select(START_S, 1.000009) == ([0], [0])
    assert select(START_S + 3_600, 1.0000001) == ([0], [])
    assert select(START_S + 3_601, 1.0) == ([], [])
    assert select(START_S + 3_602, 0.9999999) == ([0], [0])
    assert select(START_S + 3_603, 0.9999998) == ([0], [])
