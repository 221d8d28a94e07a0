"""Columns are clamped, filtered and spliced without losing an account's figures."""

import numpy as np
import pytest

from keeper.margin import positions
from keeper.margin.columns import Margins, clamp
from keeper.margin.engine import HEALTH_LIMIT
from tests.support.models.round_margins import SOL, account, book_of, collateral, position


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize(("excess", "kept"), [(-1, -1), (0, 0), (1, 0)])
def test_amounts_are_clamped_alike_on_both_sides(sign, excess, kept):
    assert clamp([5, sign * (HEALTH_LIMIT + excess)]) == [5, sign * (HEALTH_LIMIT + kept)]


@pytest.mark.parametrize(
    ("size", "equity", "is_near"),
    [(1_000, 100, False), (1_000, 99, False), (1_000, 98, True), (1, 1, True), (0, -1, False)],
)
def test_an_account_is_near_liquidation_below_the_limit(size, equity, is_near):
    """A thousand units require 90, and 1.1 times that is 99."""
    assert book_of([position(size, equity, SOL)]).columns.near(1_100_000).tolist() == [is_near]


def test_a_selection_keeps_the_accounts_figures_and_no_legs():
    book = book_of([collateral(5)], [collateral(6)], [collateral(7)])
    chosen = book.columns.of(np.array([True, False, True]))
    assert chosen.equity.tolist() == [5, 7]
    assert chosen.legs.size == Margins.empty(2).legs.size == 0


@pytest.mark.parametrize("amount", [7, 3**70], ids=["small", "beyond 64 bits"])
@pytest.mark.parametrize("number", range(9))
def test_a_new_or_changed_account_takes_its_sorted_place(number, amount):
    before = {account(odd): [collateral(odd * amount)] for odd in (1, 3, 5, 7)}
    after = before | {account(number): [collateral(1), position(-amount)]}
    book, _ = positions.build(before).updated(after, [account(number)])
    assert [(name, book.legs(index)) for index, name in enumerate(book.accounts)] == sorted(
        after.items()
    )


@pytest.mark.parametrize("amount", [2**64 - 1, 2**64, 2**65 - 1, 2**65, 2**90 - 1, 2**90])
def test_a_packed_balance_carries_into_its_upper_word(amount):
    book = positions.build({account(0): [collateral(amount)]})
    assert book.packed(np.arange(1)) == [collateral(amount).pack()]
