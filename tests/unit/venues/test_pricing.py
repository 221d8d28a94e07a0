"""Prices and names of tokens, which come from contracts that anyone may have written."""

import pytest
from eth_abi.abi import encode

from keeper.venues.pricing import bounded_price, usd_prices
from keeper.venues.tokens import decode_symbol
from tests.support.protocols.stub_lenders import (
    DEX,
    DOLLAR,
    ORACLE,
    QUOTER,
    USDC_TOKEN,
    WETH_TOKEN,
    StubChain,
    StubUniswap,
    Token,
    words,
)

UNLISTED = b"\x31" * 20


@pytest.fixture
def chain():
    chain = StubChain()
    chain.add_token(UNLISTED, Token("NEW", 6, 0))
    return chain


async def prices(chain):
    tokens = WETH_TOKEN, UNLISTED
    return await usd_prices(chain, ORACLE, DEX, (USDC_TOKEN,), tokens, chain.header.ref)


@pytest.mark.parametrize(("answer", "price"), [(1, 1), (10**16, 10**16), (10**16 + 1, 0)])
def test_a_price_above_100_million_dollars_is_no_price(answer, price):
    assert bounded_price(words(answer)) == price


async def test_an_unlisted_token_is_priced_by_what_its_sale_returns(chain):
    StubUniswap(chain).prices[UNLISTED] = 5 * DOLLAR
    assert await prices(chain) == {WETH_TOKEN: 2_000 * DOLLAR, UNLISTED: 499_000_000}


@pytest.mark.parametrize(("returned", "price"), [(190_000_000, 190_000_000), (189_999_999, 0)])
async def test_a_pool_that_loses_more_than_five_percent_of_a_round_trip_is_ignored(
    chain, returned, price
):
    def quote(path, amount):
        return 100 * 10**6 if path[:20] == USDC_TOKEN else returned

    StubUniswap(chain)
    chain.on(QUOTER, "quoteExactInput(bytes,uint256)", quote)
    assert (await prices(chain))[UNLISTED] == price


@pytest.mark.parametrize(
    ("text", "name"), [("USD₮0", "USD0"), ("A\x1b[2J\n", "A[2J"), ("x" * 21, "x" * 20)]
)
def test_a_symbol_keeps_twenty_printable_ascii_characters(text, name):
    assert decode_symbol(encode(["string"], [text])) == name
