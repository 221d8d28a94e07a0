"""A bid follows its task's bonus, and no bid earns more than the bidder's true value does."""

from dataclasses import replace
from random import Random

import pytest

from keeper.common.formulas.second_price import EligibleBid, scaled_bid, settle
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.award import auction_parameters
from tests.support.models.clearing import E8, ETH, UNIT, USD, A, B, trader
from tests.unit.snapshot.competition.auction_steps import SUBJECT, K, liquidatable_env, small_task


@pytest.mark.parametrize(
    ("price", "seen", "bonus", "counted"),
    [
        (99, 100, 100, 99),
        (99, 100, 200, 198),
        (240, 250, 25, 24),
        (1, 3, 100, 34),
        (150, 100, 80, 80),
        (0, 100, 200, 0),
        (60, 0, 200, 60),
        (60, 0, 50, 50),
    ],
)
def test_a_bid_keeps_its_share_and_never_exceeds_the_bonus(price, seen, bonus, counted):
    assert scaled_bid(price, seen, bonus) == counted


def award_after_move(env, percents, ether):
    """Bid shares of today's bonus, and move the price before the award."""
    seen = env.competition.tasks[0].bonus
    vectors = [
        env.commit(keeper, {SUBJECT: seen * percent // 100}, bonus=seen)
        for keeper, percent in zip(K, percents, strict=False)
    ]
    env.prices[ETH] = ether * E8
    env.freeze()
    for vector in vectors:
        env.reveal(vector)
    env.view()
    (award,) = env.competition.awards
    assert not 0.5 < award.task.bonus / seen < 2
    return award


def test_the_best_bid_wins_a_task_that_has_shrunk():
    award = award_after_move(liquidatable_env(), (99, 60, 5), 1_860)
    assert award.ranks == tuple(K[:3])
    assert award.price == pytest.approx(award.task.bonus * 0.6, abs=1)


def test_the_price_grows_with_the_task():
    award = award_after_move(small_task(), (99, 60), 1_820)
    assert award.price == pytest.approx(award.task.bonus * 0.6, abs=20)


@pytest.mark.parametrize(("rival", "winner"), [(20, 0), (60, 1)])
def test_a_bid_that_outgrows_its_bond_counts_as_what_the_bond_covers(rival, winner):
    env = small_task()
    env.bond(K[0], 40 * USD * env.parameters.competition.bond_per_unit)
    award = award_after_move(env, (99, rival), 1_820)
    assert award.ranks == (K[winner], K[1 - winner])
    assert award.price == pytest.approx(min(40 * USD, award.task.bonus * rival / 100), abs=20)


def test_no_bid_earns_more_than_the_true_value():
    rules = auction_parameters(Parameters.devnet([A, B]))

    def profit(bid, value, rivals, recent):
        outcome = settle(b"task", [EligibleBid(b"me", bid), *rivals], 5, recent, rules)
        return value - outcome.price if outcome.ranks[0] == b"me" else 0

    random, gains = Random(0), []
    for _ in range(100):
        rivals = [EligibleBid(key, random.randint(80, 100)) for key in K[: random.randint(1, 3)]]
        value, recent = random.randint(80, 100), {random.choice([b"me", *K]): rules.recent_awards}
        best = max(profit(bid, value, rivals, recent) for bid in range(70, 101))
        gains.append(best - profit(value, value, rivals, recent))
    assert not any(gains)


def test_a_keeper_above_its_share_does_not_yield_to_a_lower_bid():
    usual = Parameters.devnet([A, B])
    parameters = replace(usual, competition=replace(usual.competition, recent_awards=1))
    env = liquidatable_env(parameters=parameters)
    env.deposit(trader(9), A, 1_000 * USD)
    env.chains[B].set_position(trader(9), ETH, 4 * UNIT, -8_000 * USD)
    env.view()
    subjects = [task.target.subject for task in env.competition.tasks]
    env.auction({K[0]: dict.fromkeys(subjects, 30 * USD), K[1]: dict.fromkeys(subjects, 29 * USD)})
    first, second = env.competition.awards
    assert {first.ranks[0], second.ranks[0]} == {K[0]}
