"""Exact cases of the free collateral that an open result adds or takes."""

import pytest

from keeper.common.legs import LegKind
from keeper.margin.engine import Engine
from keeper.snapshot.clearing.outstanding import free_collateral
from tests.support.models.clearing import ETH, HOUSE, UNIT, USD, A, B, ClearingEnv, trader


def free_dollars(gain, chain, limit):
    env, account = ClearingEnv(), trader(1)
    env.deposit(HOUSE, B, 100_000 * USD)
    env.deposit(account, A, 10_000 * USD)
    env.chains[B].set_position(account, ETH, 5 * UNIT, (gain - 10_000) * USD)
    env.view()
    legs = env.snapshot.legs[account]
    (venue,) = (leg.venue for leg in legs if leg.kind is LegKind.PERP)
    engine, limits = Engine(env.snapshot.book.marks), {(chain, venue): limit * USD}
    return free_collateral(engine, legs, limits) // USD


@pytest.mark.parametrize(
    ("gain", "chain", "limit", "counted"),
    [(1_000, B, 600, 0), (1_000, B, 0, 900), (1_000, A, 600, 900), (-1_000, B, 600, -1_000)],
)
def test_a_gain_is_not_free_while_its_venue_has_a_credit(gain, chain, limit, counted):
    without = free_dollars(0, chain, limit)
    assert free_dollars(gain, chain, limit) - without == counted


def test_a_gain_does_not_secure_a_credit_at_its_own_venue():
    env, account = ClearingEnv(), trader(1)
    env.deposit(HOUSE, B, 100_000 * USD)
    env.deposit(account, A, 1_000 * USD)
    env.chains[B].set_position(account, ETH, 5 * UNIT, -1_000 * USD)  # a gain of $9,000
    env.request_credit(account, 2_000 * USD)
    assert "Credit" not in [decision.kind for decision in env.view().decisions]
