"""Loans on Aave v3 and Morpho Blue, read as margin accounts."""

from decimal import Decimal

import pytest

from keeper.guard.portfolio.loans import read_aave, read_morpho
from tests.support.stub_lenders import (
    ALICE,
    BLUE,
    BOB,
    DATA,
    ORACLE,
    POOL,
    WAD,
    StubAave,
    StubChain,
    StubMorpho,
)

CONTRACTS = {"pool": POOL, "data": DATA, "oracle": ORACLE, "blue": BLUE}
SECTION = {name: "0x" + contract.hex() for name, contract in CONTRACTS.items()}
USED, UNUSED = b"\x21" * 32, b"\x22" * 32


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
    (account,) = await read_aave(aave.chain, SECTION, "aave", ALICE)
    assert summary(account) == (12_400, price)
    assert await read_aave(aave.chain, SECTION, "aave", BOB) == []


async def test_a_wrong_pool_address_is_named():
    with pytest.raises(ValueError, match="getUserAccountData of the pool failed"):
        await read_aave(StubChain(), SECTION, "aave", ALICE)


async def test_morpho_has_one_account_for_each_market_in_use():
    morpho = StubMorpho(StubChain())
    morpho.add_market(UNUSED)
    morpho.add_market(USED)
    morpho.positions[USED][ALICE] = 10 * WAD, 7_600 * 10**6
    (account,) = await read_morpho(morpho.chain, SECTION, "morpho", ALICE, [UNUSED, USED])
    assert (account.name, *summary(account)) == ("0x21212121", 12_400, Decimal("883.72"))
    with pytest.raises(ValueError, match="is not a market of Morpho Blue"):
        await read_morpho(morpho.chain, SECTION, "morpho", ALICE, [bytes(32)])
