"""In shadow mode, adding a loan permits all its sources, and a signature only that order."""

from contextlib import asynccontextmanager, closing

import pytest
import trio

from keeper.common.abi import calldata
from keeper.common.condition import State
from keeper.common.storage.store import Store
from keeper.guard.dashboard.alerts import AccountConditions, remedy_of
from keeper.guard.orders.model import Funds, SignedProtectOrder, Source
from keeper.guard.orders.typed_data import digest
from keeper.guard.permits import permissions
from keeper.guard.protection import ProtectionState
from keeper.guard.rescue import AUTO, GuardedAccount, GuardSettings, RescueState
from keeper.guard.setup.context import GuardContext
from keeper.guard.store import GuardStore
from keeper.transactions.ledger import NewTask, TransactionLedger
from keeper.transactions.request import Mode, SenderRole, TransactionRequest
from tests.integration.guard.borrower_home import (
    ONLY_THE_KEEPER_IS_MISSING,
    borrower,
    stored,
    while_mining,
)
from tests.integration.guard.loaned_chains import ETHER_LIMITS, FALLEN, OWNER, loaned
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.guard.chains import closed, guard_of, mine, until
from tests.support.guard.order_setup import keeper
from tests.support.guard.order_terms import raw
from tests.support.protocols.lending import ETHER, USD

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


def account_of(it):
    return GuardedAccount(raw(it.owner), "aave", GuardSettings(0, AUTO, 10**12))


@asynccontextmanager
async def guard_with_all_funds(anvil_binary, mode, *, has_permit):
    """Yield a loan, its guard and the executor. Both the owner and the keeper have funds."""
    async with loaned(anvil_binary) as it:
        env, book = it.env, GuardStore(store := Store(":memory:"))
        account = account_of(it)
        signed = await it.approved(it.order(Funds(Source.TOKEN, env.usdc.raw)))
        own = it.order(Funds(Source.TOKEN, env.weth.raw), owner=it.keeper, limits=ETHER_LIMITS)
        await env.usdc.tx("mint", it.keeper, 20_000 * USD)
        await env.weth.tx("mint", it.keeper, 5 * ETHER)
        book.save_account(account)
        book.save_signed(account, signed, SignedProtectOrder(own))
        if has_permit:
            book.permit(digest(signed.order))
        guard, executor, chains = guard_of(env, {}, (), book, store, mode)
        try:
            with closing(guard):
                yield it, guard, executor
        finally:
            await closed(chains)


@asynccontextmanager
async def in_a_crash(it, guard, executor):
    await it.env.fall(FALLEN)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mine, it.harness.anvil)
        nursery.start_soon(executor.run)
        nursery.start_soon(guard.run)
        yield
        nursery.cancel_scope.cancel()


async def test_shadow_mode_executes_the_signed_order_and_spares_the_keepers_funds(anvil_binary):
    async with guard_with_all_funds(anvil_binary, Mode.SHADOW, has_permit=True) as (
        it,
        guard,
        executor,
    ):
        usdc = it.env.usdc
        await usdc.tx("transfer", it.harness.deployer, 11_500 * USD, sender=it.owner)
        async with in_a_crash(it, guard, executor):
            (rescue,) = await until(guard.store, 1)
            assert rescue.state is RescueState.DONE
            assert await usdc.call("balanceOf", it.owner) < USD
            await guard.inspect()
            (status,) = guard.statuses()
            usable = [source for source in status.planned.sources if not source.unusable]
            assert {source.order for source in usable} == {rescue.order}
            assert not status.decision.actions
        assert await usdc.call("balanceOf", it.keeper) == 20_000 * USD + rescue.earned
        assert await it.env.weth.call("balanceOf", it.keeper) == 5 * ETHER
        assert executor.mode is Mode.SHADOW


@pytest.mark.parametrize(
    ("mode", "has_permit"), [(Mode.OFF, True), (Mode.DRY, True), (Mode.SHADOW, False)]
)
async def test_a_keeper_that_may_not_use_its_orders_sends_nothing_and_is_not_ready(
    anvil_binary, mode, has_permit
):
    """An order without a permit is one that an earlier release has stored."""
    async with guard_with_all_funds(anvil_binary, mode, has_permit=has_permit) as (
        it,
        guard,
        executor,
    ):
        await guard.inspect()
        (status,) = guard.statuses()
        assert status.protection.state is ProtectionState.UNPROTECTED
        conditions = AccountConditions().step(0, [status], "", live=False)
        (alert,) = (one for one in conditions if one.state is State.BAD)
        assert (alert.kind, alert.tolerated) == ("unprotected", False)
        permit = f"keeper guard add {it.owner.lower()} --venue aave --yes"
        advised = permit if mode is Mode.SHADOW else "keeper mode live"
        assert [step.command for step in alert.remedies] == [advised]

        async with in_a_crash(it, guard, executor):
            assert {one.state for one in await until(guard.store, 1)} == {RescueState.RECORDED}
        assert await it.harness.w3.eth.get_transaction_count(it.keeper) == 0


async def test_shadow_mode_drops_a_payment_that_live_mode_left_open(anvil_binary):
    async with guard_with_all_funds(anvil_binary, Mode.SHADOW, has_permit=True) as (
        it,
        guard,
        executor,
    ):
        anvil, key = it.harness.anvil, b"\1" * 32
        data = calldata("transfer(address,uint256)", raw(it.owner), 20_000 * USD)
        payment = TransactionRequest(
            key,
            anvil.chain,
            SenderRole.SETTLEMENT,
            it.env.usdc.raw,
            data,
            deadline=2**40,
            fee_cap=ETHER,
            why="own funds",
        )
        TransactionLedger(guard.store.database).apply([NewTask(payment)], 0)
        async with in_a_crash(it, guard, executor):
            assert (await until(guard.store, 1))[0].state is RescueState.DONE
            assert not (await executor.wait(key, wait_for_finality=False)).succeeded
        assert await it.env.usdc.call("balanceOf", it.keeper) >= 20_000 * USD


async def test_one_permit_covers_the_orders_that_an_earlier_release_stored(anvil_binary):
    async with guard_with_all_funds(anvil_binary, Mode.SHADOW, has_permit=True) as (it, guard, _):
        account = account_of(it)
        earlier = it.order(Funds(Source.TOKEN, it.env.weth.raw), limits=ETHER_LIMITS)
        guard.store.save_signed(account, SignedProtectOrder(earlier))
        held = permissions(guard.store, Mode.SHADOW, it.keeper)[account.key]
        assert digest(earlier) in held.permitted
        assert len(held.permitted) == 2  # not the order for the keeper's own wallet


async def test_a_funded_keeper_in_shadow_mode_is_not_ready(anvil_binary):
    async with guard_with_all_funds(anvil_binary, Mode.SHADOW, has_permit=False) as (it, guard, _):
        account = account_of(it)
        orders = guard.store.signed_orders()[account.key]
        guard.store.remove_signed(account, *(digest(one.order) for one in orders))
        await guard.inspect()
        (status,) = guard.statuses()
        assert status.protection.is_failing


async def test_an_upgraded_home_is_not_ready_beside_the_funds_that_it_withholds(anvil_binary):
    async with guard_with_all_funds(anvil_binary, Mode.SHADOW, has_permit=True) as (_, guard, _):
        await guard.inspect()
        (status,) = guard.statuses()
        assert status.protection.is_failing
        assert "only the rescues under signed orders" in status.reason
        assert remedy_of(status, "", live=False).command.endswith("--venue aave --yes")


async def test_signing_ends_protected_or_fails(anvil_binary, tmp_path, monkeypatch):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        owner, home = stage.harnesses[BASE].accounts[OWNER], tmp_path / "home"
        await stage.aave.borrow(owner, stage.weth, 10 * ETHER, stage.usdc[BASE], 12_000 * USD)
        add = ("guard", "add", owner, "--venue", "aave_v3@base", "--key", tmp_path / "key")
        for mode in ("off", "dry"):
            await keeper("mode", mode)
            assert f"error: the keeper is in {mode} mode" in await keeper(*add)
        assert not stored(home)

        assert "still sends" not in await keeper("mode", "shadow")
        report = await while_mining(stage, keeper, *add)
        assert ONLY_THE_KEEPER_IS_MISSING.search(report)
        assert "keeper mode live" not in report
        assert "still sends rescues" in await keeper("mode", "shadow")

        with GuardContext(home).open_database() as store, store.database.durable() as connection:
            connection.execute("DELETE FROM guard_permit")  # as release 0.7.0 stored the orders
        assert "--yes" in await while_mining(stage, keeper, "guard", "explain", owner)
        assert ONLY_THE_KEEPER_IS_MISSING.search(await while_mining(stage, keeper, *add))


async def test_a_stored_loan_gets_the_guards_funds_only_with_consent(
    anvil_binary, tmp_path, monkeypatch
):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        owner, home = stage.harnesses[BASE].accounts[OWNER], tmp_path / "home"
        await stage.aave.borrow(owner, stage.weth, 10 * ETHER, stage.usdc[BASE], 12_000 * USD)
        await keeper("mode", "shadow")
        add = ("guard", "add", owner, "--venue", "aave_v3@base")
        step = "Let the guard use all funds"
        assert step not in await keeper(*add)

        with GuardContext(home).open_database() as store, store.database.durable() as connection:
            connection.execute("DELETE FROM guard_permit")  # as release 0.8.0 stored the loan
        assert step in await keeper(*add), "without a terminal, nobody can consent"
        assert step not in await keeper(*add, "--yes")
        assert step not in await keeper("guard", "explain", owner)
