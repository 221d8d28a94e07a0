"""The prices at which unsigned orders act, for a loan of $12,000 against 10 ether at $2,000."""

from decimal import Decimal

import pytest

from keeper.guard.setup.outlook import outlooks
from keeper.guard.setup.signing.form import form_of
from tests.unit.guard.setup.owner import Owner
from tests.unit.guard.setup.sample_funds import (
    A_TOKEN,
    ACCOUNT,
    ARBITRUM,
    POOL,
    USD,
    held,
    planned,
    planner,
)


def prices(plans, orders, loans=1):
    one = outlooks([(plans.position, ACCOUNT.settings, orders, 0)] * loans)[0]
    assert (one.symbol, one.unit, one.price) == ("WETH", "USD", 2_000)
    assert round(one.liquidation_price) == 1_446
    return [price and round(price) for price in (one.acts_at, one.sells_at, one.guarded_price)]


@pytest.mark.parametrize(
    ("funds", "loans", "expected"),
    [
        (held("USDC", 0), 1, [None, None, 1_446]),
        (held("USDC", 6_000), 1, [1_619, None, 723]),
        (held("USDC", 6_000), 2, [1_619, None, 1_084]),
        (held("USDC", 6_000, ARBITRUM), 1, [1_619, None, 723]),
        (held("USDC", 90_000), 1, [1_619, None, 241]),
        (held("WETH", 5_000), 1, [1_619, None, 1_157]),
    ],
)
def test_funds_lower_the_liquidation_price(funds, loans, expected):
    plans = planner(funds)
    assert prices(plans, planned(plans), loans) == pytest.approx(expected, abs=1)


@pytest.mark.parametrize(("stop", "price"), [(0, 1_590), (1_700, 1_700)])
def test_a_sale_leaves_no_liquidation_price(stop, price):
    deposit = held("WETH", 20_000, token=A_TOKEN, pool=POOL)
    plans = planner(deposit, sell="WETH", stop_loss=Decimal(stop))
    assert prices(plans, [plans.sale()]) == [price, price, None]


@pytest.mark.parametrize(("stop", "state"), [(1_450, "act"), (1_465, "soon"), (1_700, "fine")])
def test_the_chart_is_green_only_for_a_stop_loss_that_the_keeper_counts_on(stop, state):
    plan = Owner().plan(stop_loss=Decimal(stop))
    (card,) = form_of(plan, plan, None)["loans"]
    assert (card["state"], card["stop"]["range"]["min"]) == (state, "1465")


@pytest.mark.parametrize("stop", [1_450, 1_460, 1_465, 1_700])
def test_the_chart_shows_every_accepted_stop_loss_once(stop):
    plan = Owner().plan(stop_loss=Decimal(stop))
    (card,) = form_of(plan, plan, None)["loans"]
    sales = [mark for mark in card["chart"]["marks"] if mark["kind"] in ("sells", "stops")]
    assert [mark["price"] for mark in sales] == [f"${stop:,}"]


def test_the_page_counts_what_rescues_have_used_of_the_limits():
    owner = Owner(held("USDC", 90_000))
    owner.sign(daily_limit=5_000 * USD)
    owner.change(spent=4_768 * USD)
    owner.change_orders(daily_left=232 * USD)
    (card,) = form_of(owner.plan(), owner.plan(), None)["loans"]
    assert card["state"] == "soon"
    assert card["outcome"].endswith("Your choices allow $232.")
