"""The asset whose price a venue's symbol follows."""

import pytest

from keeper.venues.underlyings import underlying_of


@pytest.mark.parametrize(
    ("symbol", "underlying"),
    [
        ("WETH", ("ETH", 1)),
        ("wstETH", ("wstETH", 1)),
        ("USDC.e", ("", 1)),
        ("kPEPE", ("PEPE", 1_000)),
        ("1000BONK", ("BONK", 1_000)),
        ("SHIB1000", ("SHIB", 1_000)),
        ("10000SATS", ("SATS", 10_000)),
        ("1000000MOG", ("MOG", 1_000_000)),
        ("xyz:BTC", ("BTC", 1)),
        ("xyz:COIN", ("xyz:COIN", 1)),
    ],
)
def test_a_symbol_maps_to_its_underlying_and_a_multiple(symbol, underlying):
    assert underlying_of(symbol) == underlying
