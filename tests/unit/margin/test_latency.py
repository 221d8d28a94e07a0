"""The latency haircut by bucket, and the ages that it includes."""

from dataclasses import replace

import pytest

from keeper.common.units import PPM
from keeper.margin.latency import latency_haircut, sqrt_ceil, time_to_act
from keeper.margin.marks import Marks, Unpriced
from tests.support.models.round_margins import DEVNET, ETH, MARGIN, PRICES, A, position


@pytest.mark.parametrize(
    ("time_s", "recent_sigma", "haircut"),
    [
        (60, 0, 20_000 + 12_000),  # 5 · 2 · 1,200 ppm, the long-run volatility
        (60, 2_401, 20_000 + 12_005),
        (61, 0, 40_000 + 26_833),  # 12,000 · √5 = 26,832.8
        (86_400, 0, 120_000 + 455_368),  # 12,000 · √1,440 = 455,367.98
        (86_401, 0, PPM),
        (60, 200_000, PPM),
    ],
)
def test_the_haircut_is_a_jump_plus_the_volatility_of_the_bucket(time_s, recent_sigma, haircut):
    ether = replace(DEVNET.margin.underlyings[1], sigma_ewma_ppm=recent_sigma)
    assert latency_haircut(MARGIN.latency, ether, time_s) == haircut


def test_square_roots_are_rounded_up():
    assert [sqrt_ceil(value) for value in range(11)] == [0, 1, 2, 2, 2, 3, 3, 3, 3, 3, 4]


def test_a_negative_age_is_refused():
    with pytest.raises(ValueError, match="cannot be negative"):
        time_to_act(MARGIN.chains[0], -1)


@pytest.mark.parametrize(("age_s", "live"), [(0, 32_000), (1, 66_833)])
def test_a_fixed_latency_ignores_the_age_except_for_new_credit(age_s, live):
    chain = replace(MARGIN.chains[0], finality_s=20)  # the delays fill the first bucket exactly
    parameters = replace(DEVNET.margin, chains=(chain,))
    fixed = Marks(PRICES, {}, parameters, {A: age_s})
    assert fixed.rate(position(1)).latency == 32_000
    assert fixed.live().rate(position(1)).latency == live


@pytest.mark.parametrize(
    ("prices", "ages"), [({ETH: 0}, {A: 0}), ({ETH: -1}, {A: 0}), ({}, {A: 0}), ({ETH: 1}, {})]
)
def test_a_leg_needs_a_positive_price_and_the_age_of_its_chain(prices, ages):
    with pytest.raises(Unpriced, match=r"ETH-USD' has no|no state age"):
        Marks(prices, {}, MARGIN, ages).rate(position(1))
