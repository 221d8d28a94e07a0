"""A book that follows its parent answers every question as the reference engine does."""

import random
from collections import Counter
from dataclasses import replace
from unittest.mock import Mock

import numpy as np
import pytest

from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol
from keeper.margin import numpy_engine
from keeper.margin.audit.report import exposure
from keeper.margin.batch import leg_values
from keeper.margin.book import FEW_ACCOUNTS, Book
from keeper.margin.columns import EQUITY, LEG_EQUITY, LEG_VALUE, sum_by
from keeper.margin.engine import HEALTH_LIMIT, Engine
from keeper.margin.marks import Marks, Unpriced
from tests.support.models import margin_books as support
from tests.support.models.round_margins import (
    E8,
    ETH,
    SOL,
    USD,
    VENUE,
    WETH,
    A,
    B,
    C,
    account,
    book_of,
    collateral,
    debt,
    marks,
    position,
)

NAMES = [keccak(bytes([number]))[:30] + bytes([0, number % 2]) for number in range(90)]


def moved(marks, draw):
    """Return the next marks: perhaps with another price or funding, or without one price."""
    prices, funding = dict(support.PRICES), dict(marks.funding)
    market = draw.choice(sorted(prices))
    if draw.random() < 0.4:
        prices[market] = prices[market] * draw.randrange(900_000, 1_100_000) // PPM
    elif draw.random() < 0.3:
        del prices[market]
    if draw.random() < 0.2:
        funding[draw.choice(sorted(funding))] += draw.randrange(10**9)
    return Marks(prices, funding, marks.parameters, marks.ages)


def history(seed, extreme):
    """Yield books in which accounts come, change and leave."""
    draw, marks, legs, book = random.Random(seed), support.marks(seed, local=seed % 2), {}, None
    for turn in range(40):
        changed = draw.sample(NAMES, 60 if turn == 1 else draw.choice([0, 1, 5, 30]))
        legs = legs | {name: tuple(support.account_legs(draw, 5, extreme)) for name in changed}
        legs = {name: held for name, held in sorted(legs.items()) if held}
        marks = moved(marks, draw)
        yield (book := Book(marks, legs, book, changed))


def reference(book):
    engine, margins = Engine(book.marks), {}
    for name, legs in book.legs.items():
        try:
            margins[name] = engine.margin(engine.rows(legs))
        except Unpriced:
            continue
    return margins


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "extreme"), [(1, 0.0), (2, 0.1), (3, 0.3)])
def test_every_question_has_the_reference_answer(seed, extreme):
    for book in history(seed, extreme):
        margins, columns = reference(book), book.columns
        assert list(book.accounts) == list(book.legs)
        assert list(book.margins.items()) == list(margins.items())
        book.check(seed)
        assert not book.mismatch
        assert columns.totals() == tuple(
            sum(getattr(margin, name) for margin in margins.values())
            for name in ("equity", "imr", "mmr")
        )
        for name in NAMES:
            margin = margins.get(name)
            assert book.equity(name) == (margin and margin.equity)
            assert book.mmr(name) == (margin and margin.mmr)
            assert book.is_unhealthy(name) == (margin is not None and not margin.healthy)
        priced = columns.priced
        assert list(book.largest(priced)) == sorted(margins, key=lambda at: -margins[at].mmr)
        by_health = sorted(margins, key=lambda at: margins[at].health_ppm)
        assert list(book.lowest_health(priced)) == by_health
        packed = [b"".join(leg.pack() for leg in legs) for legs in book.legs.values()]
        assert book.positions.packed(np.arange(len(packed))[::2]) == packed[::2]


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "extreme"), [(4, 0.0), (5, 0.3)])
def test_sums_by_key_and_by_account_include_the_priced_legs_of_unpriced_accounts(seed, extreme):
    for book in history(seed, extreme):
        by_key, by_account = Counter(), dict.fromkeys(book.legs, 0)
        for name in book.legs.keys() - NAMES[:3]:
            for leg in book.legs[name]:
                if leg.kind is LegKind.PERP and leg.size:
                    key, gain = (leg.kind, leg.chain, leg.venue, leg.market), 0
                    if leg.market in book.marks.prices:
                        gain = leg_values(Engine(book.marks).rows([leg])[0])[LEG_EQUITY]
                    by_key[key] += gain
                    by_account[name] += gain
        positions = book.open_positions(book.without(NAMES[:3]))
        assert list(book.sum_by_key(LEG_EQUITY, positions).items()) == sorted(by_key.items())
        assert book.sum_by_account(LEG_EQUITY, positions).tolist() == list(by_account.values())


def test_a_health_factor_just_below_the_limit_is_exact():
    marks = support.marks(local=False)
    marks = Marks(marks.prices, {}, replace(marks.parameters, leg_cost=0), marks.ages)
    place = support.CHAINS[0], support.VENUES[0], symbol("SOL-USD"), LegKind.PERP
    book = Book(marks, dict.fromkeys(sorted(NAMES), (Leg(*place, 1, 2**62 // PPM - 1),)))
    assert 2**62 - PPM < book.margins[NAMES[0]].health_ppm < 2**62
    assert not book.mismatch


def test_a_value_is_cached_until_a_leg_a_rate_or_one_of_its_inputs_changes():
    marks, legs = support.marks(), {NAMES[0]: tuple(support.account_legs(random.Random(5), 9, 0))}
    same = Marks(marks.prices, marks.funding, marks.parameters, marks.ages)
    prices = {market: price * 2 for market, price in marks.prices.items()}
    first = Book(marks, legs)
    quiet = Book(same, legs, first, ())
    risen = Book(Marks(prices, marks.funding, marks.parameters, marks.ages), legs, quiet, ())
    one, other = object(), object()
    asked = [(first, one), (quiet, one), (quiet, other), (risen, other)]
    made = [book.cached("name", (key,), lambda at=at: at) for at, (book, key) in enumerate(asked)]
    assert made == [0, 0, 2, 3]


@pytest.mark.parametrize("scale", [1, 2**33 + 1, 2**70 + 1])
def test_totals_and_rankings_are_exact_at_any_size_and_after_a_change(scale):
    small, large = position(100 * scale, -3 * scale, SOL), position(-200 * scale, 9 * scale, SOL)
    parent = book_of([collateral(5)], [small], [collateral(7)])
    legs = {
        account(1): (small,),
        account(2): (collateral(7),),
        account(3): (collateral(1),),
        account(4): (large,),
    }
    book = Book(parent.marks, legs, parent, [account(0), account(3), account(4)])
    assert book.columns.totals() == (6 * scale + 8, 30 * scale, 15 * scale)
    assert book.exact(EQUITY).tolist() == [-3 * scale, 7, 1, 9 * scale]
    assert (book.equity(account(4)), book.mmr(account(4)), book.health_ppm(account(4))) == (
        9 * scale,
        10 * scale,
        500_000,
    )
    others = book.without([account(3), account(9)])
    assert list(book.largest(others)) == [account(4), account(1), account(2)]
    assert list(book.lowest_health(others)) == [account(1), account(4), account(2)]
    assert book.select(book.owners(book.open_positions(book.without([account(1)])))) == [account(4)]


@pytest.mark.parametrize("others", [1, 20])
def test_an_account_with_an_unpriced_leg_has_no_margin_and_is_not_liquidated(others):
    book = book_of(
        [position(1, -99), collateral(5)], *[[collateral(7)]] * others, valued_at=marks({ETH: 0})
    )
    for name in (account(0), account(99)):
        assert (
            book.equity(name)
            is book.mmr(name)
            is book.health_ppm(name)
            is book.margins.get(name)
            is None
        )
        assert not book.is_unhealthy(name)
        assert name not in book.margins
    assert list(book.margins) == list(book.accounts[1:])
    assert book.columns.legs[LEG_VALUE, :2].tolist() == [0, 5]
    assert book.columns.totals() == (7 * others, 0, 0)
    assert not book.columns.unhealthy.any()


@pytest.mark.parametrize(
    ("change", "equity"),
    [({}, 100), ({"payable": {A: 500_000}}, 50), ({"prices": {ETH: 2_100 * E8}}, 101)],
)
def test_a_book_shares_its_parents_columns_only_at_equal_marks(change, equity):
    parent = book_of([position(1, 100)])
    book = Book(parent.marks.replace(**change), parent.legs, parent, ())
    assert book.equity(account(0)) == equity
    assert (book.columns is parent.columns) == (not change)


@pytest.mark.parametrize("owed", [-1, 1])
def test_a_new_funding_index_alone_changes_the_columns(owed):
    parent = book_of([position(1, 100)])
    later = parent.marks.replace()
    later.funding = {(A, VENUE, ETH): owed * 10**12}
    assert Book(later, parent.legs, parent, ()).equity(account(0)) == 100 - owed


def test_without_a_list_of_changes_every_account_is_read_again():
    parent = book_of([collateral(5)])
    assert Book(parent.marks, {account(0): (collateral(6),)}, parent).equity(account(0)) == 6


@pytest.mark.parametrize(
    ("count", "is_vectorised"),
    [(FEW_ACCOUNTS - 1, False), (FEW_ACCOUNTS, True), (FEW_ACCOUNTS + 1, True)],
)
def test_only_many_accounts_use_the_vectorised_engine(monkeypatch, count, is_vectorised):
    monkeypatch.setattr(numpy_engine, "margins", margins := Mock(wraps=numpy_engine.margins))
    book_of(*[[collateral(5)]] * count)
    assert margins.called == is_vectorised


@pytest.mark.parametrize("view", range(3))
@pytest.mark.parametrize(("count", "checked"), [(1, 1), (2, 2), (6, 2)])
def test_each_view_compares_two_accounts_of_a_small_book(view, count, checked):
    mismatches = []
    for wrong in range(count):
        book = book_of(*[[collateral(5)]] * count)
        book.columns.legs[LEG_VALUE, wrong] = 4
        book.check(view)
        mismatches.append(book.mismatch.endswith("gave 4 where the reference engine gave 5"))
    assert sum(mismatches) == checked


def test_a_health_factor_that_unpayable_gains_bring_near_the_limit_is_exact():
    loss = HEALTH_LIMIT // PPM
    legs = [position(1, 2, SOL), position(0, -loss, chain=B)]
    book = book_of(*[legs] * 20, valued_at=marks().replace(payable={A: 0}))
    assert book.health_ppm(account(0)) == -loss * PPM


def test_sums_by_group_carry_beyond_64_bits():
    values = np.array([2**62 - 1, -1, 2**62 - 1, 2**62 - 1, -(2**32) - 1])
    assert sum_by(np.array([0, 2, 0, 0, 2]), values, 3) == [3 * 2**62 - 3, 0, -(2**32) - 2]


def test_the_exposure_to_a_bridge_is_the_collateral_behind_it_before_haircuts():
    book = book_of(
        [collateral(10**18 + 3 * 10**8, WETH, B), debt(9), position(9)],
        [collateral(3 * 10**8, WETH, B), collateral(10**30, chain=C), collateral(7)],
    )
    assert exposure(book.positions, book.marks) == (7, 10**30, 0, 2_000 * USD + 1)  # 0.6 + 0.6
