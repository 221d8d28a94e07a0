"""The covered fall is where a loan is liquidated when the planner follows real prices."""

from dataclasses import replace

import pytest

from keeper.common.units import PPM, USD
from keeper.guard.history import Usage
from keeper.guard.planner import PlannedAccount, Shortage, covered_fall, plan
from keeper.guard.planner.cover import shocked_account
from keeper.guard.rescue import GuardSettings
from keeper.guard.sale_cover import default_slippage_ppm
from tests.unit.guard.planner.sample_loans import HERE, SELL, decide, loan, mixed_loan, token


def planned(held, owed, funds, limit, price=1.0, spent=0):
    """Plan for amounts in today's dollars, at a multiple of today's price of WETH."""

    def value(symbol, dollars):
        return round(dollars * (price if symbol == "WETH" else 1))

    position = mixed_loan(
        [token(name, value(name, amount)) for name, amount in owed.items()],
        [token(name, value(name, amount), 800_000) for name, amount in held.items()],
    )
    symbol, dollars, supplies = funds
    source = replace(HERE, capacity=10**13, asset=symbol, threshold_ppm=800_000 * supplies)
    settings = GuardSettings(PPM, 1_500_000, limit * USD)
    account = PlannedAccount(settings, position, [source], Usage(spent=spent))
    return position, plan([account], {"here": value(symbol, dollars) * USD})[0]


LONG, SHORT = ({"WETH": 200_000}, {"USDC": 100_000}), ({"USDC": 200_000}, {"WETH": 100_000})


@pytest.mark.slow
@pytest.mark.parametrize("limit", [0, 40_000, 500_000])
@pytest.mark.parametrize(
    ("held", "owed", "funds"),
    [
        (*LONG, ("USDC", 60_000, False)),
        (*LONG, ("WETH", 90_000, False)),
        (*LONG, ("WETH", 90_000, True)),
        (*SHORT, ("WETH", 60_000, False)),
        (*SHORT, ("USDC", 90_000, False)),
        (*SHORT, ("USDC", 90_000, True)),
        ({"WETH": 150_000, "USDT": 50_000}, {"USDC": 100_000}, ("USDC", 30_000, False)),
    ],
)
def test_the_forecast_agrees_with_a_gradual_move(held, owed, funds, limit):
    promised = covered_fall(*planned(held, owed, funds, limit))
    held, owed, (symbol, dollars, supplies), spent = dict(held), dict(owed), funds, 0
    (debt,) = owed
    for fall in range(0, PPM, 4_000):
        price = (1 - fall / PPM) ** (-1 if debt == "WETH" else 1)
        position, decision = planned(held, owed, (symbol, dollars, supplies), limit, price, spent)
        if position.health_ppm < PPM:
            break
        for action in decision.actions:
            today = {"WETH": action.amount / USD / price, "USDC": action.amount / USD}
            dollars, spent = dollars - today[symbol], spent + action.amount
            if supplies:
                held[symbol] += today[symbol]
            else:
                owed[debt] -= today[debt]
    assert promised == pytest.approx(fall, abs=6_000)


def test_a_shorts_rescue_is_sized_at_the_price_of_its_trigger():
    position, decision = planned(*SHORT, ("WETH", 90_000, False), 30_000)
    assert position.at_health(1_120_000).debts[0].price == pytest.approx(10**8 / 0.7, rel=1e-5)
    assert (decision.full_rescue // USD, decision.shortage) == (36_190, Shortage.LIMIT)


@pytest.mark.parametrize(("fall", "sells"), [(100_000, False), (200_000, True)])
def test_a_fall_past_the_stop_price_shows_the_sale(fall, sells):
    stop = replace(SELL, asset="WETH", capacity=20_000 * USD, stop_ppm=825_000)
    account = PlannedAccount(GuardSettings(PPM, 1_500_000, 0), loan(1_660_000), [stop])
    (decision,) = plan([shocked_account(account, fall)], {})
    assert ("stop price: raise $16,000 with WETH, and repay $10,000" in decision.why) is sells


def test_a_swap_counts_for_what_a_supply_cap_leaves_of_the_same_funds():
    swap = replace(HERE, id="swap", funds="ether", cost_ppm=3_000)
    supply = replace(HERE, funds="ether", threshold_ppm=800_000, capacity=1_000 * USD)
    assert (
        decide(1_300_000, [supply, swap], reserves={"here": 4_000 * USD}).available == 3_500 * USD
    )
    full = replace(supply, unusable="the cap is reached")
    assert not decide(1_300_000, [full, swap]).unusable
    assert decide(1_300_000, [full, replace(swap, capacity=100 * USD)]).unusable


@pytest.mark.parametrize(
    ("penalty", "slippage"), [(10_000, 10_000), (50_000, 37_000), (150_000, 50_000)]
)
def test_the_default_slippage_of_a_sale_follows_the_penalty(penalty, slippage):
    assert default_slippage_ppm(replace(loan(PPM), penalty_ppm=penalty)) == slippage
