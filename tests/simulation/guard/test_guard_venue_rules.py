"""What the guard makes of the venues' coins, price bands, dexes and vaults."""

from decimal import Decimal

import pytest
import trio

from keeper.devnet.exchanges.ledger import API_KEY, CoinListing
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.devnet.hyperliquid.ledger import Listing
from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.margin.groups import GRACE_S
from keeper.venues.exchanges import open_exchange
from keeper.venues.exchanges.base import ExchangeOrder
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit
from tests.support.exchanges.hyperliquid import now
from tests.support.guard.pairs import LONG, SHORT, PairEnv, wire_to

KINDS = StandInBinance, StandInBybit, StandInOkx
each_exchange = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.kind)


@pytest.fixture
def env(tmp_path):
    made = PairEnv()
    made.home = tmp_path
    yield made
    made.store.database.close()


def connect(stand_in):
    return open_exchange(
        stand_in.kind, stand_in.kind, API_KEY, clock=now, transport=wire_to(stand_in)
    )


async def cross_account(stand_in):
    return next(one for one in await connect(stand_in).accounts() if one.name == "cross")


def listing(price):
    return CoinListing(Decimal(price), Decimal("0.0001"), Decimal("0.1"))


@each_exchange
async def test_a_perpetual_with_the_name_of_a_stablecoin_is_topped_up(autojump_clock, env, kind):
    exchange = kind(now)
    exchange.cash, exchange.wallet["USDT"] = Decimal(5_000), Decimal(30_000)
    exchange.listings["FRAX"] = listing(1)
    exchange.open("FRAX", -40_000)
    env.others.append(exchange)
    env.guard(SHORT, kind.kind)
    async with env.running():
        for cents in range(100, 120, 2):
            exchange.set_mark("FRAX", Decimal(cents) / 100)
            await trio.sleep(8)
    assert (exchange.liquidated, exchange.size("FRAX")) == (False, -40_000)


@each_exchange
async def test_another_stablecoin_is_collateral_with_its_own_price(autojump_clock, env, kind):
    exchange = kind(now)
    exchange.pooled, exchange.cash, exchange.listings["USDE"] = True, Decimal(9), listing("0.9")
    exchange.coins |= {"USDE": Decimal(1_000), "USDC": Decimal(50)}
    (coin,) = (await cross_account(exchange)).holdings
    assert (coin.underlying, coin.size, round(coin.price, 2)) == ("USDE", 1_000, Decimal("0.9"))


async def test_a_stablecoin_without_a_market_keeps_its_value_but_frax_does_not(autojump_clock, env):
    exchange = StandInBinance(now)
    exchange.wallet |= {"RWUSD": Decimal(70), "FRAX": Decimal(5)}
    (spot,) = await connect(exchange).separate_accounts()
    assert (spot.equity, spot.unpriced) == (70, ["FRAX"])


@pytest.mark.parametrize(("premium", "spread"), [("-0.015", "0.0002"), ("0", "0.009")])
async def test_a_sale_at_bybit_reaches_a_bid_near_the_edge_of_the_band(
    autojump_clock, env, premium, spread
):
    stand_in = StandInBybit(now)
    stand_in.premium, stand_in.slippage = Decimal(premium), Decimal(spread)
    stand_in.cash, exchange = Decimal(9_000), connect(stand_in)
    stand_in.open("ETH", 10)
    market = await exchange.perp_market("ETH/USDT:USDT")
    market, centre = await exchange.sale_quote(market, Decimal(2_000))
    limit = market.limit_price(centre, Decimal(1_900))
    await exchange.client.call(
        *exchange.order(ExchangeOrder(market, False, Decimal(4), limit, "a"))
    )
    assert stand_in.size("ETH") == 6


@pytest.mark.parametrize(("dollars", "warned"), [(1_000, True), (40_000, False)])
async def test_bybit_says_when_a_loss_would_need_a_loan(autojump_clock, env, dollars, warned):
    exchange = StandInBybit(now)
    exchange.cash, exchange.coins["ETH"] = Decimal(dollars), Decimal(50)
    exchange.open("ETH", -50)
    assert ("nearer than shown" in (await cross_account(exchange)).caveat) is warned


@pytest.mark.parametrize(
    ("kind", "field", "clause"),
    [
        (StandInOkx, "stgyEq", "trading bots"),
        (StandInOkx, "upl", "inverse contracts"),
        (StandInBybit, "unrealisedPnl", "inverse contracts"),
    ],
)
async def test_a_balance_that_is_not_wholly_coins_gets_a_caveat(
    autojump_clock, env, monkeypatch, kind, field, clause
):
    exchange = kind(now)
    exchange.pooled, exchange.cash, exchange.coins["ETH"] = True, Decimal(90_000), Decimal(5)
    exchange.open("ETH", -5)
    assert not (await cross_account(exchange)).caveat
    handle = exchange.handle

    def with_field(method, target, headers, body):
        status, fields, answer = handle(method, target, headers, body)
        if "balance" in target:
            totals = answer["data"][0] if kind is StandInOkx else answer["result"]["list"][0]
            totals.get("details", totals.get("coin"))[1][field] = "1"
        return status, fields, answer

    monkeypatch.setattr(exchange, "handle", with_field)
    assert clause in (await cross_account(exchange)).caveat


@pytest.mark.parametrize("mode", ["unifiedAccount", "portfolioMargin"])
async def test_dexes_without_a_position_take_turns_in_one_read(autojump_clock, env, mode):
    env.exchange.markets |= {f"d{number}:X": Listing(2, 10, Decimal(5)) for number in range(18)}
    for user in (LONG, SHORT):
        env.exchange.traders[user].mode = mode
        env.exchange.deposit(user, 50_000)
        env.exchange.open(user, "d3:X", 10)
        account = env.guard(user)

    def symbols(guard):
        return {held.symbol for held in guard.status_of(account.key).planned.state.account.holdings}

    async with env.running() as guard:
        await trio.sleep(2)
        assert symbols(guard) == {"d3:X"}
        env.exchange.open(SHORT, "d17:X", 10)
        env.wire.lose = lambda path, body: "request" * (body.get("dex") == "d5")
        for _ in range(25):
            await trio.sleep(3)
            assert not any(status.error for status in guard.statuses())
        assert symbols(guard) == {"d3:X", "d17:X"}
    assert not env.exchange.limited


@pytest.mark.parametrize(("place", "left"), [("spot", -50), ("dex", -50), ("nowhere", 0)])
@pytest.mark.slow
async def test_a_long_that_moves_within_its_address_keeps_its_short(
    autojump_clock, env, place, left
):
    env.exchange.markets["xyz:ETH"] = Listing(4, 25, Decimal(2_000))
    await env.open_pair()
    async with env.running():
        await trio.sleep(30)
        env.exchange.trade(LONG, "ETH", Decimal(-50), Decimal(2_000))
        if place == "spot":
            env.exchange.traders[LONG].ether = Decimal(50)
        elif place == "dex":
            env.exchange.open(LONG, "xyz:ETH", 50, margin=20_000)
        await trio.sleep(GRACE_S + 30)
    assert (env.size(SHORT), env.exchange.limited) == (left, 0)


@pytest.mark.parametrize("stored", [False, True])
async def test_the_leader_of_a_vault_approves_its_agent_wallet(autojump_clock, env, stored):
    vault = env.exchange.traders[SHORT]
    vault.master, vault.is_vault = LONG, True
    if stored:
        env.margin.set_agent("hyperliquid", SHORT, SHORT, b"salt")
    assert await HyperliquidVenue(env.context(), env.wire.client()).master_of(SHORT) == LONG
