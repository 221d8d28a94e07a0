"""The protection state and the gas follow the real rescue, on unmodified Aave and Uniswap."""

from dataclasses import replace
from functools import partial

import pytest
import trio
from vyper import compile_code

from keeper.bridges.port import BridgeCall
from keeper.common.abi import calldata
from keeper.common.schedule import URGENT, Backoff, Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.guard.loans.liquidity import CHANGED_S
from keeper.guard.orders.funding.vault_gas import vault_gas
from keeper.guard.orders.model import ANY_HEALTH, PRICE_SCALE, Funds, OrderAction, Source
from keeper.guard.rescue import RescueState
from keeper.guard.sale_cover import default_slippage_ppm
from keeper.guard.sources.keeper_funds import simulate_in_order
from keeper.guard.store import GuardStore
from keeper.transactions.lifecycle import OUT_OF_GAS
from tests.integration.guard.loaned_chains import (
    ETHER_LIMITS,
    FALLEN,
    OWNER,
    health,
    loaned,
    prepared,
    read,
)
from tests.support.guard.chains import closed, guard_of, mine, signed_by, undone, until
from tests.support.guard.order_terms import raw
from tests.support.guard.unwinds import v2_order
from tests.support.manual_clock import ManualClock
from tests.support.protocols.lending import ETHER, USD
from tests.support.protocols.stand_in_tokens import BUSY_VAULT, VAULT_V2

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_caps_stops_and_pools_below_the_oracle(anvil_binary):
    async with loaned(anvil_binary) as it:
        for case in (
            a_full_cap_leaves_the_swap,
            a_stop_ends_with_its_loan,
            a_simulation_that_raced_a_payment_is_repeated,
            a_sale_beats_the_penalty,
            a_pool_below_the_oracle_is_shown_at_once,
            a_pool_without_cash_for_the_flash_loan_is_shown_at_once,
            a_vault_without_cash_is_shown_at_once,
            an_unwind_order_shows_its_pool_at_once,
            a_stop_sells_although_the_price_falls_after_each_reading,
        ):
            async with undone(it.harness):
                # A revert also sets the chain's clock back, which makes its readings seem old.
                await it.harness.anvil.rpc.call("evm_setTime", [CLOCK.unix_s()])
                await it.harness.anvil.mine()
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


async def stop_loss(it, dollars):
    return await sale(
        it, action=OrderAction.CLOSE, below_ppm=ANY_HEALTH, above_ppm=ANY_HEALTH,
        stop_price=dollars * USD * PRICE_SCALE // ETHER,
    )  # fmt: skip


async def shows_loss_and_recovery(it, order, lose, restore, warning, failure):
    """Expect a warning in the first reading after a loss, and few simulations."""
    async with it.guard(order) as guard:
        assert (await read(guard)).protection.state == "protected"
        (current,), clock = guard.venues.order_funding().loan_orders.values(), ManualClock()
        rehearsals = current.watched.rehearsals = Schedule(Backoff(900, 900), clock)
        rehearsals.finish()
        clock.elapsed_s = 3_000
        await read(guard)
        assert rehearsals.idle_s == 3_000, "nothing has changed, so nothing is simulated"
        await lose()
        await guard.read_again()
        protection = guard.statuses()[0].protection
        assert protection.state == "degraded", protection.reason
        assert warning in protection.reason
        protection = (await read(guard)).protection
        assert protection.state == "unprotected", protection.reason
        assert failure in protection.reason
        clock.elapsed_s += CHANGED_S
        await read(guard)
        assert rehearsals.idle_s == CHANGED_S, "a lasting loss is simulated once"
        await restore()
        assert (await read(guard)).protection.state == "protected"


async def a_pool_below_the_oracle_is_shown_at_once(it):
    env = it.env
    lose, restore = (
        partial(env.dex.move, env.weth, env.usdc, (ETHER, dollars * USD))
        for dollars in (1_880, 1_990)
    )
    stop = await stop_loss(it, 1_650)
    await shows_loss_and_recovery(it, stop, lose, restore, "its pool pays less", "allows 2 %")


async def a_pool_without_cash_for_the_flash_loan_is_shown_at_once(it):
    env, usdc = it.env, it.env.usdc
    cash = await usdc.call("balanceOf", (await env.aave.a_token(usdc)).address)
    whale, collateral = it.harness.accounts[3], cash * ETHER // (500 * USD)
    lose = partial(env.aave.borrow, whale, env.weth, collateral, usdc, cash - USD)
    restore, order = partial(env.aave.lend, usdc, cash), await sale(it)
    await shows_loss_and_recovery(it, order, lose, restore, "have less cash", "of USDC in cash")


async def a_vault_without_cash_is_shown_at_once(it):
    usdc, code = it.env.usdc, compile_code(VAULT_V2, output_formats=("abi", "bytecode"))
    cash, rpc = 9_000 * USD, it.harness.anvil.rpc
    vault = await it.harness.deploy(code["abi"], code["bytecode"], usdc.address, it.owner, cash)
    await (restore := partial(usdc.tx, "mint", vault.address, cash))()
    await rpc.call("anvil_impersonateAccount", [vault.address])
    await rpc.call("anvil_setBalance", [vault.address, hex(ETHER)])
    lend = BridgeCall(it.chain, usdc.raw, calldata("transfer(address,uint256)", usdc.raw, cash))
    lose = partial(it.send, lend, vault.address)
    order = await it.approved(it.order(Funds(Source.SHARES, usdc.raw, vault.raw)))
    await shows_loss_and_recovery(it, order, lose, restore, "has less cash", "cannot be used")


async def an_unwind_order_shows_its_pool_at_once(it):
    env, account = it.env, (await it.status()).account
    unwind = await it.harness.deploy_own("UnwindV2", env.aave.pool.address)
    order = v2_order(env, executor=raw(it.keeper), max_amount=10**12)
    book = GuardStore(store := Store(":memory:"))
    book.save_account(account)
    book.save_order(account, await signed_by(env, OWNER, order, unwind))
    guard, _, chains = guard_of(env, {}, (), book, store)
    assert "pays less" not in (await read(guard)).protection.reason
    await env.dex.move(env.weth, env.usdc, (ETHER, 1_880 * USD))
    protection = (await read(guard)).protection
    await closed(chains)
    guard.close()
    assert protection.state == "degraded", protection.reason
    assert "its pool pays less" in protection.reason


async def a_stop_sells_although_the_price_falls_after_each_reading(it):
    async with it.guard(await stop_loss(it, 1_950)) as guard:
        await guard.read_again()
        await it.env.fall(1_900)
        await guard.venues.refresh()
        await guard.read_again()
        (status,) = guard.statuses()
        await it.env.fall(1_805)
        await it.send((await prepared(guard, status)).sends[-1], it.keeper)
        assert not (await read(guard)).planned.state.debts


async def a_stop_ends_with_its_loan(it):
    env, pool = it.env, it.env.aave.pool
    async with it.guard(await stop_loss(it, 1_650)) as guard:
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
