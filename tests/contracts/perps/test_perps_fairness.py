"""Public liquidation, fills and wind-downs give no caller a free option."""

from contextlib import suppress

import pytest

from tests.support.contracts import (
    E8,
    ETH_USD,
    USD,
    Reverted,
    account_id,
    back_house,
    give_credit,
    lose_keepers,
    perps_args,
    set_price,
    trade,
)


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["outsider", "trader"])
def test_public_liquidation_waits_until_the_keepers_are_gone(env, caller):
    trader, purse = account_id(env.actor("trader")), account_id(env.actor(caller), 1)
    give_credit(env, "trader", 20_500 * USD)
    trade(env, "trader", 100 * E8)
    give_credit(env, "trader", 1)
    env.call("Perps", "flag", trader)
    env.mine(20)
    liquidate = ("Perps", "liquidate_public", trader, ETH_USD, 100 * E8, purse)
    with env.reverts("perps: keepers still active"):
        env.call(*liquidate, sender=caller)
    lose_keepers(env)
    env.mine(20)
    with env.reverts("perps: keepers still active"):
        env.call(*liquidate, sender=caller)
    env.mine()
    assert env.call(*liquidate, sender=caller).value == 5_000 * USD


@pytest.mark.slow
@pytest.mark.usefixtures("py_evm")
def test_no_gas_limit_cancels_an_order(env):
    trader = account_id(env.actor("trader"))
    give_credit(env, "trader", 1_000 * USD)
    env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    env.mine()
    set_price(env, "ETH", 2_000)
    for gas in range(20_000, 400_000, 20_000):
        with suppress(Reverted):
            env.call("Perps", "fill", trader, account_id(env.actor("filler")), gas=gas)
    assert env.call("Perps", "position", trader, ETH_USD).value[0] == E8


def test_a_long_sequencer_outage_does_not_retire_a_feed(env):
    uptime = env.deploy("DevFeed", "uptime", 0, alias="Sequencer")
    env.deploy("Perps", *perps_args(env, sequencer=uptime))
    back_house(env)
    give_credit(env, "trader", 1_000 * USD)
    trade(env, "trader", E8)
    env.mine(1, 4 * 86_400)
    env.call("Sequencer", "set_answer", 0, sender="deployer")  # up again since now
    wind_down = ("Perps", "wind_down", account_id(env.actor("trader")), ETH_USD)
    with env.reverts("perps: sequencer grace period"):
        env.call(*wind_down)
    env.mine(1, 1_800)
    env.call(*wind_down)
    assert env.call("Perps", "position", *wind_down[2:]).value[0] == 0
