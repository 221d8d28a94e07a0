"""Hyperliquid's rate limit, asset ids and spot balances."""

from decimal import Decimal

import pytest
import trio

from keeper.venues.hyperliquid.accounts import UNIFIED, UserState, spot_account, spot_prices
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.venues.hyperliquid.markets import PerpMarkets, markets_of
from tests.support.servers.transport import json_response

SPOT_META = {
    "tokens": [{"index": 7, "szDecimals": 2}],
    "universe": [{"name": "@1", "tokens": [7, 0], "index": 1}],
}
PRICES = spot_prices(SPOT_META, {"@1": "25.5"})
BALANCES = [
    {"coin": "USDC", "token": 0, "total": "100"},
    {"coin": "HYPE", "token": 7, "total": "4"},
    {"coin": "PURR", "token": 1, "total": "0"},
]


async def answer(request):
    return json_response({"status": "ok"})


@pytest.mark.parametrize(
    ("kind", "weight"),
    [
        *((kind, 2) for kind in ("clearinghouseState", "spotClearinghouseState", "orderStatus")),
        *((kind, 2) for kind in ("allMids", "l2Book", "exchangeStatus")),
        ("userRole", 60),
        ("extraAgents", 20),
    ],
)
async def test_background_reads_stop_at_a_weight_of_950(autojump_clock, kind, weight):
    client = HyperliquidClient(transport=answer)
    for _ in range(950 - weight):
        await client.exchange({})  # an action weighs 1
    for headroom in (True, False, False):
        assert client.has_headroom(kind) is headroom
        await client.exchange({})
    await trio.sleep(61)
    assert client.has_headroom(kind)


async def test_reads_wait_for_the_window_and_leave_room_for_actions(autojump_clock):
    client = HyperliquidClient(transport=answer)
    for _ in range(575):
        await client.info("allMids")
    await client.exchange({})
    assert trio.current_time() == 0
    await client.info("allMids")
    assert trio.current_time() == 61


def test_asset_ids_of_builder_dexes_start_at_110_000():
    def dex(*names):
        return {"universe": [{"name": n, "szDecimals": 3, "maxLeverage": 10} for n in names]}

    markets = markets_of([dex("BTC", "ETH"), dex("a:X", "a:Y"), dex("b:X")]).by_coin
    assert [market.asset for market in markets.values()] == [0, 1, 110_000, 110_001, 120_000]
    assert markets["ETH"].lot == Decimal("0.001")


@pytest.mark.parametrize(
    ("mode", "values"), [("default", {"USDC": 100, "HYPE": 102}), (UNIFIED, {"HYPE": 102})]
)
def test_spot_holds_the_balances_that_no_margin_account_counts(mode, values):
    user = UserState(mode, {}, {"balances": BALANCES}, PRICES)
    account = spot_account("hyperliquid", user, PerpMarkets({}, {"": 0}))
    assert {holding.symbol: holding.value for holding in account.holdings} == values
    assert (account.equity, account.can_be_liquidated) == (sum(values.values()), False)


def test_a_spot_token_without_a_usdc_pair_is_listed_as_unpriced():
    user = UserState(
        "default", {}, {"balances": [*BALANCES[:2], BALANCES[2] | {"total": "5"}]}, PRICES
    )
    account = spot_account("hyperliquid", user, PerpMarkets({}, {"": 0}))
    assert (account.unpriced, account.equity) == (["PURR"], 202)
