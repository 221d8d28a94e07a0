"""Margin accounts from the positions that ccxt reports, and the errors of its calls."""

import sys
from decimal import Decimal
from types import SimpleNamespace

import pytest

from keeper.common.errors import RemoteFault
from keeper.venues.exchanges import (
    ExchangeClient,
    ExchangeRefusal,
    accounts_of,
    settlement_currency,
)
from keeper.venues.margin_account import net_delta
from tests.support.stub_exchange import BALANCE, ETH, MARKETS, PEPE, position


def accounts(*positions, markets=MARKETS):
    by_name = accounts_of("binance", "binance", positions, BALANCE, markets)
    return {account.name: account for account in by_name}


def test_a_cross_account_has_the_exchanges_equity_and_margin():
    (cross,) = accounts(position(), position(symbol=PEPE, contracts=0)).values()
    assert (cross.equity, cross.maintenance, cross.withdrawable) == (2_000, 200, 900)
    assert (cross.size_of("ETH"), settlement_currency(cross)) == (-10, "USDT")
    assert round(cross.liquidation_price(cross.holdings[0]), 2) == Decimal("2178.22")


def test_an_isolated_position_is_an_account_in_units_of_its_underlying():
    long = position(symbol=PEPE, side="long", markPrice=0.02, marginMode="isolated")
    by_name = accounts(long | {"maintenanceMargin": 0.002})
    (holding,) = by_name["P"].holdings
    assert (holding.size, holding.price, holding.lot) == (10_000, Decimal("0.00002"), 1_000)
    assert (by_name["P"].equity, by_name["P"].isolated, by_name["cross"].holdings) == (
        700,
        True,
        (),
    )
    assert [settlement_currency(account) for account in by_name.values()] == ["USDC", "USDT"]


def test_only_linear_swaps_and_futures_are_read():
    def changed(**fields):
        return {ETH: MARKETS[ETH] | fields}

    assert accounts(position(), markets=changed(swap=False, future=True))["cross"].holdings
    for markets in (changed(linear=False), changed(swap=False)):
        assert "not a linear contract" in accounts(position(), markets=markets)["cross"].unsupported


@pytest.mark.parametrize(
    ("symbol", "mode", "blocks_cross"),
    [
        ("BTC/USDT:USDT-261225-90000-C", "cross", True),
        ("BTC/USDT:USDT-261225-90000-C", "isolated", False),
        ("BTC/USD:BTC", "cross", False),
    ],
)
def test_another_contract_affects_only_the_account_whose_margin_it_shares(
    symbol, mode, blocks_cross
):
    other = position(symbol=symbol, marginMode=mode)
    by_name = accounts(other, position(), position(symbol=PEPE, marginMode="isolated"))
    assert symbol in by_name[symbol].unsupported
    assert (bool(by_name["cross"].unsupported), by_name["P"].unsupported) == (blocks_cross, "")


def test_hedge_mode_is_named_as_unsupported():
    assert "hedge mode" in accounts(position(hedged=True))["cross"].unsupported


class NetworkError(Exception):
    """The base class of ccxt's errors in this test."""


class ExchangeError(NetworkError):
    """A refusal."""


@pytest.mark.parametrize(
    ("error", "kind", "detail"),
    [
        (NetworkError("GET /a?signature=secret"), RemoteFault, "NetworkError: GET /a"),
        (ExchangeError("x" * 999), ExchangeRefusal, "ExchangeError: " + "x" * 200),
    ],
)
async def test_an_error_is_short_and_never_shows_the_signed_query(monkeypatch, error, kind, detail):
    def fail():
        raise error

    api = SimpleNamespace(has={}, fetch_balance=fail)
    ccxt = SimpleNamespace(bybit=lambda _: api, BaseError=NetworkError, ExchangeError=ExchangeError)
    monkeypatch.setitem(sys.modules, "ccxt", ccxt)
    with pytest.raises(RemoteFault) as raised:
        await ExchangeClient("bybit", "bybit", {"api_key": "k", "secret": "s"}).call(
            "fetch_balance"
        )
    assert (raised.type, raised.value.detail) == (kind, detail)


def test_okxs_cross_equity_excludes_isolated_positions():
    row = {"ccy": "USDT", "eq": "2000.5", "isoEq": "700", "availBal": "900"}
    (cross,) = accounts_of("okx", "okx", [], {"data": [{"details": [row]}]}, MARKETS)
    assert (cross.equity, cross.withdrawable) == (Decimal("1300.5"), 900)


def test_the_net_delta_lists_the_largest_exposure_first():
    small = position(symbol=PEPE, side="long", markPrice=0.02, marginMode="isolated")
    by_name = accounts(small | {"maintenanceMargin": 0.002}, position())
    assert [size for size, _ in net_delta(by_name.values()).values()] == [-10, 10_000]
