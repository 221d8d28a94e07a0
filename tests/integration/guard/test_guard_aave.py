"""The guard on Aave v3.6: repayment from local funds, bridging over Across, and unwinding.

Across is its own SpokePools, and the test is the relayer: it reads deposits and fills them.
"""

from pathlib import Path

import pytest
import trio

from keeper.bridges.across.lane import Across, AcrossDeployment
from keeper.bridges.port import LaneTiming
from keeper.common.storage.store import Store
from keeper.common.units import PPM, symbol
from keeper.devnet.contract_harness import ContractHarness
from keeper.guard.loans.funding import approvals
from keeper.guard.rescue import GuardedAccount, GuardSettings, RescueMethod, RescueState
from keeper.guard.sources.keeper_funds import simulate_in_order
from keeper.guard.store import GuardStore
from keeper.guard.unwind.order import permit_call
from keeper.venues.aave_v3.calls import AaveDeployment
from keeper.venues.aave_v3.events import repaid_shares
from keeper.venues.loans.aave_v3 import AaveMarket
from tests.support.anvil import chain_of
from tests.support.bridges.across import deploy_across, fill, spoke
from tests.support.guard.chains import (
    GUARD_SETTINGS,
    KEEPER,
    closed,
    guard_of,
    inspected,
    mine,
    order_of,
    refusal,
    signed_by,
    until,
)
from tests.support.protocols.lending import E8, ETHER, USD, lending, open_emode

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
OWNER, RELAYER = 1, 5


async def test_a_loan_is_repaid_from_local_funds_then_unwound(
    anvil_binary: Path, tmp_path: Path
) -> None:
    async with lending(anvil_binary) as env, trio.open_nursery() as nursery:
        anvil = env.harness.anvil
        owner, keeper = env.harness.accounts[OWNER], env.harness.accounts[KEEPER]
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 12_000 * USD)
        await env.usdc.tx("mint", keeper, 4_000 * USD)
        store = Store(tmp_path / "keeper.db")
        book = GuardStore(store)
        guarded = GuardedAccount(bytes.fromhex(owner[2:]), "aave", GUARD_SETTINGS)
        book.save_account(guarded)
        unwind = await env.harness.deploy_own("UnwindV2", env.aave.pool.address)
        book.save_order(guarded, await signed_by(env, OWNER, order_of(env, OWNER), unwind))
        guard, executor, chains = guard_of(env, {}, (), book, store)
        debt = (await inspected(guard)).state.debts[0]
        chain, sender = chains[anvil.chain], bytes.fromhex(keeper[2:])
        repay = AaveMarket(
            chain, AaveDeployment(chain.id, env.aave.pool.raw, b"", b""), (), b""
        ).repay(guarded.owner, debt, USD, None)
        assert not (await simulate_in_order(chain, sender, [repay])).ok, (
            "it fails without an approval"
        )
        assert (
            await simulate_in_order(chain, sender, [*approvals(repay, debt.token, 0, USD), repay])
        ).ok
        assert not book.rescues()
        (row,) = guard.status()
        assert row["health"] == "1.383", row
        nursery.start_soon(mine, anvil)
        nursery.start_soon(executor.run)
        nursery.start_soon(guard.run)
        await env.fall(1750)  # 1.21
        (repaid,) = await until(book, 1)
        assert (repaid.method, repaid.state) == (RescueMethod.REPAY, RescueState.DONE)
        assert 1.59 < await env.aave.health(owner) / ETHER < 1.61
        left = await env.usdc.call("balanceOf", keeper)
        assert 900 * USD < left < 1_100 * USD, "no more than brings it to the target"
        await env.usdc.tx("transfer", owner, left, sender=keeper)
        await env.fall(1110)  # 1.015: the funds are gone, the order stands
        rescues = await until(book, 2)
        assert (rescues[1].method, rescues[1].state) == (RescueMethod.UNWIND, RescueState.DONE), (
            rescues[1]
        )
        assert 1.05 < await env.aave.health(owner) / ETHER < 1.15
        nursery.cancel_scope.cancel()
    await closed(chains)


async def test_an_emode_loop_is_unwound_despite_donated_dust_collateral(
    anvil_binary: Path, tmp_path: Path
) -> None:
    """The eMode's terms apply, and the donated dust makes the pool refuse a partial unwind."""
    async with lending(anvil_binary) as env, trio.open_nursery() as nursery:
        anvil, harness, aave = env.harness.anvil, env.harness, env.aave
        owner, outsider = harness.accounts[OWNER], harness.accounts[4]
        staked, feed = await harness.token("wstETH", 18), await harness.feed(2_400 * E8)
        dust = await harness.token("DUST", 18)
        await aave.list_reserve(staked, feed, (0, 0, 0))  # collateral in the eMode only
        await aave.list_reserve(dust, await harness.feed(E8), (5_000, 6_000, 10_500))
        await open_emode(aave, 1, (9_300, 9_500, 10_100), [staked], [env.weth])
        await env.dex.add_pool((staked, env.weth), (50_000 * ETHER, 60_000 * ETHER))
        await aave.pool.tx("setUserEMode", 1, sender=owner)
        await aave.borrow(owner, staked, 100 * ETHER, env.weth, 108 * ETHER)
        store = Store(tmp_path / "keeper.db")
        book = GuardStore(store)
        guarded = GuardedAccount(
            bytes.fromhex(owner[2:]), "aave", GuardSettings(1_010_000, 1_100_000, 10**12)
        )
        book.save_account(guarded)
        unwind = await harness.deploy_own("UnwindV2", aave.pool.address)
        order = order_of(env, OWNER, collateral=staked.raw, debt=env.weth.raw, allow_full=True)
        book.save_order(guarded, await signed_by(env, OWNER, order, unwind, staked))
        guard, executor, chains = guard_of(env, {}, (), book, store)
        planned = await inspected(guard)
        assert [collateral.threshold_ppm for collateral in planned.state.collaterals] == [950_000]
        assert planned.state.penalty_ppm == 10_000
        assert 1.05 < planned.state.health_ppm / PPM < 1.06
        assert not planned.state.advice
        (part,) = planned.sources[1:]
        assert not part.whole

        await dust.tx("mint", outsider, ETHER)
        await dust.tx("approve", aave.pool.address, ETHER, sender=outsider)
        await aave.pool.tx("supply", dust.address, 10**15, owner, 0, sender=outsider)
        await aave.configurator.tx("setReserveFreeze", dust.address, True)
        await closed(chains)
        guard, executor, chains = guard_of(env, {}, (), book, store)
        planned = await inspected(guard)
        assert planned.state.advice.startswith("DUST is enabled")
        assert planned.sources[1].whole

        price = 2_400 * 957 // 1000  # 1.01
        await feed.tx("set_answer", price * E8)
        await env.dex.move(staked, env.weth, (2_000, price))
        signed, swap = book.order(guarded), await env.dex.pool(staked, env.weth)
        assert signed is not None
        await harness.send("0x" + signed.share.hex(), "0x" + permit_call(signed).hex())
        for amount, refused in ((20 * ETHER, True), (200 * ETHER, False)):
            call = signed.order.row(), signed.signature, amount, (swap.address, b"", True), b""
            reason = await refusal(unwind, "unwind", *call, sender=outsider)
            assert bool(reason) == refused, "a part is refused, all of it is not"
        await closed(chains)
        guard, executor, chains = guard_of(env, {}, (), book, store)
        nursery.start_soon(mine, anvil)
        nursery.start_soon(executor.run)
        nursery.start_soon(guard.run)
        (done,) = await until(book, 1)
        assert (done.method, done.state) == (RescueMethod.UNWIND, RescueState.DONE), done
        assert (await aave.pool.call("getUserAccountData", owner))[1] == 0, "nothing is owed"
        share = await aave.a_token(staked)
        assert await share.call("balanceOf", owner) > 4 * ETHER
        nursery.cancel_scope.cancel()
    await closed(chains)


async def test_a_bridged_rescue_repays_within_the_fill(anvil_binary: Path, tmp_path: Path) -> None:
    async with (
        lending(anvil_binary) as env,
        chain_of(anvil_binary, 31502) as other,
        trio.open_nursery() as nursery,
    ):
        anvil, there = env.harness.anvil, ContractHarness(other)
        owner, keeper, relayer = (env.harness.accounts[index] for index in (OWNER, KEEPER, RELAYER))
        usdc = await there.token("USDC", 6)
        here_pool, there_pool = await spoke(env.harness), await spoke(there)
        handler = await deploy_across(env.harness, "MulticallHandler")
        lane = Across(
            symbol("USDC"),
            [AcrossDeployment(anvil.chain, here_pool.raw, env.usdc.raw, handler.raw),
             AcrossDeployment(other.chain, there_pool.raw, usdc.raw)],
            0, 1_000, 600, verifier=bytes(32), timing=LaneTiming(5_000, 20_000),
        )  # fmt: skip
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 12_000 * USD)
        await usdc.tx("mint", keeper, 20_000 * USD)
        store = Store(tmp_path / "keeper.db")
        book = GuardStore(store)
        book.save_account(GuardedAccount(bytes.fromhex(owner[2:]), "aave", GUARD_SETTINGS))
        guard, executor, chains = guard_of(env, {other.chain: other}, (lane,), book, store)
        nursery.start_soon(mine, anvil)
        nursery.start_soon(executor.run)
        nursery.start_soon(guard.run)
        await env.fall(1750)
        await fill(there, there_pool, here_pool, env.usdc, relayer)
        (rescue,) = book.rescues()
        with trio.fail_after(30):
            receipt = None
            while receipt is None:
                await trio.sleep(0.05)
                receipt = await guard.venues.tracker.repayment_receipt(rescue)
        shares = repaid_shares(receipt.logs, bytes.fromhex(owner[2:]), env.usdc.raw)
        assert shares == pytest.approx(rescue.amount, rel=0.001)
        nursery.start_soon(mine, other)
        (delivery_call,) = await until(book, 1)
        assert delivery_call.method == RescueMethod.TRANSFER
        assert delivery_call.state == RescueState.DONE
        assert delivery_call.repays_on_arrival is True
        assert 1.59 < await env.aave.health(owner) / ETHER < 1.61
        assert await env.usdc.call("balanceOf", handler.address) == 0
        assert len(book.rescues()) == 1, "one danger, one rescue"
        nursery.cancel_scope.cancel()
    await closed(chains)
