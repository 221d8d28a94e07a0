"""Exact cases of the value that flows may trade. One unit of ETH is worth 20 µUSD."""

from dataclasses import replace

import pytest

from keeper.snapshot.flow_state import CountedClose, FlowState
from keeper.snapshot.forgery import Forgery
from keeper.snapshot.settlement import reductions
from keeper.snapshot.settlement.reductions import Windows, is_tradable, traded_values
from tests.support.models.clearing import (
    E8,
    ETH,
    UNIT,
    USD,
    WETH,
    A,
    B,
)
from tests.support.models.logged_context import (
    NOW,
    PARAMETERS,
    balance,
    closing,
    context,
    opening,
    padded,
    payment,
    position,
    priced,
)
from tests.support.models.orders import CURRENT, OUTSIDER, USER

ACCOUNT, WINDOW = CURRENT.account(USER), NOW // 30
LIMIT = PARAMETERS.liquidation.window_value
FORGED = {"forgery": Forgery(recipients={ACCOUNT: NOW + 1})}


@pytest.mark.parametrize(
    ("legs", "values"),
    [
        ([payment(A, USER), opening(USER, 7)], {B: 141}),  # 7 · 20.01, rounded up
        ([opening(USER, 7), opening(OUTSIDER, -7), opening(USER, 100, A)], {B: 282, A: 2_001}),
        ([closing(USER, 49)], {B: 981}),
        ([closing(USER, 51)], {B: 1_001}),  # the position has only 50
        ([closing(USER, 51, A)], {A: 0}),
        ([replace(closing(USER, 51), receiver=padded(1))], {B: 0}),  # another account of the owner
    ],
)
def test_trades_are_valued_by_market_and_rounded_up(legs, values):
    view = context(balance(ACCOUNT, USD), position(ACCOUNT, -50), prices=priced(2_001 * E8))
    assert traded_values(view, legs) == {(chain, ETH): value for chain, value in values.items()}


@pytest.mark.parametrize(
    ("leg", "view", "expected"),
    [
        (payment(A, USER), {}, True),
        (opening(USER, LIMIT // 20), {}, True),
        (opening(USER, LIMIT // 20 + 1), {}, False),
        (opening(USER, LIMIT), {"prices": priced(stale=ETH)}, True),
        (replace(closing(USER, 1), vault=bytes(20)), {}, False),
        (replace(closing(USER, 1), vault=b"\xff" * 20), {}, False),
        (replace(closing(USER, 1), market=WETH), {}, False),
        (opening(USER, 1), FORGED, False),
        (closing(USER, 1), FORGED, True),
        (opening(USER, 1), {"prices": priced(1_500 * E8)}, False),  # the account has lost its 500
        (closing(USER, 1), {"prices": priced(1_500 * E8)}, True),
    ],
)
def test_a_trade_needs_a_known_market_and_an_opening_needs_a_sound_account(leg, view, expected):
    logs = balance(ACCOUNT, 500 * USD), position(ACCOUNT, UNIT)
    assert is_tradable(context(*logs, **view), [leg]) is expected


@pytest.mark.parametrize(
    ("window", "before", "fits", "after"),
    [
        (WINDOW, LIMIT - 140, True, LIMIT),
        (WINDOW, LIMIT - 139, False, LIMIT - 139),
        (WINDOW - 1, LIMIT, True, 140),
        (WINDOW + 1, LIMIT, True, 140),
    ],
)
def test_a_trade_of_140_takes_what_is_left_of_the_current_window(window, before, fits, after):
    windows = Windows(context(), FlowState(windows=((B, ETH, window, before),)))
    assert windows.reserve([opening(USER, 7)]) is fits
    assert windows.rows() == ((B, ETH, WINDOW, after),)


@pytest.mark.parametrize("prices", [{}, priced(stale=ETH)])
def test_no_trade_fits_without_a_fresh_price(prices):
    assert not Windows(context(prices=prices), FlowState()).reserve([opening(USER, 7)])


@pytest.mark.parametrize(
    ("before", "size", "counted", "after"),
    [
        ((WINDOW - 1, 50, 50), 50, 30, (30, 50)),
        ((WINDOW + 1, 50, 50), 50, 30, (30, 50)),
        ((WINDOW, 23, 50), 50, 27, (50, 50)),
        ((WINDOW, 23, 50), 27, 27, (50, 50)),
        ((WINDOW, 50, 50), 50, 0, (50, 50)),
        ((WINDOW, 50, 50), 61, 11, (61, 61)),
    ],
)
def test_a_close_of_30_counts_as_far_as_earlier_closes_leave_the_position(
    before, size, counted, after
):
    state = FlowState(closes=(CountedClose(B, ETH, ACCOUNT, *before),))
    windows = Windows(context(position(ACCOUNT, size)), state)
    assert windows.reserve([closing(USER, 30), closing(OUTSIDER, 30)])
    assert windows.rows() == ((B, ETH, WINDOW, 20 * counted),)
    assert windows.closes() == (CountedClose(B, ETH, ACCOUNT, WINDOW, *after),)


@pytest.mark.parametrize(("places", "counted"), [(1, 50), (0, 90)])
def test_closes_that_the_state_does_not_record_count_in_full(monkeypatch, places, counted):
    monkeypatch.setattr(reductions, "MAX_COUNTED_CLOSES", places)
    windows = Windows(context(position(ACCOUNT, 50)), FlowState())
    assert windows.reserve([closing(USER, 30)] * 3)
    assert windows.rows() == ((B, ETH, WINDOW, 20 * counted),)
