"""Credits name losses, and awards positions, exactly on the contracts that take them."""

import pytest

from tests.support.models.clearing import (
    ETH,
    FOURTH_NETWORK,
    NETWORK,
    SIXTH_NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    trader,
)

ALICE, KEEPER = trader(1), b"\1" * 20


@pytest.mark.parametrize(
    ("network", "results", "named"),
    [(NETWORK, [9], ()), (NETWORK, [-5, 9, -2], (7,)), (FOURTH_NETWORK, [-5], ())],
)
def test_a_credit_names_the_sum_of_the_final_losses(network, results, named):
    env = ClearingEnv(network=network)
    env.deposit(ALICE, A, 1_000 * USD)
    for result in results:
        env.chains[B].add_realised(ALICE, result)
        env.chains[B].add_realised(trader(2), -result)
    env.request_credit(ALICE, 100 * USD)
    (credit,) = env.view().decisions
    assert credit.fields[4:] == named


@pytest.mark.slow
@pytest.mark.parametrize("network", [NETWORK, SIXTH_NETWORK, FOURTH_NETWORK], ids=["7", "6", "4"])
@pytest.mark.parametrize("size", [4 * UNIT, -4 * UNIT])
def test_an_award_names_the_signed_position_and_the_price(network, size):
    env = ClearingEnv(network=network)
    env.bond(KEEPER)
    env.deposit(ALICE, A, 250 * USD)
    env.chains[B].set_position(ALICE, ETH, size, -env.value(ETH, size))
    env.view()
    (task,) = env.competition.tasks
    env.auction({KEEPER: {task.target.subject: task.bonus // 2}})
    (award,) = (decision for decision in env.sealed if decision.kind == "Award")
    named = {7: (size, env.prices[ETH]), 6: (size,), 4: ()}
    assert award.fields[14:] == named[network.chain(B).version]
