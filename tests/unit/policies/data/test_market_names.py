"""Price files and holdings agree on the market of every spelling of a pair."""

import pytest

from keeper.common.units import symbol
from policies.data.holdings import market_of
from policies.data.market_names import normalize_market


@pytest.mark.parametrize(
    ("asset", "spellings"),
    [
        ("BNB", ["BNB", "BNB-USD", "bnbusd", "BNBBUSD", "BNB/USDT"]),
        ("ARB", ["ARB", "ARB-USD", "ARBUSD"]),
        ("AR", ["AR-USD", "AR/BUSD"]),
        ("SHIB", ["SHIBUSD", "SHIBBUSD"]),
        ("CAKE", ["CAKEBUSD", "CAKEUSD", "CAKE_FDUSD"]),
        ("DOT", ["DOTUSD", "DOTTUSD"]),
        ("BTC", ["XBT", "XBTUSD", "WBTC", "cbBTC-USD", "BTCFDUSD", "BTCDAI"]),
        ("AIXBT", ["AIXBT-USD"]),
    ],
)
def test_spellings_of_one_market(asset, spellings):
    for spelling in spellings:
        assert normalize_market(spelling) == f"{asset}-USD", spelling
        assert market_of(spelling) == symbol(f"{asset}-USD"), spelling


@pytest.mark.parametrize(
    ("name", "market"),
    [("ARB-USD-SWAP", "ARB"), ("BNBUSD_PERP", "BNB"), ("PERP", "PERP"), ("sDAI", "SDAI")],
)
def test_a_holding_may_name_a_contract_or_any_asset(name, market):
    assert market_of(name) == symbol(f"{market}-USD")
