"""A predicted profit follows the awarded bonus, as the price does."""

from dataclasses import replace

from keeper.network.runners.auction.predictions import ProfitPredictions
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from policies.api import USD, Act, Wide

TARGET = Target(1, bytes(32), bytes(20), bytes(32))
SEEN = LiquidationTask(b"i" * 32, TARGET, 1, 1, 3_000 * USD, 30 * USD, 1, 1)
AWARD = OpenAward(replace(SEEN, bonus=100 * USD), b"", (), 66 * USD, 0, 0, 0, 0, 0, 0)


def test_a_task_that_has_grown_keeps_the_costs_that_the_policy_expected():
    predictions = ProfitPredictions()
    act = Act(TARGET.subject, 27 * USD, Wide(1), 5_000, "", 28 * USD)
    predictions.add([act], {TARGET.subject: SEEN})
    assert [predictions.profit(AWARD, rank) for rank in (0, 1)] == [32 * USD, 98 * USD]


def test_an_award_from_before_a_restart_is_not_predicted_to_lose_its_price():
    assert ProfitPredictions().profit(AWARD, 0) == 34 * USD
