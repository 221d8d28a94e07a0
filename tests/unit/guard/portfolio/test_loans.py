"""Loans on Aave v3 and Morpho Blue, read as margin accounts."""

from decimal import Decimal

import pytest

from keeper.guard.portfolio.loans import read_loans
from keeper.venues.underlyings import underlying_of
from tests.support.protocols.stub_lenders import (
    ALICE,
    BLUE,
    BOB,
    DATA,
    ORACLE,
    POOL,
    USDC_TOKEN,
    WAD,
    WETH_TOKEN,
    StubAave,
    StubChain,
    StubMorpho,
)

CONTRACTS = {"pool": POOL, "data": DATA, "oracle": ORACLE, "blue": BLUE}
SECTION = {name: "0x" + contract.hex() for name, contract in CONTRACTS.items()}
AAVE, MORPHO = ({"kind": kind, **SECTION} for kind in ("aave_v3", "morpho_blue"))
USED, UNUSED = b"\x21" * 32, b"\x22" * 32


def named(*markets):
    return MORPHO | {
        "coin": "0x" + WETH_TOKEN.hex(),
        "market_ids": ["0x" + market.hex() for market in markets],
    }


def summary(account):
    holdings = [
        (holding.symbol, holding.kind, holding.size, holding.price) for holding in account.holdings
    ]
    assert holdings == [("WETH", "collateral", 10, 2_000), ("USDC", "debt", -7_600, 1)]
    return account.equity, round(account.liquidation_price(account.holdings[0]), 2)


@pytest.mark.parametrize(("mode", "price"), [(0, 950), (1, 800)])
async def test_an_aave_loan_is_liquidated_at_the_threshold_of_its_emode(mode, price):
    aave = StubAave(StubChain())
    aave.borrow(ALICE, 10, 7_600)
    aave.modes[ALICE] = mode
    (account,) = await read_loans(aave.chain, AAVE, "aave", ALICE)
    assert summary(account) == (12_400, price)
    assert await read_loans(aave.chain, AAVE, "aave", BOB) == []


async def test_a_wrong_pool_address_is_named():
    with pytest.raises(ValueError, match="does not answer as an Aave v3 pool"):
        await read_loans(StubChain(), AAVE, "aave", ALICE)


async def test_morpho_has_one_account_for_each_market_in_use():
    morpho = StubMorpho(StubChain())
    morpho.add_market(UNUSED)
    morpho.add_market(USED)
    morpho.positions[USED][ALICE] = 10 * WAD, 7_600 * 10**6
    (account,) = await read_loans(morpho.chain, named(UNUSED, USED), "morpho", ALICE)
    assert (account.name, *summary(account)) == ("0x21212121", 12_400, Decimal("883.72"))
    with pytest.raises(ValueError, match="is not a market of Morpho Blue"):
        await read_loans(morpho.chain, named(bytes(32)), "morpho", ALICE)


async def test_a_dollar_stablecoin_that_nothing_prices_counts_as_one_dollar():
    morpho = StubMorpho(StubChain())
    morpho.add_market(USED)
    morpho.positions[USED][ALICE] = 10 * WAD, 7_600 * 10**6
    morpho.chain.tokens[USDC_TOKEN].price = 0
    (account,) = await read_loans(morpho.chain, named(USED), "morpho", ALICE)
    assert summary(account) == (12_400, Decimal("883.72"))


def test_the_second_token_with_a_symbol_follows_the_same_asset():
    assert [underlying_of(name)[0] for name in ("USDC-2791bc", "WETH-82af49")] == ["", "ETH"]
