"""Unusual accounts are exact, and ordinary ones never need the slow reference engine."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from keeper.margin import batch, positions
from keeper.margin.columns import EQUITY, LEG_EQUITY
from tests.support.models.round_margins import (
    BTC,
    E8,
    ETH,
    MARGIN,
    SOL,
    USDC,
    A,
    B,
    account,
    collateral,
    debt,
    marks,
    position,
)


@pytest.fixture(params=[batch.NUMPY, batch.PYTHON])
def engine(request):
    return request.param


def evaluate(valued_at, *accounts, engine=batch.NUMPY):
    book = positions.build({account(number): legs for number, legs in enumerate(accounts)})
    return batch.evaluate_book(book, valued_at, engine)


@pytest.mark.parametrize("digits", [18, 19, 20, 27, 28])
def test_a_huge_balance_of_a_nearly_worthless_token_is_exact(engine, digits):
    margins = evaluate(marks({USDC: 1}), [collateral(10**digits - 1)], engine=engine)
    assert margins.amounts(0)[EQUITY] == 10 ** (digits - 8) - 1


@pytest.mark.parametrize(("step", "notional"), [(-1, 1), (0, 1), (1, 2)])
def test_the_last_digit_of_a_price_rounds_a_notional_up(engine, step, notional):
    long, short = [position(1, 0, SOL)], [position(-1, 0, SOL)]
    margins = evaluate(marks({SOL: 100 * E8 + step}), long, short, engine=engine)
    assert margins.gross.tolist() == [notional, notional]


def test_a_hedge_spans_neither_underlyings_nor_accounts(engine):
    underlyings = (*MARGIN.underlyings, replace(MARGIN.underlyings[-1], symbol=b"fifth"))
    legs = [position(50), position(-2, 0, BTC), position(1_000, 0, SOL)]  # 1,000 µUSD each
    opposite = [replace(leg, size=-leg.size) for leg in legs]
    valued_at = marks(underlyings=underlyings, scenarios=((0, 0, 0),))
    margins = evaluate(valued_at, legs, opposite, legs, opposite, engine=engine)
    assert margins.requirement.tolist() == [30 + 30 + 50] * 4


def test_a_single_unit_hedges(engine):
    legs = [position(1, 0, BTC), position(-1, 0, BTC, B)]
    assert evaluate(marks(), legs, engine=engine).requirement.tolist() == [13]  # 2.5 % of 500


@pytest.mark.parametrize(("gain", "equity"), [(-1, -1), (0, 0), (1, 0)])
def test_an_empty_pool_cancels_a_gain_but_no_loss(engine, gain, equity):
    margins = evaluate(marks().replace(payable={A: 0}), [position(1, gain)], engine=engine)
    assert margins.equity.tolist() == [equity]


@pytest.mark.parametrize(
    ("valued_at", "leg_equities"),
    [
        (marks().replace(payable={A: 500_000}), [5, -3, 8, 9]),
        (marks({ETH: 0}), [5, -3, 0, 0]),
        (marks({USDC: 0}), [0, 0, 8, 9]),
    ],
    ids=["insolvent pool", "unpriced market", "unpriced token"],
)
def test_an_outage_sends_no_account_to_the_reference_engine(monkeypatch, valued_at, leg_equities):
    monkeypatch.setattr(batch, "Engine", reference := Mock(wraps=batch.Engine))
    margins = evaluate(valued_at, [collateral(5)], [debt(3)], [position(1, 8)], [position(-1, 9)])
    assert margins.legs[LEG_EQUITY].tolist() == leg_equities
    reference.assert_not_called()
