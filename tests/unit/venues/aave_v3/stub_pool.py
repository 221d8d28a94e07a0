"""The Aave v3 venue on a stub pool with one borrower."""

import pytest

from keeper.common.units import symbol
from keeper.venues import close_contract
from keeper.venues.aave_v3 import calls
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.aave_v3.venue import AaveVenue
from keeper.venues.swaps.collateral_sales import Sales
from tests.support.protocols.stub_lenders import (
    ALICE,
    BLUE,
    CHAIN,
    DATA,
    DEX,
    KEEPER,
    ORACLE,
    POOL,
    USDC_TOKEN,
    StubAave,
    StubChain,
    StubUniswap,
)

WETH, USDC = symbol("WETH"), symbol("USDC")


@pytest.fixture
def aave():
    """Alice has 10 WETH at $2,000 and owes 16,500 USDC: a health factor of 0.969696."""
    pool = StubAave(StubChain())
    StubUniswap(pool.chain)
    pool.borrow(ALICE, 10, 16_500)
    return pool


async def deployment(aave):
    return await read_reserves(aave.chain, calls.AaveDeployment(CHAIN, POOL, DATA, ORACLE))


async def venue_of(aave, *, helper=True, own_usdc=0, shares_ppm=None, sales=None, keeps=False):
    aave.chain.on(close_contract.helper_address(), "version()", 2 if helper else None)
    aave.chain.tokens[USDC_TOKEN].balances[KEEPER] = own_usdc * 10**6
    sales = None if keeps else sales or Sales(DEX)
    return AaveVenue(aave.chain, await deployment(aave), sales, KEEPER, WETH, BLUE, shares_ppm)
