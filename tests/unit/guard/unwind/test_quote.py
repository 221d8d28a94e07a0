"""The amount that an unwind order can repay, tested against stub contracts."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
import trio

from keeper.chain.port import Simulation
from keeper.common.abi import decode_output
from keeper.guard.unwind.check import quote_unwind
from keeper.guard.unwind.order import UNLIMITED, SignedOrder, UnwindOrder, order_data
from keeper.guard.unwind.quote import UnwindQuote
from keeper.guard.unwind.routes import SaleAttempt
from keeper.venues.close_contract import sandbox_address
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.protocols.stub_lenders import (
    ALICE,
    BOB,
    CHAIN,
    DEX,
    DOLLAR,
    KEEPER,
    POOL,
    USDC_TOKEN,
    WAD,
    WETH_TOKEN,
    StubChain,
    StubUniswap,
)

HELPER, SHARE = b"\x51" * 20, b"\x52" * 20
ORDER = UnwindOrder(ALICE, WETH_TOKEN, USDC_TOKEN, 1_100_000, 1_302_000, 100, 2**40, 2, 10**12)
MEMBERS = order_data(ORDER, HELPER, CHAIN)["types"]["Order"]
ORDER_TYPE = f"({','.join(member['type'] for member in MEMBERS)})"
ARGUMENTS = ORDER_TYPE, "bytes", "uint256", "(address,bytes,bool)", "bytes"
WITH_SWAPS = "(address,address,address,uint256,bytes)[]", "bytes"
IN_SANDBOX = f"with_swaps({','.join(WITH_SWAPS)})"
UNWIND, REMAINING = f"unwind({','.join(ARGUMENTS)})", f"remaining({ORDER_TYPE},bytes)"
ALLOWANCE = "allowance(address,address)"
DEBT = TokenPosition(USDC_TOKEN, "USDC", 6, 15_000 * 10**6, DOLLAR)
HELD = TokenPosition(WETH_TOKEN, "WETH", 18, 10 * WAD, 2_000 * DOLLAR, 800_000)
POSITION = Position(ALICE, CHAIN, 1_066_666, (DEBT,), (HELD,))


@pytest.fixture
def uniswap():
    """The helper's sandbox reverts, so only a flash swap works."""
    chain = StubChain()
    chain.on(HELPER, REMAINING, 10**12)
    chain.on(HELPER, "pool()", [POOL])
    chain.on(HELPER, UNWIND, Simulation(True, b"", 555_000))
    chain.on(SHARE, ALLOWANCE, UNLIMITED)
    return StubUniswap(chain)


async def quote(uniswap, position=POSITION, **changes):
    signed = SignedOrder(replace(ORDER, **changes), bytes(64) + b"\x1b", HELPER, SHARE)
    return await quote_unwind(uniswap.chain, signed, position, DEX, KEEPER)


def repaid(calls):
    return [decode_output(ARGUMENTS, call.data[4:])[2] for call in calls]


async def test_a_sound_order_can_repay_the_debt_through_the_direct_pool(uniswap):
    quoted = await quote(uniswap)
    assert (quoted.reason, quoted.warning, quoted.gas) == ("", "", 555_000)
    assert (quoted.capacity, quoted.cost_ppm) == (DEBT.amount, 2_000)
    assert quoted.unbound
    pool = uniswap.pool(USDC_TOKEN, WETH_TOKEN, 500)
    assert {(offer.venue, offer.path) for offer in quoted.offers} == {(pool, b"")}


async def test_a_pool_with_little_cash_allows_smaller_sales(uniswap):
    simulate = uniswap.chain.simulate

    async def with_little_cash(call, *more):
        result = await simulate(call, *more)
        lacks_cash = result.gas == 555_000 and repaid([call])[0] > DEBT.amount // 3
        return Simulation(False, b"", reason="arithmetic underflow") if lacks_cash else result

    uniswap.chain.simulate = with_little_cash
    quoted = await quote(uniswap)
    assert (quoted.reason, quoted.capacity) == ("", DEBT.amount // 4)
    assert quoted.warning.endswith("the pool may lack the cash")


async def test_the_simulation_comes_from_the_owner_without_health_factor_limits(uniswap):
    await quote(uniswap)
    simulation = uniswap.chain.asked[-1]
    order, _, amount, _, _ = decode_output(ARGUMENTS, simulation.data[4:])
    assert (simulation.sender, amount) == (ALICE, UNLIMITED)
    assert min(order[3:5]) > UNLIMITED - 10**12


async def test_a_sale_stops_below_the_orders_highest_health_factor(uniswap):
    """Repaying x at 0.3 % below the oracle gives (16,000 − 0.7976 x) / (15,000 − x) = 1.3."""
    quoted = await quote(uniswap)
    assert quoted.max_repay(POSITION) == pytest.approx(3_500e6 / 0.5024, rel=1e-5)
    assert repaid(await quoted.calls(POSITION, DEBT.amount)) == [quoted.max_repay(POSITION)]
    assert repaid(await quoted.calls(POSITION, 77)) == [77]
    assert await quoted.calls(replace(POSITION, health_ppm=1_300_000), 77) == ()


@pytest.mark.parametrize("gone", ["debts", "collaterals"])
async def test_nothing_is_sold_once_a_token_of_the_order_has_left_the_position(uniswap, gone):
    position = replace(POSITION, **{gone: ()})
    assert (await quote(uniswap)).max_repay(position) == 0
    assert "no longer has" in (await quote(uniswap, position)).reason


async def test_only_an_order_that_allows_it_closes_a_single_debt(uniswap):
    quoted = await quote(uniswap, allow_full=True)
    assert repaid(await quoted.calls(POSITION, DEBT.amount)) == [UNLIMITED]
    assert repaid(await quoted.calls(POSITION, DEBT.amount - 1)) == [quoted.max_repay(POSITION)]
    assert not quoted.can_close(replace(POSITION, debts=(DEBT, replace(DEBT, token=BOB))))
    assert not quoted.can_close(replace(POSITION, debts=()))
    assert not (await quote(uniswap)).can_close(POSITION)


async def test_the_approved_collateral_less_the_slippage_limits_the_capacity(uniswap):
    uniswap.chain.on(SHARE, ALLOWANCE, 101 * WAD // 100)
    assert (await quote(uniswap)).capacity == pytest.approx(2_000 * 10**6, abs=1)


async def test_a_thin_pool_limits_the_capacity_with_a_warning(uniswap):
    uniswap.max_output = 5_000 * 10**6
    quoted = await quote(uniswap)
    assert (quoted.capacity, quoted.reason) == (3_750 * 10**6, "")
    assert quoted.warning == "only $3,750 sell at once within the order's slippage"


@pytest.mark.parametrize(
    ("contract", "signature", "result", "reason"),
    [
        (HELPER, REMAINING, 0, "the order's maximum amount is used up"),
        (HELPER, REMAINING, Simulation(False, b"", reason="expired"), "the order has expired"),
        (SHARE, ALLOWANCE, 0, "the owner has not approved the helper for WETH"),
        (DEX.quoter, "quoteExactOutput(bytes,uint256)", None, "no route from WETH to USDC"),
    ],
)
async def test_an_unusable_order_names_its_cause(uniswap, contract, signature, result, reason):
    uniswap.chain.on(contract, signature, result)
    quoted = await quote(uniswap)
    assert quoted.reason.endswith(reason)
    assert (quoted.capacity, await quoted.calls(POSITION, 77)) == (0, ())


async def test_an_order_whose_every_sale_reverts_names_the_cause(uniswap):
    for signature in (UNWIND, IN_SANDBOX):
        uniswap.chain.on(HELPER, signature, Simulation(False, b"", reason="51"))
    assert (await quote(uniswap)).reason == "the simulated unwind failed: 51"


async def test_a_slippage_that_could_lower_the_health_factor_leaves_the_flash_swap(vault):
    looped = replace(POSITION, collaterals=(replace(HELD, threshold_ppm=950_000),))
    narrow, wide = [await quote(vault, looped, slip_bps=bps) for bps in (100, 600)]
    assert (narrow.unbound, narrow.cost_ppm + narrow.surplus_ppm) == ("", 10_000)
    assert (wide.reason, wide.surplus_ppm) == ("", 0)
    assert "could lower the health factor" in wide.unbound


@pytest.mark.parametrize(
    ("threshold", "slip_bps", "is_bound"),
    [(950_000, 100, True), (950_000, 300, False), (800_000, 500, True)],
)
async def test_a_flash_swap_replaces_a_much_larger_sale(vault, threshold, slip_bps, is_bound):
    held = replace(HELD, symbol="sUSDe", threshold_ppm=threshold)
    position = replace(POSITION, collaterals=(held,))
    quoted = await quote(vault, position, slip_bps=slip_bps)
    assert (quoted.reason, not quoted.unbound, quoted.surplus_ppm > 0) == ("", is_bound, is_bound)
    vault.chain.on(HELPER, UNWIND, Simulation(False, b"", reason="locked"))
    quoted = await quote(vault, position, slip_bps=slip_bps)
    assert (quoted.reason, quoted.unbound) == ("", "")


async def test_the_flash_loans_premium_does_not_reduce_the_capacity(vault):
    def price(path, amount):  # half of the debt costs 0.2 %, and all of it 0.98 %
        return amount * 10**12 // 2_000 * (10_098 if amount == DEBT.amount else 10_020) // 10_000

    vault.chain.on(DEX.quoter, "quoteExactOutput(bytes,uint256)", price)
    assert (await quote(vault)).capacity == DEBT.amount


async def test_an_order_is_unusable_beyond_its_slippage_or_for_another_executor(uniswap):
    assert (await quote(uniswap, executor=BOB)).reason == f"only 0x{BOB.hex()} may use the order"
    quoted = await quote(uniswap, slip_bps=20)
    assert quoted.reason == "selling WETH costs at least 0.20 %, and the order allows 0.2 %"


async def test_a_hedge_order_sells_no_more_than_the_helper_has_left_for_it(uniswap):
    uniswap.chain.on(HELPER, f"sellable({ORDER_TYPE})", 101 * WAD // 100)
    quoted = await quote(uniswap, max_sold=5 * WAD)
    assert quoted.capacity == pytest.approx(2_000 * 10**6, abs=1)


async def test_a_route_that_fails_before_the_simulation_is_the_quotes_reason(uniswap, monkeypatch):
    async def failing(*_):
        raise ValueError("the aggregator has no route")

    monkeypatch.setattr(UnwindQuote, "routed_call_data", failing)
    assert (await quote(uniswap)).reason == "the aggregator has no route"


async def test_an_order_without_offers_has_no_cost(uniswap):
    assert (await quote(uniswap, executor=BOB)).cost_ppm == 0


async def test_a_sale_is_also_quoted_through_the_wrapped_native_token(uniswap):
    other = b"\x53" * 20
    position = replace(POSITION, collaterals=(replace(HELD, token=other),))
    uniswap.chain.tokens[other] = uniswap.chain.tokens[WETH_TOKEN]
    await quote(uniswap, position, collateral=other)
    quoted = [call.data for call in uniswap.chain.asked if call.to == DEX.quoter]
    assert any(WETH_TOKEN in data for data in quoted)


async def test_one_unwind_is_worth_its_capacity_or_the_debt_that_it_can_close(uniswap):
    assert (await quote(uniswap, allow_full=True)).value(POSITION) == DEBT.value
    uniswap.max_output = 5_000 * 10**6
    quoted = await quote(uniswap, allow_full=True)
    assert (quoted.value(POSITION), quoted.value(replace(POSITION, debts=()))) == (3_750 * 10**6, 0)


async def test_a_hedge_order_sells_collateral_after_the_loan_is_repaid(uniswap):
    repaid_loan = replace(POSITION, debts=())
    uniswap.chain.on(HELPER, f"sellable({ORDER_TYPE})", 101 * WAD // 100)
    assert "no longer has" in (await quote(uniswap, repaid_loan, max_sold=WAD)).reason
    uniswap.chain.on(HELPER, "price(address)", DOLLAR)
    quoted = await quote(uniswap, repaid_loan, max_sold=WAD)
    assert quoted.proceeds == replace(DEBT, amount=0)
    assert quoted.value(repaid_loan) == pytest.approx(2_000 * 10**6, abs=1)
    assert repaid(await quoted.calls(repaid_loan, 10**12)) == [quoted.capacity]
    assert repaid(await quoted.calls(repaid_loan, 77)) == [77]


VAULT = b"\x54" * 20
IN_VAULT = replace(POSITION, collaterals=(replace(HELD, token=VAULT),))


@pytest.fixture
def vault(uniswap):
    """The collateral is a vault of WETH without a pool. A flash loan costs 0.05 %."""
    uniswap.chain.on(VAULT, "asset()", [WETH_TOKEN])
    uniswap.chain.on(VAULT, "previewRedeem(uint256)", lambda shares: shares)
    uniswap.chain.on(POOL, "FLASHLOAN_PREMIUM_TOTAL()", 5)
    uniswap.chain.on(HELPER, IN_SANDBOX, Simulation(True, b"", 777))
    return uniswap


async def test_collateral_without_a_pool_is_redeemed_and_sold_in_the_senders_sandbox(vault):
    quoted = await quote(vault, IN_VAULT, collateral=VAULT)
    assert (quoted.reason, quoted.gas, quoted.capacity) == ("", 777, DEBT.amount)
    assert quoted.cost_ppm == 2_506, "1.0005 / 0.998 - 1, rounded up"
    assert quoted.sale.collateral_for(2_000 * 10**6) == 101 * WAD // 100
    (call,) = await quoted.calls(IN_VAULT, 10**9)
    (redeem, sale, _), action = decode_output(WITH_SWAPS, call.data[4:])
    assert [redeem[2], sale[2]] == ["0x" + VAULT.hex(), "0x" + DEX.router.hex()]
    assert sandbox_address(KEEPER, HELPER) in redeem[4]
    assert decode_output(ARGUMENTS, action[4:])[2] == 10**9


def bounds(call):
    """Return the deadline and the minimum proceeds of a sale in the sandbox."""
    swaps, _ = decode_output(WITH_SWAPS, call.data[4:])
    until_s, (pull, _) = decode_output(("uint256", "bytes[]"), swaps[-1][4][4:])
    return until_s, decode_output(("address", "uint256"), pull[4:])[1]


async def test_an_urgent_sale_has_wider_bounds_and_needs_no_new_quote(vault, autojump_clock):
    quoted, now_s = await quote(vault), vault.chain.now_s
    for urgency, seconds, share in ((0, 60, 0.998), (2, 180, 0.992)):
        (call,) = await quoted.calls(POSITION, 10**9, SaleAttempt(now_s, urgency))
        assert bounds(call) == (now_s + seconds, pytest.approx(1.01e9 * 0.998 * share, rel=1e-5))
    vault.chain.head = trio.sleep_forever
    with pytest.raises(ValueError, match="route uniswap_v3"):
        await quoted.calls(POSITION, 10**9, SaleAttempt(now_s))
    (call,) = await quoted.calls(POSITION, 10**9, SaleAttempt(now_s, 1))
    assert bounds(call) == (now_s + 120, 1)


async def test_a_sale_is_quoted_at_the_block_of_the_reading_if_the_head_is_older(vault):
    chain, signed = vault.chain, SignedOrder(ORDER, bytes(64) + b"\x1b", HELPER, SHARE)
    chain.head = AsyncMock(return_value=chain.header)
    newest = chain.mine()
    chain.by_number, chain.calls = AsyncMock(return_value=[newest]), AsyncMock(wraps=chain.calls)
    quoted = await quote_unwind(chain, signed, POSITION, DEX, KEEPER, block=chain.number)
    assert {call.args[1] for call in chain.calls.await_args_list} == {newest.ref}
    (call,) = await quoted.calls(POSITION, 10**9, SaleAttempt(block=chain.number))
    assert bounds(call)[0] == newest.timestamp + 60


async def test_a_route_whose_simulation_fails_is_named_and_not_used(vault):
    failure = Simulation(False, b"", reason="cooldown")
    vault.chain.on(HELPER, IN_SANDBOX, failure)
    quoted = await quote(vault, IN_VAULT, collateral=VAULT)
    assert quoted.reason.endswith("route erc4626: the simulated unwind failed: cooldown")
    assert quoted.capacity == 0


async def test_outside_services_are_loaded_only_if_the_chains_routes_are_not_enough(vault):
    signed = SignedOrder(replace(ORDER, collateral=VAULT), bytes(64) + b"\x1b", HELPER, SHARE)
    for loss_ppm, loaded in ((2_000, False), (20_000, True)):
        vault.loss_ppm = loss_ppm
        quoted = await quote_unwind(vault.chain, signed, IN_VAULT, DEX, KEEPER, {"unknown": {}})
        assert ("route unknown" in quoted.reason + quoted.warning) is loaded
