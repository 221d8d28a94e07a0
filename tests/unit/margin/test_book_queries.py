"""The sums and rankings of small books, and when a book evaluates its accounts again."""

from unittest.mock import Mock

import numpy as np
import pytest

from keeper.common.units import PPM
from keeper.margin import numpy_engine
from keeper.margin.audit.report import exposure
from keeper.margin.book import FEW_ACCOUNTS, Book
from keeper.margin.columns import EQUITY, LEG_VALUE, sum_by
from keeper.margin.engine import HEALTH_LIMIT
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
