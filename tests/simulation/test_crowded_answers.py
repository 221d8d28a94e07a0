"""Answers count beside other accounts' events. `scripts/bench clearing` runs the real limits."""

import pytest

from keeper.snapshot.reports import facts
from tests.support.crowded_answers import Crowd, liquidated_despite_answers

SCALE = 32


@pytest.mark.parametrize(
    ("crowd", "size"), [(Crowd.LIQUIDATIONS, 70), (Crowd.DEPOSITS, 70), (Crowd.DUST, 130)]
)
def test_answers_count_beside_a_crowd(monkeypatch, crowd, size):
    for limit in ("MAX_ANSWERS", "EARLIER_MAX_ANSWERS"):
        monkeypatch.setattr(facts, limit, getattr(facts, limit) // SCALE)
    assert liquidated_despite_answers(crowd, size) == 0
