"""Transfers for an isolated position, which pass through the cross account."""

from decimal import Decimal

import pytest
import trio

from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.adapters.hyperliquid_isolated import retained_by_cross
from keeper.guard.margin.state import MarginState
from keeper.venues.hyperliquid.accounts import PORTFOLIO, UNIFIED, UserState
from keeper.venues.margin_account import MarginAccount, MarginHolding
from tests.support.guard.pairs import KEEPER, LONG, SHORT, PairEnv


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "master"), [("default", ""), ("default", LONG), (UNIFIED, ""), (PORTFOLIO, "")]
)
@pytest.mark.parametrize(
    ("equity", "protected", "rescued"),
    [(0, True, True), (35_000, False, False), (42_000, False, True), (50_000, False, True)],
)
async def test_a_transfer_leaves_only_if_the_cross_account_passes_it_on(
    autojump_clock, mode, master, equity, protected, rescued
):
    env = PairEnv()
    exchange, owner = env.exchange, env.exchange.traders[SHORT]
    owner.mode, owner.master = mode, master
    exchange.deposit(KEEPER, 10_000)
    exchange.deposit(LONG, 1)  # the venue knows a master only after a deposit
    if equity:
        exchange.deposit(SHORT, equity)
        exchange.open(SHORT, "BTC", 5)
    exchange.open(SHORT, "ETH", 10, 2_000)
    key = env.guard(SHORT, "hyperliquid/ETH").key
    await env.approve(SHORT, master)
    venue = HyperliquidVenue(env.context(), env.wire.client())
    await venue.agent(b"")
    async with env.running(venue=venue) as guard:
        await trio.sleep(5)
        protection = guard.status_of(key).protection
        assert (protection.state.value == "protected") is protected
        assert ("cross account" in protection.reason) is not protected
        env.set_mark("ETH", 1_920)
        await trio.sleep(15)
    assert (owner.positions["ETH"].margin > 2_500) is rescued
    assert rescued or exchange.traders[KEEPER].cash[""] == 10_000
    env.store.database.close()


@pytest.mark.parametrize(("initial", "dollars"), [(30_100, 100), (31_000, 1_000), (20_000, 0)])
def test_margin_that_the_venue_keeps_is_added_to_a_transfer(initial, dollars):
    def account(coin, value, equity):
        holding = MarginHolding(coin, coin, Decimal(1), Decimal(value))
        return MarginAccount("hyperliquid", coin, (holding,), Decimal(equity))

    row = {"position": {"coin": "BTC", "marginUsed": str(initial)}}
    user = UserState("default", {"": {"assetPositions": [row]}})
    position, cross = MarginState(account("ETH", 20_000, 800)), account("BTC", 90_000, 30_000)
    assert retained_by_cross(position, cross, user)[0] == dollars * 10**6
