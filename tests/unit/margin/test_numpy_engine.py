"""The vectorised engine equals the reference, and leaves to it whatever could overflow."""

import random
from dataclasses import replace
from pathlib import Path

import msgpack
import numpy as np
import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol
from keeper.margin import numpy_engine, positions
from keeper.margin.batch import NUMPY, PYTHON, evaluate_book, rates_of
from keeper.margin.engine import HEALTH_LIMIT, health_ppm
from tests.support.models import margin_books
from tests.support.models import margin_books as support
from tests.support.models.margin_books import evaluate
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


def columns(book, marks, engine):
    margins = evaluate_book(book, marks, engine)
    return margins.values.T.tolist(), margins.local.tolist(), margins.legs.tolist(), margins.exact


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "extreme", "local"), [(1, 0.0, True), (2, 0.04, False), (3, 0.02, True)]
)
def test_the_vectorised_engine_equals_the_reference(seed: int, extreme: float, local: bool) -> None:
    book = positions.build(support.accounts(1_800, seed, extreme))
    marks = support.marks(seed, local)
    assert len(book.key) > numpy_engine.CHUNK_LEGS
    assert columns(book, marks, NUMPY) == columns(book, marks, PYTHON)
    _, outside = numpy_engine.margins(book, marks, rates_of(book.keys, marks))
    assert outside.sum() <= len(book) * 8 * extreme  # the fast path is what was compared


@pytest.mark.slow
@pytest.mark.parametrize("bits", range(20, 62, 4))
def test_both_engines_agree_on_accounts_of_every_magnitude(bits):
    draw = random.Random(bits)

    def scaled(leg):
        size = draw.randrange(2**bits) << (30 if leg.market == symbol("WETH") else 0)
        quote = draw.randrange(-(2**bits), 2**bits) * (leg.kind is LegKind.PERP)
        return replace(leg, size=size if leg.size > 0 else -size, quote=quote)

    accounts = support.accounts(150, bits, 0)
    book = positions.build({name: list(map(scaled, legs)) for name, legs in accounts.items()})
    insolvent = support.marks().replace(payable={support.CHAINS[0]: 333_333, support.CHAINS[1]: 0})
    results = [columns(book, marks, NUMPY) for marks in (support.marks(), insolvent)]
    assert results == [columns(book, marks, PYTHON) for marks in (support.marks(), insolvent)]
    assert results[0] != results[1]


def test_the_reference_equals_evaluate() -> None:
    rows = support.accounts(50, 9)
    book, marks = positions.build(rows), support.marks(9)
    margins = evaluate_book(book, marks, PYTHON)
    for index, legs in enumerate(rows.values()):
        assert book.legs(index) == legs
        m = evaluate(legs, marks.prices, marks.funding, marks.parameters, marks.ages)
        assert margins.amounts(index) == (m.equity, m.imr, m.mmr, m.requirement, m.health_ppm)


def test_positions_round_trip_through_their_file() -> None:
    book = positions.build(support.accounts(300, 4, 0.2))
    raw = positions.dump(book)
    again = positions.load(raw)
    assert positions.dump(again) == raw
    assert [again.legs(i) for i in range(300)] == [book.legs(i) for i in range(300)]
    for broken in (b"", b"\xc0", raw[:-9], raw.replace(b"flowkeeper", b"flowkeepez")):
        with pytest.raises(ValueError, match="not a book"):
            positions.load(broken)


def test_a_quote_or_funding_index_beyond_the_fast_range_stays_exact():
    place = support.CHAINS[0], support.VENUES[0], symbol("ETH-USD")
    leg = Leg(*place, LegKind.PERP, 1, 0, 0)
    legs = [
        replace(leg, quote=2**62 - 1),
        replace(leg, funding=1 - 2**62),
        replace(leg, size=10**8),
    ]
    book = positions.build({bytes([n]) * 32: [one] for n, one in enumerate(legs)})
    assert columns(book, support.marks(), NUMPY) == columns(book, support.marks(), PYTHON)


def test_a_quote_on_a_collateral_leg_has_no_value():
    leg = Leg(support.CHAINS[0], support.VENUES[0], symbol("USDC"), LegKind.COLLATERAL, 10**9)
    rows = {bytes([n]) * 32: [replace(leg, quote=n * 10**6)] for n in (0, 1)}
    margins = evaluate_book(positions.build(rows), support.marks())
    assert margins.amounts(0) == margins.amounts(1)


def test_a_file_of_version_1_still_loads_and_a_later_version_is_refused():
    raw = (Path(__file__).parents[2] / "vectors" / "book-version-1.bin").read_bytes()
    book, written = positions.load(raw), support.accounts(12, 4, 0.3)
    assert book.wide
    assert {name: book.legs(at) for at, name in enumerate(book.accounts)} == written
    magic, _, *body = msgpack.unpackb(raw)
    with pytest.raises(ValueError, match="version 3"):
        positions.load(msgpack.packb([magic, 3, *body]))


def test_the_released_name_numba_still_selects_an_engine():
    book = positions.build(support.accounts(20))
    assert columns(book, support.marks(), "numba") == columns(book, support.marks(), PYTHON)


@pytest.mark.parametrize("engine", ["cuda", "rust"])
def test_an_unknown_engine_is_refused(engine: str) -> None:
    book = positions.build(support.accounts(1, 9))
    with pytest.raises(ValueError, match=f"engine '{engine}' is not one of numpy, python"):
        evaluate_book(book, support.marks(9), engine)
