"""A decision's lifetime starts at its chain's head and suffices at any block rate."""

from dataclasses import replace
from fractions import Fraction

import pytest

from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clock import MIN_LIFETIME_S
from tests.support.models.clearing import (
    FIRST_NETWORK,
    NETWORK,
    USD,
    A,
    B,
    ClearingEnv,
    Refused,
    trader,
)

ALICE = trader(1)
TICKS_A_SECOND = 2


def lagging(network: NetworkSpec, lag_s: int, a_second: int) -> ClearingEnv:
    """Return a model whose chain A has this block rate and a finality lag of `lag_s`."""
    base = Parameters.devnet([A, B])
    patient = replace(base.breakers, state_soft_age_s=7_200, state_hard_age_s=7_200)
    env = ClearingEnv(network=network, parameters=replace(base, breakers=patient))
    model = env.chains[A]
    model.a_second = a_second
    env.view(skip=lag_s * TICKS_A_SECOND)
    for _ in range(20):
        for _ in range(5 * a_second - 1):
            model.mine()
        env.view(skip=5 * TICKS_A_SECOND - 1)
    return env


@pytest.mark.slow
@pytest.mark.parametrize("network", [FIRST_NETWORK, NETWORK])
@pytest.mark.parametrize(("lag_s", "a_second"), [(0, 1), (1_200, 1), (1_200, 4), (10, 4)])
def test_decisions_do_not_expire_early_when_finality_lags(
    network: NetworkSpec, lag_s: int, a_second: int
) -> None:
    env = lagging(network, lag_s, a_second)
    env.deposit(ALICE, A, 100 * USD)
    env.request_withdraw(ALICE, A, 10 * USD)
    (release,) = env.view().decisions
    model = env.chains[A]
    model.number += (lag_s + MIN_LIFETIME_S - 20) * a_second  # the head at a late delivery
    env.bring(release)
    assert env.balance(ALICE, A) == 90 * USD


@pytest.mark.slow
@pytest.mark.parametrize("network", [FIRST_NETWORK, NETWORK])
@pytest.mark.parametrize("a_second", [4, 1, Fraction(1, 12)])
def test_a_decision_that_keepers_dropped_is_rejected_on_chain(
    network: NetworkSpec, a_second: int | Fraction
) -> None:
    env = ClearingEnv(network=network)
    for chain in env.chains.values():
        chain.a_second = a_second
    env.deposit(ALICE, A, 100 * USD)
    env.request_withdraw(ALICE, A, 10 * USD)
    (release,) = env.view().decisions
    while release in env.snapshot.state.outstanding:
        env.elapse(7)
        env.view()
    with pytest.raises(Refused, match="decision expired"):
        env.bring(release)
