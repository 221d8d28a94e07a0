"""A feed that is switched off locks no position, order or reserved credit.

Chainlink retires a feed by setting its proxy's aggregator to the zero address, so that every read
reverts (github.com/reserve-protocol/protocol/pull/886).
"""

from contextlib import contextmanager, suppress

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
    hexed,
    republish_prices,
    set_price,
    trade,
)

pytestmark = pytest.mark.usefixtures("py_evm")

DAY = 86_400
REVERTS, RETURNS_NOTHING, RETURNS_ZEROS = "5f5ffd", "00", "60a05ff3"


@contextmanager
def failed_feed(env, code=REVERTS):
    feed = hexed(env.at["ETH feed"])
    working = env.boa_env.get_code(feed)
    env.boa_env.set_code(feed, bytes.fromhex(code))
    yield
    env.boa_env.set_code(feed, working)


def opened(env, actor, size=E8, market=ETH_USD):
    give_credit(env, actor, 10_000 * USD)
    trade(env, actor, size, market)
    env.mine()
    return account_id(env.actor(actor))


@pytest.mark.parametrize("code", [REVERTS, RETURNS_NOTHING, RETURNS_ZEROS])
@pytest.mark.slow
def test_positions_close_after_three_days_at_the_venues_last_price(env, code):
    long, short = opened(env, "long"), opened(env, "short", -E8)
    set_price(env, "ETH", 2_100)
    env.call("Perps", "settle", long, ETH_USD)
    env.mine(1, 9 * DAY)
    with failed_feed(env, code):
        env.call("Perps", "wind_down", long, ETH_USD)
        env.mine(1, 3 * DAY)
        with env.reverts("perps: feed is still active"):
            env.call("Perps", "wind_down", long, ETH_USD)
        for account, dollars in ((long, 99), (short, -101)):
            env.mine()
            env.call("Perps", "wind_down", account, ETH_USD)
            realised = env.call("Perps", "realised", account).value
            assert realised == pytest.approx(dollars * USD, abs=10)
    assert env.call("Perps", "at_risk").value == 0


def test_a_price_between_two_failures_restarts_the_wait(env):
    account = opened(env, "trader")
    for _ in range(2):
        with failed_feed(env):
            env.call("Perps", "wind_down", account, ETH_USD)
        republish_prices(env)
        env.call("Perps", "settle", account, ETH_USD)
        env.mine(1, 4 * DAY)
    assert env.call("Perps", "position", account, ETH_USD).value[0] == E8


@pytest.mark.slow
def test_a_pending_order_ends_and_frees_the_queue_and_its_reserved_credit(env):
    opened(env, "trader", market=BTC_USD)
    env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    with failed_feed(env):
        env.mine(1, 3_601)
        with env.reverts("perps: feed unavailable"):
            fill(env, "trader")
        set_price(env, "BTC", 60_000)
        trade(env, "trader", E8 // 2, BTC_USD)
    assert env.call("Perps", "at_risk").value == 45_000 * USD


@pytest.mark.slow
def test_too_little_gas_does_not_pass_for_a_failed_feed(env):
    account = opened(env, "trader")
    env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    republish_prices(env)
    env.mine(1, 3_601)
    for gas in range(2_000, 30_000, 1_000):
        with pytest.raises(Reverted):
            env.call("Perps", "wind_down", account, ETH_USD, gas=gas)
        with suppress(Reverted):
            env.call("Perps", "fill", account, account, gas=gas)
    fill(env, "trader")


@pytest.mark.parametrize("closes", [False, True])
@pytest.mark.slow
def test_a_second_failure_after_a_wind_down_waits_three_days_again(env, closes):
    first, second = opened(env, "first"), opened(env, "second", 2 * E8)
    with failed_feed(env):
        for _ in range(2):
            env.mine(1, 4 * DAY)
            env.call("Perps", "wind_down", first, ETH_USD)
    republish_prices(env)
    back_house(env, nonce=2)
    give_credit(env, "second", 10_000 * USD)
    trade(env, "second", E8, closes=closes)
    with failed_feed(env):
        env.call("Perps", "wind_down", second, ETH_USD)
        with env.reverts("perps: feed is still active"):
            env.call("Perps", "wind_down", second, ETH_USD)
