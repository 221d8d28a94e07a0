"""Public liquidation, fills and wind-downs give no caller a free option."""

from contextlib import suppress

import pytest

from tests.support.contracts import (
    BTC_USD,
    E8,
    ETH_USD,
    USD,
    Reverted,
    account_id,
    back_house,
    fill,
    give_credit,
    lose_keepers,
    perps_args,
    set_price,
    trade,
)


@pytest.mark.parametrize("caller", ["stranger", "trader"])
def test_public_liquidation_waits_until_the_keepers_are_gone(world, caller):
    trader, purse = account_id(world.actor("trader")), account_id(world.actor(caller), 1)
    give_credit(world, "trader", 20_500 * USD)
    trade(world, "trader", 100 * E8)
    give_credit(world, "trader", 1)
    world.call("Perps", "flag", trader)
    world.mine(20)
    liquidate = ("Perps", "liquidate_public", trader, ETH_USD, 100 * E8, purse)
    with world.reverts("perps: keepers are alive"):
        world.call(*liquidate, sender=caller)
    lose_keepers(world)
    world.mine(20)
    with world.reverts("perps: keepers are alive"):
        world.call(*liquidate, sender=caller)
    world.mine()
    assert world.call(*liquidate, sender=caller).value == 5_000 * USD


@pytest.mark.parametrize("later", [{"ETH": 2_030}, {"ETH": 1_970}, {"BTC": 50_000}])
@pytest.mark.parametrize(("price", "fills"), [(2_000, True), (2_100, False)])
def test_later_prices_do_not_decide_whether_an_order_fills(world, price, fills, later):
    give_credit(world, "trader", 26_500 * USD)
    trade(world, "trader", E8, BTC_USD)
    world.call("Perps", "order", 0, ETH_USD, 100 * E8, False, 0, sender="trader")
    world.mine()
    set_price(world, "ETH", price)
    for feed, dollars in [*later.items()] * 3:
        world.mine()
        set_price(world, feed, dollars)
    if fills:
        (filled,) = world.events(fill(world, "trader"), "Perps", "Filled")
        assert filled["price"] == price * E8
    else:
        with world.reverts("perps: above the credit"):
            fill(world, "trader")


def test_no_gas_limit_cancels_an_order(world):
    trader = account_id(world.actor("trader"))
    give_credit(world, "trader", 1_000 * USD)
    world.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    world.mine()
    set_price(world, "ETH", 2_000)
    for gas in range(20_000, 400_000, 20_000):
        with suppress(Reverted):
            world.call("Perps", "fill", trader, account_id(world.actor("filler")), gas=gas)
    assert world.call("Perps", "position", trader, ETH_USD).value[0] == E8


def test_a_long_sequencer_outage_does_not_retire_a_feed(world):
    uptime = world.deploy("DevFeed", "uptime", 0, alias="Sequencer")
    world.deploy("Perps", *perps_args(world, sequencer=uptime))
    back_house(world)
    give_credit(world, "trader", 1_000 * USD)
    trade(world, "trader", E8)
    world.mine(1, 4 * 86_400)
    world.call("Sequencer", "set_answer", 0, sender="deployer")  # up again since now
    wind_down = ("Perps", "wind_down", account_id(world.actor("trader")), ETH_USD)
    with world.reverts("perps: just after an outage"):
        world.call(*wind_down)
    world.mine(1, 1_800)
    world.call(*wind_down)
    assert world.call("Perps", "position", *wind_down[2:]).value[0] == 0
