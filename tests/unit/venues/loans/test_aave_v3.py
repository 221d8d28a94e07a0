"""The guard's adapter of Aave v3 against a stub pool, and the calls that repay."""

import pytest

from keeper.chain.port import Simulation
from keeper.common.abi import calldata
from keeper.common.units import symbol
from keeper.venues.aave_v3 import calls
from keeper.venues.loans import repay_helper
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.position import TokenPosition
from tests.support.protocols.stub_lenders import (
    ALICE,
    BLUE,
    CHAIN,
    DATA,
    DOLLAR,
    ORACLE,
    POOL,
    START_S,
    USDC_TOKEN,
    WAD,
    WETH_TOKEN,
    StubAave,
    StubChain,
    event,
)

DEBT = TokenPosition(USDC_TOKEN, "USDC", 6, 8_000 * 10**6, DOLLAR)


@pytest.fixture
def aave():
    return StubAave(StubChain())


@pytest.fixture
def market(aave):
    deployment = calls.AaveDeployment(CHAIN, POOL, DATA, ORACLE)
    return AaveMarket(aave.chain, deployment, (), symbol("WETH"))


async def position(market):
    await market.refresh([ALICE], START_S)
    results = await market.chain.calls(market.reads([ALICE]), market.chain.header.ref)
    return market.positions([ALICE], [result.output for result in results], START_S)[0]


async def test_a_position_has_the_pools_health_factor_and_its_tokens(aave, market):
    aave.borrow(ALICE, 10, 8_000)
    loan = await position(market)
    assert (loan.health_ppm, loan.penalty_ppm, loan.debts) == (2_000_000, 50_000, (DEBT,))
    weth = TokenPosition(WETH_TOKEN, "WETH", 18, 10 * WAD, 2_000 * DOLLAR, 800_000)
    assert loan.collaterals == (weth,)


async def test_a_failed_read_of_the_reserves_in_use_is_no_empty_loan(aave, market, monkeypatch):
    aave.borrow(ALICE, 10, 8_000)
    failing, answer = calldata("getUserConfiguration(address)", ALICE), aave.chain.calls

    async def with_failure(reads, at):
        rows = zip(reads, await answer(reads, at), strict=True)
        return [Simulation(False, b"") if read.data == failing else row for read, row in rows]

    with monkeypatch.context() as patch:
        patch.setattr(aave.chain, "calls", with_failure)
        assert await position(market) == "the pool's getUserConfiguration failed for it"
    assert (await position(market)).debts == (DEBT,)


async def test_a_low_health_factor_costs_no_further_request(aave, market):
    aave.borrow(ALICE, 10, 15_000)
    assert (await position(market)).health_ppm < 1_100_000
    assert not await market.refresh([ALICE], START_S)


async def test_holdings_of_an_earlier_block_are_marked_until_they_are_loaded_again(aave, market):
    aave.borrow(ALICE, 10, 15_000)
    assert not (await position(market)).is_reloading
    aave.borrow(ALICE, 6, 7_500)
    loans = [await position(market) for _ in range(2)]
    assert [(loan.debt // 10**6, loan.is_reloading) for loan in loans] == [
        (15_000, True),
        (7_500, False),
    ]


async def test_donated_dust_is_loaded_although_the_totals_do_not_show_it(aave, market):
    aave.borrow(ALICE, 10, 8_000)
    await position(market)
    aave.usdc.supplied[ALICE] = 1
    await position(market)
    assert [part.symbol for part in (await position(market)).collaterals] == ["WETH", "USDC"]


async def test_holdings_are_loaded_again_after_a_lagging_node_has_answered_several_times(
    aave, market
):
    aave.borrow(ALICE, 10, 8_000)
    await position(market)
    for _ in range(6):
        aave.borrow(ALICE, 10, 8_000)
        await market.refresh([ALICE], START_S)
        aave.borrow(ALICE, 10, 15_000)
        results = await market.chain.calls(market.reads([ALICE]), market.chain.header.ref)
        (loan,) = market.positions([ALICE], [result.output for result in results], START_S)
        assert loan.is_reloading
    debts = [(await position(market)).debt for _ in range(4)]
    assert debts[-1] == 15_000 * 10**6


async def test_donated_dust_is_loaded_at_once_although_the_holdings_never_add_up(aave, market):
    aave.borrow(ALICE, 10, 8_000)
    aave.hidden_debt = 100 * DOLLAR
    for _ in range(20):
        await position(market)
    aave.usdc.supplied[ALICE] = 1
    await position(market)
    assert len((await position(market)).collaterals) == 2


async def test_a_changed_emode_or_threshold_is_loaded_after_one_reading(aave, market):
    async def threshold_ppm():
        await position(market)
        loan = await position(market)
        assert not await market.refresh([ALICE], START_S)
        return loan.collaterals[0].threshold_ppm

    aave.borrow(ALICE, 10, 12_000)
    aave.modes[ALICE] = 1
    assert await threshold_ppm() == 950_000
    aave.modes[ALICE] = 0
    assert await threshold_ppm() == 800_000
    aave.weth.threshold_bps = 7_950
    assert await threshold_ppm() == 795_000


async def test_the_native_token_is_priced_although_no_account_holds_it(market):
    assert (await position(market)).debts == ()
    assert market.native_price == 2_000 * DOLLAR


def test_a_liquidation_event_names_its_borrower(market):
    topics = calls.LIQUIDATION_CALL, WETH_TOKEN, USDC_TOKEN, ALICE
    assert market.liquidated(event(POOL, topics)) == ALICE
    assert market.liquidated(event(POOL, topics[:3])) == b""


def test_a_conditional_repayment_passes_its_bound_with_18_decimals(market):
    bound = 1_150_000_000_000_000_000
    call = market.repay(ALICE, DEBT, 77, 1_150_000)
    signature = "repay_aave(address,address,address,uint256,uint256)"
    assert call.to == repay_helper.helper_address()
    assert call.data == calldata(signature, POOL, USDC_TOKEN, ALICE, 77, bound)
    params = (USDC_TOKEN, WETH_TOKEN, ORACLE, DATA, WAD)
    call = repay_helper.repay_morpho(CHAIN, BLUE, params, ALICE, 77, 1_150_000)
    assert int.from_bytes(call.data[-32:]) == bound


def test_a_plain_repayment_goes_to_the_pool(market):
    call = market.repay(ALICE, DEBT, 77, None)
    expected = calldata("repay(address,uint256,uint256,address)", USDC_TOKEN, 77, 2, ALICE)
    assert (call.to, call.data) == (POOL, expected)
