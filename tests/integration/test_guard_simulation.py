"""The protection state and the gas follow the real rescue, on unmodified Aave and Uniswap."""

from dataclasses import replace

import pytest
import trio
from vyper import compile_code

from keeper.common.schedule import URGENT, Schedule
from keeper.common.store import Store
from keeper.guard.loans.simulation import simulate_in_order
from keeper.guard.orders.funding.vault_gas import vault_gas
from keeper.guard.orders.model import ANY_HEALTH, PRICE_SCALE, Funds, OrderAction, Source
from keeper.guard.rescue import RescueState
from keeper.guard.sale_cover import default_slippage_ppm
from keeper.guard.store import GuardStore
from keeper.transactions.lifecycle import OUT_OF_GAS
from tests.integration.test_guard_orders import (
    ETHER_LIMITS,
    FALLEN,
    health,
    loaned,
    prepared,
    read,
)
from tests.support.guard_chains import closed, guard_of, mine, undone, until
from tests.support.lending import ETHER, USD
from tests.support.manual_clock import ManualClock
from tests.support.order_terms import raw
from tests.support.stand_in_tokens import BUSY_VAULT

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_caps_stops_and_pools_below_the_oracle(anvil_binary):
    async with loaned(anvil_binary) as it:
        for case in (
            a_full_cap_leaves_the_swap,
            a_stop_ends_with_its_loan,
            a_simulation_that_raced_a_payment_is_repeated,
            a_sale_beats_the_penalty,
        ):
            async with undone(it.harness):
                await case(it)


async def a_full_cap_leaves_the_swap(it):
    env, weth, configurator = it.env, it.env.weth, it.env.aave.configurator
    await weth.tx("mint", it.owner, 5 * ETHER)
    swap = await it.approved(it.order(Funds(Source.TOKEN, weth.raw), limits=ETHER_LIMITS))
    supply = await it.approved(replace(swap.order, token=weth.raw, action=OrderAction.SUPPLY))
    supplied = await (await env.aave.a_token(weth)).call("totalSupply") // ETHER
    async with it.guard(supply) as alone, it.guard(supply, swap) as both:
        assert (await read(alone)).protection.state == "protected"
        await configurator.tx("setSupplyCap", weth.address, supplied + 1)
        usable = (await read(alone)).orders[0].usable
        assert 1_950 * USD < usable < 2_000 * USD, "one ether, less the fee and room for interest"
        await configurator.tx("setSupplyCap", weth.address, supplied)
        protection = (await read(alone)).protection
        assert protection.state == "unprotected"
        assert "accepts no more WETH because of its supply cap" in protection.reason
        assert (await read(both)).protection.state == "protected"

        await configurator.tx("setSupplyCap", weth.address, 0)
        await env.fall(FALLEN)
        rescue, chain = await prepared(alone), alone.venues.balances.chains[it.chain]
        await configurator.tx("setSupplyCap", weth.address, supplied)
        refused = await simulate_in_order(chain, raw(it.keeper), rescue.sends)
        assert refused.reason == "the pool's supply cap is reached (SupplyCapExceeded)"
        await it.send((await prepared(both)).sends[-1], it.keeper)
        assert health(await read(both)) == 1.22
        await configurator.tx("setReserveFreeze", weth.address, True)
        assert "its reserve is frozen" in (await read(alone)).protection.reason


async def a_simulation_that_raced_a_payment_is_repeated(it):
    usdc, clock = it.env.usdc, ManualClock()
    async with it.guard(await it.approved(it.order(Funds(Source.TOKEN, usdc.raw)))) as guard:
        await read(guard)
        (current,) = guard.venues.order_funding().loan_orders.values()
        current.watched.rehearsals = Schedule(clock=clock)
        await usdc.tx("transfer", it.harness.deployer, 1_000 * USD, sender=it.owner)
        await guard.venues.refresh()
        for clock.elapsed_s, usable in ((0, 4_000), (URGENT.max_s, 11_000)):
            assert (await read(guard)).orders[0].usable == pytest.approx(usable * USD, rel=0.01)


async def sale(it, **changes):
    aave, weth = it.env.aave, it.env.weth
    funds = Funds(Source.COLLATERAL, weth.raw, (await aave.a_token(weth)).raw, aave.pool.raw)
    return await it.approved(it.order(funds, limits=ETHER_LIMITS, **changes))


async def a_stop_ends_with_its_loan(it):
    env, pool = it.env, it.env.aave.pool
    stop = await sale(
        it, action=OrderAction.CLOSE, below_ppm=ANY_HEALTH, above_ppm=ANY_HEALTH,
        stop_price=1_650 * USD * PRICE_SCALE // ETHER,
    )  # fmt: skip
    async with it.guard(stop) as guard:
        key = (await read(guard)).account.key
        assert not guard.after_fall(key, 170_000)[1].actions
        assert "stop price: raise $1" in guard.after_fall(key, 180_000)[1].why
        await env.fall(1_640)
        await env.usdc.tx("mint", it.owner, 10 * USD)
        await env.usdc.tx("approve", pool.address, 2**255, sender=it.owner)
        for units in (11_998 * USD, 10 * USD):
            await pool.tx("repay", env.usdc.address, units, 2, it.owner, sender=it.owner)
            assert not (await read(guard)).decision.actions


async def a_sale_beats_the_penalty(it):
    await it.env.fall(FALLEN)
    await it.env.dex.move(it.env.weth, it.env.usdc, (ETHER, FALLEN * USD * 985 // 1_000))
    status = await it.status(await sale(it, slippage_ppm=10_000))
    assert "the order allows 1 %" in status.protection.reason
    order = await sale(it, slippage_ppm=default_slippage_ppm(status.planned.state))
    assert health((await it.rescue(order))[1]) == 1.15


async def test_gas_advice_and_limits_follow_a_busy_vault(anvil_binary, tmp_path):
    async with loaned(anvil_binary) as it:
        usdc, code = it.env.usdc, compile_code(BUSY_VAULT, output_formats=("abi", "bytecode"))
        vault = await it.harness.deploy(
            code["abi"], code["bytecode"], usdc.address, it.owner, 9_000 * USD
        )
        await usdc.tx("mint", vault.address, 9_000 * USD)
        await vault.tx("set_gas", 1_000_000, 900_000)
        signed = await it.approved(it.order(Funds(Source.SHARES, usdc.raw, vault.raw)))
        status = await it.status(signed)
        assert 2_500_000 < status.gas[0].units < 3_200_000
        book = GuardStore(store := Store(tmp_path / "keeper.db"))
        book.save_account(status.account)
        book.save_signed(status.account, signed)
        guard, executor, chains = guard_of(it.env, {}, (), book, store)
        assert 2_000_000 < await vault_gas(chains[it.chain], [signed.order]) < 2_400_000
        await it.env.fall(FALLEN)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mine, it.harness.anvil)
            nursery.start_soon(executor.run)
            nursery.start_soon(guard.run)
            assert [one.state for one in await until(book, 1)] == [RescueState.DONE]
            await vault.tx("set_gas", 1_000_000, 2_500_000)
            await it.env.fall(1_400)
            _, exhausted, retry = await until(book, 3)
            assert (OUT_OF_GAS in exhausted.result, retry.state) == (True, RescueState.DONE)
            nursery.cancel_scope.cancel()
        await closed(chains)
