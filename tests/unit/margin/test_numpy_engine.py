"""The vectorised arithmetic is exact, and leaves whatever could overflow to the reference."""

from dataclasses import replace

import numpy as np
import pytest

from keeper.common.units import PPM
from keeper.margin import numpy_engine, positions
from keeper.margin.batch import NUMPY, PYTHON, evaluate_book, rates_of
from keeper.margin.engine import HEALTH_LIMIT, health_ppm
from tests.support.models import margin_books
from tests.support.models.round_margins import (
    BTC,
    COIN,
    ETH,
    MARGIN,
    SOL,
    USD,
    USDC,
    account,
    book_of,
    collateral,
    debt,
    marks,
    position,
)


def evaluated(book, valued_at, engine):
    margins = evaluate_book(book, valued_at, engine)
    return margins.values.tolist(), margins.local.tolist(), margins.legs.tolist(), margins.exact


def is_left_to_reference(legs, valued_at):
    """Return whether an account is outside the guards. Its result must be exact in both cases."""
    book = positions.build({account(0): [position(1, 0, BTC)] * 3, account(1): legs})
    assert evaluated(book, valued_at, NUMPY) == evaluated(book, valued_at, PYTHON)
    return numpy_engine.margins(book, valued_at, rates_of(book.keys, valued_at))[1][1]


def with_ether(**changes):
    return marks(markets=(replace(MARGIN.markets[0], **changes), *MARGIN.markets[1:]))


def with_decimals(decimals):
    return marks(assets=(replace(MARGIN.assets[0], decimals=decimals),))


# Each function returns an account and its marks. A step of 0 is the first value outside the guard.
GUARDS = {
    "legs": lambda step: ([collateral(1)] * (65 + step), marks()),
    "balance": lambda step: ([collateral(2**52 + 4 * step)], marks()),
    "token amount": lambda step: ([collateral(4_611_686_018 * 10**9 + step)], marks({USDC: 1})),
    "quote": lambda step: ([position(0, 2**52 + step)], marks()),
    "last funding": lambda step: ([replace(position(1), funding=2**52 + step)], marks()),
    "funding": lambda step: ([position(1)], marks(funding=-(2**52) - step)),
    "price": lambda step: ([position(1)], marks({ETH: 2**52 + step})),
    "ratio": lambda step: ([position(COIN)], with_ether(initial_ppm=2**23 + step)),
    "debt weight": lambda step: (
        [debt(USD)],
        marks(assets=(replace(MARGIN.assets[0], haircut_ppm=2**23 - PPM + step),)),
    ),
    "concentration": lambda step: ([position(COIN // 100)], with_ether(concentration=2**30 + step)),
    "large position": lambda step: (
        [position((2**23 - 40_000 + step) ** 2)],
        with_ether(concentration=PPM),
    ),
    "market decimals": lambda step: ([position(COIN)], with_ether(decimals=16 + step)),
    "token decimals": lambda step: ([collateral(10**26 + 1)], with_decimals(25 + step)),
    "scenario": lambda step: ([position(-COIN)], marks(scenarios=((2**22 + step, 0, 0),))),
    "local share": lambda step: ([position(COIN)], marks(local_ppm=PPM + 1 + step)),
    "leg cost": lambda step: ([position(COIN)], marks(leg_cost=2**52 + step)),
    "health": lambda step: ([position(1, HEALTH_LIMIT // PPM + step, SOL)], marks()),
    "negative health": lambda step: ([position(1, -(HEALTH_LIMIT // PPM) - step, SOL)], marks()),
}


@pytest.mark.parametrize("guard", GUARDS)
def test_results_are_exact_on_both_sides_of_each_guard(guard):
    assert [is_left_to_reference(*GUARDS[guard](step)) for step in (-1, 0, 1)] == [
        False,
        True,
        True,
    ]


@pytest.mark.parametrize("decimals", [6, 15, 16, 18])
def test_the_last_digit_of_a_token_amount_counts(decimals):
    legs = [collateral(3 * 10**decimals - 1), debt(10**decimals + 1)]
    assert not is_left_to_reference(legs, with_decimals(decimals))
    assert book_of(legs, valued_at=with_decimals(decimals)).equity(account(0)) == 2 * USD - 2


def test_a_negative_balance_is_refused():
    with pytest.raises(ValueError, match="negative size -1"):
        evaluate_book(positions.build({account(0): [collateral(-1)]}), marks())


@pytest.mark.parametrize("root", [2, 3, 2**26 + 1, 2**30 + 1, 2**31 - 1])
def test_a_square_root_is_rounded_up_where_floats_cannot_tell(root):
    assert numpy_engine.sqrt_ceil(root**2 + np.array([-1, 0, 1])).tolist() == [root, root, root + 1]


@pytest.mark.parametrize("requirement", [0, 1, 3, 10**17 + 1, 10**18])
def test_a_health_factor_is_exact_where_floats_cannot_tell(requirement):
    equities = [
        sign * requirement // part + step
        for sign in (1, -1)
        for part in (1, 5)
        for step in (-1, 0, 1)
    ]
    health = numpy_engine.health(np.array(equities), np.full(len(equities), requirement))
    assert health.tolist() == [health_ppm(equity, requirement) for equity in equities]


@pytest.mark.parametrize("digits", range(9, 16))
def test_a_scenarios_loss_is_rounded_up_at_every_magnitude(digits):
    # The loss is a millionth of a µUSD above a whole number.
    assert not is_left_to_reference(
        [position(10**digits + 1, 0, SOL)], marks(scenarios=((0, -PPM - 1, 0),))
    )


def test_the_size_of_the_chunks_changes_no_result(monkeypatch):
    monkeypatch.setattr(numpy_engine, "CHUNK_LEGS", 50)
    book, valued_at = positions.build(margin_books.accounts(60)), margin_books.marks()
    assert evaluated(book, valued_at, NUMPY) == evaluated(book, valued_at, PYTHON)


@pytest.mark.parametrize(
    ("size", "price"), [(7, 3), (-7, 3), (10**12 - 1, 10**12 + 1), (-(10**12) - 1, 10**12 + 1)]
)
def test_a_product_beyond_64_bits_has_an_exact_quotient_and_remainder(size, price):
    quotient, rest, wrong = numpy_engine.mul_floor(np.array([size]), np.array([price]), 10**10)
    assert (quotient[0], rest[0], wrong[0]) == (*divmod(size * price, 10**10), False)
