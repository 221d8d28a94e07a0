"""A standing bid wins its award in the view in which the position becomes liquidatable."""

from collections.abc import Mapping

import pytest

from keeper.common.units import PPM
from keeper.snapshot.competition.bids import BidVector
from keeper.snapshot.competition.tasks.standing_bids import MAX_STANDING, standing_tasks
from keeper.snapshot.competition.tasks.task import LiquidationTask
from tests.support.models.clearing import ETH, UNIT, USD, A, ClearingEnv, trader

ALICE = trader(1)
K = tuple(bytes([50 + i]) * 20 for i in range(3))
NEAR, FALLEN = 1_866 * 10**8, 1_860 * 10**8


def near_env(traders: int = 1) -> ClearingEnv:
    """Return an environment whose accounts are healthy, and below the standing health."""
    env = ClearingEnv()
    for keeper in env.addresses:
        env.bond(keeper)
    for number in range(1, traders + 1):
        env.deposit(trader(number), A, 1_000 * USD)
        env.request_credit(trader(number), 400 * USD)
    env.run(1)
    for number in range(1, traders + 1):
        env.increase(trader(number), 4 * UNIT)
    env.view()
    env.prices[ETH] = NEAR
    margin = env.view().margins[ALICE]
    assert margin.healthy
    assert margin.health_ppm < env.parameters.competition.standing_health_ppm
    return env


def standing(env: ClearingEnv) -> list[LiquidationTask]:
    snapshot = env.snapshot
    return standing_tasks(env.setting.network, env.parameters, snapshot.state.prices, snapshot.book)


class Bidders:
    """Members that place standing bids in every view."""

    def __init__(self, env: ClearingEnv) -> None:
        self.env, self.made = env, list[BidVector]()

    def view(self, prices: Mapping[bytes, int]) -> list[bytes]:
        """Commit, reveal the previous view's commitments, and return the awarded tasks."""
        opened, self.made = self.made, []
        if self.env.competition.collecting and prices:
            self.made = [self.env.commit(keeper, dict(prices)) for keeper in self.env.addresses]
        for vector in opened:
            self.env.reveal(vector)
        decisions = self.env.view().decisions
        return [decision.key for decision in decisions if decision.kind == "Award"]


def test_a_standing_bid_is_awarded_as_soon_as_the_account_is_liquidatable() -> None:
    env = near_env()
    bidders = Bidders(env)
    prices = {task.target.subject: 5 * task.bonus for task in standing(env)}
    for _ in range(4):
        assert bidders.view(prices) == []
    env.prices[ETH] = FALLEN
    awarded = bidders.view(prices)
    assert not env.snapshot.margins[ALICE].healthy
    (award,) = env.competition.awards
    assert [award.task.id] == awarded
    assert award.task.view == env.number  # no earlier view knew the task
    assert award.ranks[0] in env.addresses


def test_without_standing_bids_it_takes_a_round_of_its_own() -> None:
    env = near_env()
    bidders = Bidders(env)
    env.prices[ETH] = FALLEN
    assert bidders.view({}) == []
    prices = {task.target.subject: 2 * task.reserve for task in env.competition.tasks}
    assert bidders.view(prices) == []
    assert len(bidders.view(prices)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("fallen", [1_865, 1_860, 1_850, 1_820, 1_700])
def test_the_real_task_is_never_smaller_so_its_bonus_covers_the_bid(fallen: int) -> None:
    env = near_env()
    (predicted,) = standing(env)
    env.prices[ETH] = fallen * 10**8
    env.view()
    (real,) = env.competition.tasks
    assert real.target == predicted.target
    assert real.size >= predicted.size
    assert real.bonus >= predicted.bonus


def test_a_bid_far_below_the_reserve_of_the_real_task_waits_for_a_round() -> None:
    env = near_env()
    bidders = Bidders(env)
    prices = {task.target.subject: task.reserve for task in standing(env)}
    for _ in range(4):
        bidders.view(prices)
    env.prices[ETH] = 1_820 * 10**8
    assert bidders.view(prices) == []
    prices = {task.target.subject: task.reserve for task in env.competition.tasks}
    bidders.view(prices)
    assert len(bidders.view(prices)) == 1


def test_standing_tasks_cover_the_positions_nearest_to_liquidation() -> None:
    env = near_env(traders=MAX_STANDING + 3)
    tasks = standing(env)
    assert len(tasks) == MAX_STANDING
    health = [env.snapshot.margins[task.target.account].health_ppm for task in tasks]
    assert health == sorted(health)
    rules = env.parameters
    for task in tasks:
        assert task.bonus == task.value * rules.liquidation.bonus_ppm // PPM
    env.prices[ETH] = 2_000 * 10**8
    env.view()
    assert standing(env) == []
