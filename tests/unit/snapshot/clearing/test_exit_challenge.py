"""An exit without keepers is challenged if the account still has obligations."""

import pytest

from keeper.snapshot.clearing.exit_challenge import URGENT_S, ExitChallengeRule
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, address, trader

ALICE, READY = trader(1), 2**40


@pytest.fixture
def env():
    return ClearingEnv(rules=(ExitChallengeRule(),))


def start_exit(env, account, ready=READY):
    env.deposit(account, A, 1_000 * USD)
    env.chains[A].log("Vault", "Exit(bytes32,uint64)", [account], ["uint64"], ready)


def challenged(env):
    return [decision.fields[2] for decision in env.view().decisions]


def test_a_position_on_another_chain_stops_an_exit_once(env):
    start_exit(env, ALICE)
    assert challenged(env) == [], "collateral alone may leave"
    env.chains[B].set_position(ALICE, ETH, UNIT, -env.value(ETH, UNIT))
    (stay,) = env.view().decisions
    assert (stay.chain, stay.fields) == (A, (A, address(A, "Vault"), ALICE, 1, READY, 0))
    assert challenged(env) == [], "the challenge is in flight"


@pytest.mark.parametrize(("result", "count"), [(-10_000, 1), (-9_999, 0), (10_000, 0)])
def test_an_uncleared_loss_stops_an_exit_from_the_minimum_transfer(env, result, count):
    start_exit(env, ALICE)
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.chains[B].add_realised(ALICE, result)
    env.chains[B].add_realised(HOUSE, -result)
    assert challenged(env) == [ALICE] * count


def test_the_sixteen_earliest_exits_are_challenged_first(env):
    for number in range(1, 19):
        start_exit(env, trader(number), READY - number)
        env.chains[B].set_position(trader(number), ETH, UNIT, -env.value(ETH, UNIT))
    assert set(challenged(env)) == set(map(trader, range(3, 19)))
    assert set(challenged(env)) == {trader(1), trader(2)}


@pytest.mark.parametrize(("left_s", "is_first"), [(URGENT_S + 60, False), (URGENT_S - 60, True)])
def test_the_largest_urgent_exit_is_first(left_s, is_first):
    env = ClearingEnv(rules=(ExitChallengeRule(),))
    ready = env.chains[A].now + left_s
    for number in range(1, 19):
        start_exit(env, trader(number), ready - number)
        env.chains[B].set_position(trader(number), ETH, UNIT, -env.value(ETH, UNIT))
        env.deposit(trader(number), B, number * USD)  # this exit cannot take it
    env.deposit(ALICE, A, USD)
    assert (ALICE in challenged(env)) is is_first
