"""Every venue's reader of books, fills and resting orders, against its stand-in."""

from decimal import Decimal

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.devnet.exchanges.ledger import API_KEY
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.venues.exchanges import open_exchange
from keeper.venues.exchanges.base import ExchangeOrder, coin_holding
from keeper.venues.hyperliquid.trading import HyperliquidTrading
from keeper.venues.margin_account import MarginHolding
from keeper.venues.trading import ClosureRisk, FillCause, TransferOutcome
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit
from tests.support.exchanges.hyperliquid import Wire, now
from tests.support.guard.pairs import SHORT, wire_to

DEPTH = ("0.001", 10), ("0.004", 20)


@pytest.fixture(params=(StandInBinance, StandInBybit, StandInOkx), ids=lambda kind: kind.kind)
def stand_in(request):
    made = request.param(now)
    made.cash = Decimal(20_000)
    return made


def connect(stand_in):
    return open_exchange(
        stand_in.kind, stand_in.kind, API_KEY, clock=now, transport=wire_to(stand_in)
    )


async def opened(stand_in, coin="ETH", size=50, side=""):
    stand_in.open(coin, size, side=side)
    exchange = connect(stand_in)
    holdings = [held for account in await exchange.accounts() for held in account.holdings]
    return exchange, next(held for held in holdings if held.side == side)


def causes(fills):
    return [(fill.size, fill.cause) for fill in fills]


async def test_an_order_fills_what_the_book_shows_within_its_limit(autojump_clock, stand_in):
    stand_in.depth = DEPTH
    exchange, holding = await opened(stand_in)
    book, market = await exchange.trading.book(holding), exchange.markets[holding.symbol]
    assert (book.bids, book.asks) == (((1_998, 10), (1_992, 20)), ((2_002, 10), (2_008, 20)))
    order = ExchangeOrder(market, False, 40 / market.unit, Decimal(1_990), "ab12")
    await exchange.client.call(*exchange.order(order))
    (fill,) = await exchange.trading.fills(holding, 0)
    assert (fill.size, fill.client_id, fill.forced) == (-30, "ab12", False)
    assert fill.price == book.average_price(Decimal(30), buy=False) == 1_994


async def test_sizes_and_prices_are_those_of_the_underlying(autojump_clock, stand_in):
    stand_in.depth = DEPTH
    exchange, holding = await opened(stand_in, "1000PEPE", 1_000)
    stand_in.close("1000PEPE", 5)
    (fill,) = await exchange.trading.fills(holding, 0)
    assert (fill.size, fill.price) == (-5_000, holding.price)
    assert (await exchange.trading.book(holding)).bids[0] == (Decimal("0.00000999"), 10_000)
    assert (await exchange.trading.book(coin_holding("ETH", Decimal(1), Decimal(1)))).bids[0][
        1
    ] == 10


async def test_fills_have_their_cause_also_for_a_new_process(autojump_clock, stand_in):
    _, holding = await opened(stand_in)
    stand_in.close("ETH", 1)
    await trio.sleep(5)
    since_ms = stand_in.now_ms
    stand_in.close("ETH", 2)
    stand_in.deleverage("ETH", 3)
    stand_in.set_mark("ETH", 1_000)
    stand_in.open("ETH", -7)
    stand_in.delist("ETH")
    assert causes(await connect(stand_in).trading.fills(holding, since_ms)) == [
        (-2, FillCause.TRADE), (-3, FillCause.DELEVERAGING), (-44, FillCause.LIQUIDATION),
        (7, FillCause.DELISTING),
    ]  # fmt: skip


async def test_the_fill_of_a_stop_order_is_marked(autojump_clock, stand_in):
    exchange, holding = await opened(stand_in)
    stand_in.stop_out("ETH", 2)
    stand_in.close("ETH", 1)
    expected = [(-2, FillCause.TRIGGER), (-1, FillCause.TRADE)]
    assert causes(await exchange.trading.fills(holding, 0)) == expected


@pytest.mark.parametrize("stand_in", [StandInBinance], indirect=True)
@pytest.mark.parametrize("flag", ["has_old_stops", "portfolio"])
async def test_binance_has_other_requests_for_some_stop_orders(autojump_clock, stand_in, flag):
    setattr(stand_in, flag, True)
    exchange, holding = await opened(stand_in)
    stand_in.stop_out("ETH", 2)
    assert causes(await exchange.trading.fills(holding, 0)) == [(-2, FillCause.TRIGGER)]
    stand_in.wallet["ETH"] = Decimal(5)
    stand_in.trade_coins("ETH", Decimal(-3), FillCause.TRIGGER)
    coins = coin_holding("ETH", Decimal(2), Decimal(1))
    assert causes(await exchange.trading.fills(coins, 0)) == [(-3, FillCause.TRIGGER)]


@pytest.mark.parametrize("stand_in", [StandInOkx], indirect=True)
async def test_a_failed_look_up_is_repeated_and_delays_no_forced_fill(autojump_clock, stand_in):
    exchange, holding = await opened(stand_in)
    stand_in.stop_out("ETH", 2)
    stand_in.intercept = lambda request: (503, {}, None) if "ordId" in request.fields else None
    with pytest.raises(RemoteFault):
        await exchange.trading.fills(holding, 0)
    stand_in.deleverage("ETH", 3)
    await trio.sleep(60)
    assert causes(await exchange.trading.fills(holding, 0))[1] == (-3, FillCause.DELEVERAGING)
    stand_in.intercept = lambda _: None
    await trio.sleep(60)
    assert causes(await exchange.trading.fills(holding, 0))[0] == (-2, FillCause.TRIGGER)


async def test_fills_are_read_from_every_page(autojump_clock, stand_in):
    exchange, holding = await opened(stand_in)
    count = 1_010 if stand_in.kind == "binance" else 210
    for _ in range(count - 1):
        stand_in.close("ETH", Decimal("0.01"))
    stand_in.deleverage("ETH", 1)
    fills = await exchange.trading.fills(holding, 0)
    assert (len({fill.id for fill in fills}), fills[-1].cause) == (count, FillCause.DELEVERAGING)


async def test_a_side_in_hedge_mode_has_only_its_own_fills_and_orders(autojump_clock, stand_in):
    stand_in.open("ETH", -20, side="short")
    exchange, long = await opened(stand_in, side="long")
    for side, size in (("long", 3), ("short", 4)):
        stand_in.deleverage("ETH", size, side)
        stand_in.rest("ETH", size, 2_100, side)
    assert causes(await exchange.trading.fills(long, 0)) == [(-3, FillCause.DELEVERAGING)]
    (order,) = await exchange.trading.open_orders(long)
    assert (order.size, order.price, order.reduce_only) == (-3, 2_100, True)


async def test_the_rank_and_the_delisting_date_are_read(autojump_clock, stand_in):
    exchange, holding = await opened(stand_in)
    assert await exchange.trading.closure_risk(holding) == ClosureRisk(Decimal(0), 0)
    stand_in.positions["ETH", ""].rank = Decimal(1)
    stand_in.listings["ETH"].delisting_s = 1_900_000_000
    exchange = connect(stand_in)
    await exchange.accounts()
    assert await exchange.trading.closure_risk(holding) == ClosureRisk(Decimal(1), 1_900_000_000)


async def test_a_lost_transfer_is_not_mistaken_for_its_repetition(autojump_clock, stand_in):
    exchange, stand_in.wallet["USDT"] = connect(stand_in), Decimal(500)
    lost = exchange.transfer("USDT", "100.00", to_margin=True), stand_in.now_ms
    await trio.sleep(9)
    repeated = exchange.transfer("USDT", "100.00", to_margin=True), stand_in.now_ms
    await exchange.client.call(*repeated[0])
    assert await exchange.trading.transfer_outcome(*lost) is TransferOutcome.UNKNOWN
    assert await exchange.trading.transfer_outcome(*repeated) is TransferOutcome.DONE
    await trio.sleep(30)
    assert await exchange.trading.transfer_outcome(*lost) is TransferOutcome.NOT_DONE
    stand_in.down = True
    with pytest.raises(RemoteFault):
        await exchange.trading.transfer_outcome(*lost)


async def test_hyperliquid_reports_its_book_fills_and_orders(autojump_clock):
    wire = Wire()
    venue, reader = wire.exchange, HyperliquidTrading(wire.client(), SHORT, None)
    holding = MarginHolding("kPEPE", "PEPE", Decimal(-1), Decimal(1))
    venue.deposit(SHORT, 100)
    venue.depth, venue.premium = DEPTH, Decimal("0.01")
    for coin in ("kPEPE", "ETH"):
        venue.open(SHORT, coin, -50)
        venue.deleverage(SHORT, coin, 3)
        venue.rest(SHORT, coin, 4, Decimal("0.009"))
    venue.trade(SHORT, "kPEPE", Decimal(2), Decimal("0.01"), cloid="0xab")
    venue.delist("kPEPE")
    fills = await reader.fills(holding, 0)
    assert causes(fills) == [
        (3_000, FillCause.DELEVERAGING), (2_000, FillCause.TRADE), (45_000, FillCause.DELISTING)
    ]  # fmt: skip
    assert fills[1].client_id == "ab"
    assert (await reader.book(holding)).asks[0] == (Decimal("0.00001011"), 10_000)
    (order,) = await reader.open_orders(holding)
    assert (order.size, order.price) == (4_000, Decimal("0.000009"))
