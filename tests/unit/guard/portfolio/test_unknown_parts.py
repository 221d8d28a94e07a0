"""A figure of a portfolio that could not be read is unknown, with its cause."""

import json
from decimal import Decimal
from types import SimpleNamespace

import pytest

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.devnet.exchanges.ledger import API_KEY
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.guard.portfolio.loans import with_interest
from keeper.venues.exchanges import open_exchange
from keeper.venues.hyperliquid import accounts as hyperliquid
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.venues.margin_account import ZERO, MarginAccount
from tests.support.exchanges.binance import StandInBinance
from tests.support.servers.transport import json_response

OWNER = "0x" + "11" * 20


@pytest.mark.parametrize(
    ("empty", "rates", "accrued", "caveat"),
    [
        ("premiumIndex?symbol=ETH", [False, True], [None, 0], "funding rates are unknown: an"),
        ("fundingInfo", [False, False], [None, None], "no funding intervals"),
        ("income", [True, True], [None, None], "no funding payment of ETH is listed"),
    ],
)
@pytest.mark.slow
async def test_an_empty_answer_about_funding_is_no_zero(empty, rates, accrued, caveat):
    venue = StandInBinance()
    venue.cash = Decimal(10_000)
    for coin in ("ETH", "HYPE"):
        venue.open(coin, 1)

    async def send(request):
        status, _, answer = venue.handle(
            request.method, request.target, request.headers, request.body
        )
        return json_response([] if empty in request.target else answer, status)

    exchange = open_exchange("binance", "binance", API_KEY, "http://127.0.0.1:1", transport=send)
    (account,) = await exchange.rated(await exchange.accounts())
    assert [held.yearly_rate is not None for held in account.holdings] == rates
    assert [held.accrued for held in account.holdings] == accrued
    assert caveat in account.caveat


async def read_hyperliquid(empty):
    venue = StandInExchange()
    venue.deposit(OWNER, 1_000)
    venue.open(OWNER, "ETH", 1)

    async def post(request):
        body = json.loads(request.body)
        status, answer = (200, []) if body["type"] == empty else venue.handle("/info", body)
        return json_response(answer, status)

    client = HyperliquidClient("http://127.0.0.1:1", post)
    return await hyperliquid.with_rates(client, await hyperliquid.read_all(client, "it", OWNER))


@pytest.mark.parametrize("empty", ["allPerpMetas", "userAbstraction"])
async def test_hyperliquid_is_unread_without_its_markets_or_the_mode(empty):
    with pytest.raises(RemoteFault, match="unknown format"):
        await read_hyperliquid(empty)


async def test_hyperliquid_is_read_without_its_funding_rates():
    (account,) = await read_hyperliquid("metaAndAssetCtxs")
    assert account.caveat.startswith("funding rates are unknown: an answer has an unknown format")


async def test_a_loan_is_read_without_its_interest_rates():
    async def yearly_rates(position):
        raise RemoteFault("base", Reason.ENDPOINT_DOWN, "HTTP 503")

    loan, market = MarginAccount("it", "loan", (), ZERO), SimpleNamespace(yearly_rates=yearly_rates)
    assert "HTTP 503" in (await with_interest(loan, market, None)).caveat
