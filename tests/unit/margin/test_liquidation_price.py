"""The real rules open a liquidation task within 0.1 % of the price that a trader is shown."""

from dataclasses import replace

import pytest

from keeper.margin.engine import Engine
from keeper.snapshot.reports.answers import VenueChange
from keeper.trader.account.keepers.view import KeepersView, first_liquidation_price
from tests.support.models.clearing import ETH, UNIT, USD, USDC, WETH, A, B, trader
from tests.support.models.slow_finality import SlowNetwork

OWNER = trader(1)


def holding(asset, amount, sizes):
    network = SlowNetwork(final_s=960)
    network.fund_pools()  # a gain counts only as far as its pool can pay
    network.deposit(OWNER, A, amount, asset)
    for chain, size in sizes.items():
        network.chains[chain].set_position(
            OWNER, ETH, size * UNIT, -network.value(ETH, size * UNIT)
        )
    network.settle_in()
    return network


def shown(network):
    legs = network.snapshot.legs[OWNER]
    view = KeepersView(Engine(network.snapshot.book.marks), legs)
    return first_liquidation_price(view, legs, ETH)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("asset", "amount", "sizes", "direction"),
    [
        (USDC, 10_000 * USD, {B: 22}, -1),
        (USDC, 10_000 * USD, {B: -22}, 1),
        (WETH, 5 * 10**18, {B: 15}, -1),
        (USDC, 10_000 * USD, {A: 10, B: -30}, 1),
    ],
    ids=["long", "short", "ether as collateral", "partial hedge"],
)
def test_keepers_liquidate_just_beyond_the_shown_price(asset, amount, sizes, direction):
    network = holding(asset, amount, sizes)
    price = shown(network)
    for thousandths, has_task in ((-direction, False), (direction, True)):
        network.prices |= dict.fromkeys((ETH, WETH), price * (1_000 + thousandths) // 1_000)
        network.step()
        network.step()
        assert bool(network.competition.tasks) == has_task
        assert shown(network) == pytest.approx(price, rel=1e-6)


def test_a_long_without_leverage_has_no_liquidation_price():
    assert shown(holding(USDC, 10_000 * USD, {B: 4})) is None


def test_unreported_answers_do_not_lower_the_keepers_health():
    network = holding(USDC, 10_000 * USD, {A: 10, B: -10})
    engine, legs = Engine(network.snapshot.book.marks), network.snapshot.legs[OWNER]
    (short,) = (leg for leg in legs if leg.size < 0)
    (dollars,) = (leg for leg in legs if leg.market == USDC)
    half = replace(short, size=short.size // 2, quote=short.quote // 2)
    answered = KeepersView(engine, legs, [dollars], [VenueChange([half], 0)])
    assert answered.margin() == KeepersView(engine, legs).margin()
