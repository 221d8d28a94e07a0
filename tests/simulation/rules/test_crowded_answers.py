"""Answers count beside other accounts' events."""

import pytest

from keeper.snapshot.reports import facts
from tests.support.floods.checker import lowered
from tests.support.models.crowded_answers import Crowd, liquidated_despite_answers

SCALE = 32


@pytest.mark.parametrize(
    ("crowd", "size"), [(Crowd.LIQUIDATIONS, 70), (Crowd.DEPOSITS, 70), (Crowd.DUST, 130)]
)
def test_answers_count_beside_a_crowd(crowd, size):
    with lowered("keeper.snapshot.reports.facts:MAX_ANSWERS", facts.MAX_ANSWERS // SCALE):
        assert liquidated_despite_answers(crowd, size) == 0


@pytest.mark.long
@pytest.mark.parametrize("crowd", Crowd)
def test_answers_count_beside_a_crowd_at_the_real_limit(crowd):
    assert liquidated_despite_answers(crowd, 2_200) == 0
