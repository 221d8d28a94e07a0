"""An owner cannot drop a priced opening for free, and a stale market blocks no other market."""

import pytest

from tests.support.contracts import (
    BTC_USD,
    E8,
    ETH_USD,
    USD,
    account_id,
    back_house,
    fill,
    give_credit,
    perps_args,
    set_price,
    trade,
)


def order(env, actor, size, market=ETH_USD, closes=False):
    env.call("Perps", "order", 0, market, size, closes, 0, sender=actor)
    return account_id(env.actor(actor))


@pytest.mark.parametrize(("payee", "cost"), [("trader", 105), ("member", 106)])
def test_an_owner_cannot_make_an_opening_fit_by_filling_it_itself(env, payee, cost):
    env.deploy("Perps", *perps_args(env, fill_fee=USD))
    back_house(env)
    give_credit(env, "trader", 21_105 * USD)
    account = order(env, "trader", 100 * E8)
    env.mine()
    set_price(env, "ETH", 2_100)
    env.call("Perps", "fill", account, account_id(env.actor(payee)))
    assert env.call("Perps", "position", account, ETH_USD).value[0] == 0
    assert env.call("Perps", "realised", account).value == -cost * USD


def test_an_opening_that_a_second_account_displaces_pays_the_trading_fee(env):
    back_house(env, 10_000 * USD, 2)
    for actor in ("trader", "twin"):
        give_credit(env, actor, 10_000 * USD)
    account = order(env, "trader", 10 * E8)
    trade(env, "twin", 1)
    with env.reverts("perps: insufficient pool credit"):
        fill(env, "trader")
    assert env.call("Perps", "realised", account).value == -10 * USD
    with env.reverts("perps: insufficient pool credit"):
        order(env, "trader", 10 * E8)


def test_orders_in_a_stale_market_end_once_another_market_waits(env):
    give_credit(env, "trader", 10_000 * USD)
    trade(env, "trader", 2 * E8)
    trade(env, "trader", E8, BTC_USD)
    env.mine(1, 2 * 86_400)
    for market in (ETH_USD, ETH_USD, BTC_USD):
        env.mine(1, 600)
        account = order(env, "trader", E8, market, closes=True)
        with env.reverts("perps: price not yet available"):
            fill(env, "trader")
    env.mine(1, 41)
    set_price(env, "BTC", 60_000)
    for _ in range(2):
        with env.reverts("perps: feed unavailable"):
            fill(env, "trader")
    fill(env, "trader")
    assert env.call("Perps", "position", account, BTC_USD).value[0] == 0


def test_no_opening_queues_behind_an_order_after_a_sequencer_outage(env):
    uptime = env.deploy("DevFeed", "uptime", 0, alias="Sequencer")
    env.deploy("Perps", *perps_args(env, sequencer=uptime))
    back_house(env)
    give_credit(env, "trader", 1_000 * USD)
    order(env, "trader", 1, BTC_USD)
    with env.reverts("perps: order pending"):
        order(env, "trader", E8)
