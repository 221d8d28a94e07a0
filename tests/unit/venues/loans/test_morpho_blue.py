"""The guard's adapter of Morpho Blue against a stub market."""

import pytest

from keeper.common.abi import decode_output
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.venues.loans import morpho_blue
from keeper.venues.loans.morpho_blue import MorphoMarket
from keeper.venues.morpho_blue.section import MorphoSpec
from tests.support.protocols import stub_lenders as stub

MARKET = b"\x21" * 32


@pytest.fixture
def market():
    morpho = stub.StubMorpho(stub.StubChain())
    morpho.add_market(MARKET)
    morpho.positions[MARKET][stub.ALICE] = 10 * stub.WAD, 8_600 * 10**6
    spec = MorphoSpec(stub.BLUE, stub.ORACLE, stub.WETH_TOKEN, b"", stub.DEX)
    return MorphoMarket(morpho.chain, spec, MARKET)


async def position(market):
    await market.refresh([stub.ALICE], stub.START_S)
    results = await market.chain.calls(market.reads([stub.ALICE]), market.chain.header.ref)
    return market.positions([stub.ALICE], [result.output for result in results], stub.START_S)[0]


async def test_a_position_has_the_markets_health_factor_and_penalty(market):
    loan = await position(market)
    assert (loan.health_ppm, loan.debt, loan.penalty_ppm) == (2_000_000, 8_600 * 10**6, 43_841)
    assert loan.collaterals[0].value == 20_000 * 10**6


async def test_a_loan_token_that_the_oracle_lacks_has_no_price_until_uniswap_gives_one(market):
    market.chain.tokens[stub.USDC_TOKEN].price = 0
    stub.StubUniswap(market.chain).prices[stub.USDC_TOKEN] = stub.DOLLAR
    assert await position(market) == "there is no price of USDC"
    assert (await position(market)).debt == pytest.approx(8_600e6 * 0.998, rel=1e-6)


@pytest.mark.parametrize("fails", [False, True])
async def test_a_loan_keeps_its_last_swap_price_if_there_is_no_new_one(market, monkeypatch, fails):
    async def no_price(*_):
        if fails:
            raise RemoteFault("the endpoint", Reason.ENDPOINT_DOWN, "gas cap")
        return {stub.USDC_TOKEN: 0}

    market.chain.tokens[stub.USDC_TOKEN].price = 0
    stub.StubUniswap(market.chain).prices[stub.USDC_TOKEN] = stub.DOLLAR
    await position(market)
    before = await position(market)
    monkeypatch.setattr(morpho_blue, "usd_prices", no_price)
    await market.refresh([stub.ALICE], stub.START_S + morpho_blue.SWAP_PRICE_S)
    assert await position(market) == before


async def test_a_repayment_goes_through_the_helper_only_if_it_has_a_bound(market):
    (debt,) = (await position(market)).debts
    arguments = "(address,address,address,address,uint256)", "uint256", "uint256"
    direct = market.repay(stub.ALICE, debt, 77, None)
    assert (direct.to, decode_output(arguments, direct.data[4:228])[1:]) == (stub.BLUE, (77, 0))
    bounded = market.repay(stub.ALICE, debt, 77, 1_100_000)
    assert bounded.to != stub.BLUE
    assert decode_output(arguments[1:], bounded.data[-64:]) == (77, 11 * stub.WAD // 10)
