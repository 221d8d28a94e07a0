"""Answers count beside other accounts' events. `scripts/bench clearing` runs the real limits."""

import pytest

from keeper.snapshot.reports import facts
from tests.support.crowded_answers import ANSWERING, Crowd, liquidated_despite_answers

SCALE = 32


@pytest.mark.parametrize(
    ("rule_set", "crowd", "size", "liquidated"),
    [
        (5, Crowd.LIQUIDATIONS, 70, ANSWERING),
        (6, Crowd.LIQUIDATIONS, 70, 0),
        (5, Crowd.DEPOSITS, 70, ANSWERING),
        (6, Crowd.DEPOSITS, 70, 0),
        (5, Crowd.DUST, 20, 0),
        (6, Crowd.DUST, 130, 0),
    ],
)
def test_answers_count_beside_a_crowd(monkeypatch, rule_set, crowd, size, liquidated):
    for limit in ("MAX_ANSWERS", "EARLIER_MAX_ANSWERS"):
        monkeypatch.setattr(facts, limit, getattr(facts, limit) // SCALE)
    assert liquidated_despite_answers(rule_set, crowd, size) == liquidated
