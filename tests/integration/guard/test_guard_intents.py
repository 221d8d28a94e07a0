"""The guard follows an address, and each advised command ends its alert."""

import json
import shlex
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.condition import State
from keeper.common.schedule import Backoff
from keeper.devnet.cluster import scaled_timeout
from keeper.devnet.protocols.uniswap import deploy_uniswap
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.search import read_facts
from keeper.guard.setup.watch import IntentWatch
from keeper.transactions.sessions.session import open_session
from keeper.venues.deployments import section_of
from tests.integration.guard.borrower_home import OWNER, borrower, create_home, stored, while_mining
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE
from tests.support.guard.order_setup import keeper, printed_json
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.safe import deploy_safe

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


@asynccontextmanager
async def watching(stage, home):
    """Run a home's watch, and yield a function that reads until exactly some kinds are bad."""

    async def run(task_status):
        async def work(guard):
            task_status.started((guard, watch := IntentWatch(home, guard, session.chains())))
            await watch.run()

        await GuardContext(home, lambda _: session).inspect(work, once=True)

    async def alerts(*kinds, saying=""):
        with trio.move_on_after(scaled_timeout(60)):
            while True:
                await stage.harnesses[BASE].anvil.mine()
                await guard.inspect()
                await trio.sleep(0.5)
                found = AccountConditions().step(0, guard.statuses(), "", live=True)
                found += watch.conditions()
                bad = {one.kind: one for one in found if one.state is State.BAD}
                is_known = kinds or all(one.state is State.OK for one in found)
                if bad.keys() == set(kinds) and saying in str(bad) and is_known:
                    return bad
        raise AssertionError(bad)

    endpoints = GuardContext(home).settings.endpoints
    async with open_session(endpoints) as session, trio.open_nursery() as nursery:
        guard, watch = await nursery.start(run)
        nursery.start_soon(guard.venues.run, lambda: None)  # it stores the loans of stop losses
        yield alerts
        nursery.cancel_scope.cancel()


async def add_swap_pool(stage):
    harness = stage.harnesses[BASE]
    dex = await deploy_uniswap(harness, stage.weth.address, CACHE)
    await dex.add_pool((stage.weth, stage.usdc[BASE]), (300_000 * ETHER, 600_000_000 * USD))
    await harness.copy_to(dex.router02, section_of("aave_v3@base")["router"])
    await harness.copy_to(dex.quoter, section_of("aave_v3@base")["quoter"])


@pytest.mark.long
async def test_a_loan_grows_ends_and_moves(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setattr("keeper.guard.background.TICK_S", 0.2)
    monkeypatch.setattr("keeper.guard.setup.loan_ends.CONFIRM_S", 1)
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, usdc, home = stage.harnesses[BASE], stage.usdc[BASE], tmp_path / "home"
        owner, key = harness.accounts[OWNER], f"--key={tmp_path / 'key'}"
        await add_swap_pool(stage)
        blue = section_of("morpho_blue@base")["blue"]
        morpho = await deploy_morpho(harness, usdc, stage.weth, 10**12, CACHE, at=blue)
        await morpho.price(ETHER, 2_000 * USD)
        await stage.aave.borrow(owner, stage.weth, 10 * ETHER, usdc, 11_000 * USD)
        await keeper("guard", "add", owner, key, "--funds=auto", "--stop-loss=1650")

        async def follow(remedy):
            words = shlex.split(remedy.command.replace("--browser", key))[1:]
            output = await while_mining(stage, keeper, *words)
            assert "error: " not in output
            return output

        async with watching(stage, home) as alerts:
            await alerts()
            await stage.aave.borrow(owner, stage.weth, 90 * ETHER, usdc, 99_000 * USD)
            grown = await alerts("degraded", saying="stop loss covers only 11 WETH")
            await follow(grown["degraded"].remedies[0])
            await alerts()

            await morpho.borrow(owner, 100 * ETHER, 120_000 * USD)
            await usdc.tx("approve", stage.aave.pool.address, 2**255, sender=owner)
            await stage.aave.pool.tx("repay", usdc.address, 110_000 * USD, 2, owner, sender=owner)
            moved = (await alerts("unguarded", "degraded", saying="--browser"))["unguarded"]
            assert "owes $120,000 at Morpho" in moved.cause
            assert not moved.tolerated
            await follow(moved.remedies[1])
            await alerts("orders", saying="its orders are not cancelled")
            output = await follow(moved.remedies[0])
            assert "a loan is excluded" in output
            assert "cancel 2 earlier orders" in output
            await alerts()
            await keeper("guard", "add", owner, key, "--venue", moved.venue)
            await alerts()
            assert [order.loan.is_morpho for order in stored(home)] == [True]


@pytest.mark.long
async def test_a_stop_loss_serves_only_its_own_loan(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setattr("keeper.guard.background.TICK_S", 0.2)
    monkeypatch.setattr("keeper.guard.setup.loan_ends.CONFIRM_S", 3)
    monkeypatch.setattr("keeper.guard.setup.loan_ends.READ_S", 0.5)
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, usdc, home = stage.harnesses[BASE], stage.usdc[BASE], tmp_path / "home"
        owner, pool = harness.accounts[OWNER], stage.aave.pool
        add = "guard", "add", owner, f"--key={tmp_path / 'key'}"
        await add_swap_pool(stage)
        await usdc.tx("approve", pool.address, 2**255, sender=owner)
        await stage.aave.borrow(owner, stage.weth, 100 * ETHER, usdc, 90_000 * USD)
        await keeper(*add, "--funds=auto", "--stop-loss=1650")

        async def repay():
            await usdc.tx("mint", owner, 1_000 * USD)
            await pool.tx("repay", usdc.address, 2**256 - 1, 2, owner, sender=owner)

        await repay()  # the chain stays at this block, as an endpoint that lags does
        assert "no recent block confirms" in await keeper(*add)
        assert "the loan has no debt" in await keeper("guard", "confirm", owner)
        assert len(stored(home)) == 2

        await pool.tx("borrow", usdc.address, 5_000 * USD, 2, 0, owner, sender=owner)
        report = await while_mining(stage, keeper, "guard", "explain", owner)
        assert "most of its loan was repaid" in report
        assert "fallen to the order's stop price" not in report
        rehearse = "guard", "rehearse", owner, "--fork", "--fall=20%", "--json"
        done = await while_mining(stage, trio.to_thread.run_sync, CliRunner().invoke, app, rehearse)
        assert done.exit_code == 1
        (rehearsed,) = printed_json(done.stdout)["loans"]
        assert (rehearsed["missed_stop"], rehearsed["repaid_uusd"] // USD) == (True, 0)
        async with watching(stage, home) as alerts:
            doubted, orders = await alerts("doubt", saying="guard confirm"), stored(home)
            words = shlex.split(doubted["doubt"].remedies[0].command)[1:]
            assert "Confirmed: stop loss with WETH at 1,650" in await keeper(*words)
            await alerts()
            assert stored(home) == orders

        await repay()
        output = await while_mining(stage, keeper, *add)
        assert "cancel 2 earlier orders" in output
        assert "WETH at 1,650 is suspended" in output
        assert "no signed stop loss" in await keeper("guard", "confirm", owner)


async def test_the_alert_for_an_unguarded_loan_ends_with_it(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setattr("keeper.guard.background.TICK_S", 0.2)
    monkeypatch.setattr("keeper.guard.setup.watch.UNGUARDED", Backoff(1, 1))
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, usdc, pool = stage.harnesses[BASE], stage.usdc[BASE], stage.aave.pool
        owner, blue = harness.accounts[OWNER], section_of("morpho_blue@base")["blue"]
        morpho = await deploy_morpho(harness, usdc, stage.weth, 10**12, CACHE, at=blue)
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(owner, 10 * ETHER, 11_000 * USD)
        await keeper("guard", "add", owner, f"--key={tmp_path / 'key'}")
        await stage.aave.borrow(owner, stage.weth, 10 * ETHER, usdc, 11_000 * USD)
        async with watching(stage, tmp_path / "home") as alerts:
            await alerts("unguarded")
            await usdc.tx("approve", pool.address, 2**255, sender=owner)
            await pool.tx("repay", usdc.address, 2**256 - 1, 2, owner, sender=owner)
            await alerts()


async def test_a_doubt_is_copied_and_a_confirmation_names_its_limits(
    anvil_binary, tmp_path, monkeypatch
):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        owner, usdc, pool = stage.harnesses[BASE].accounts[OWNER], stage.usdc[BASE], stage.aave.pool
        add, key, copy = ("guard", "add", owner), f"--key={tmp_path / 'key'}", tmp_path / "copy"
        await add_swap_pool(stage)
        await stage.aave.borrow(owner, stage.weth, 100 * ETHER, usdc, 90_000 * USD)
        executors = []
        for name in ("same", "released", "later"):
            second = await create_home(stage, tmp_path / name)
            await stage.harnesses[BASE].anvil.rpc.call("anvil_setBalance", [second, hex(ETHER)])
            executors.append(f"--executor={second}")
        await keeper(*add, key, "--stop-loss=1650", "--publish", *executors)
        (exported,) = printed_json(await keeper("guard", "export", owner))

        async def is_copy_in_doubt(name, account):
            copy.write_text(json.dumps([account]))
            words = *add, "--orders", copy, "--home", tmp_path / name
            return "guard confirm" in await while_mining(stage, keeper, *words)

        assert not await is_copy_in_doubt("same", exported)
        released = {name: value for name, value in exported.items() if name != "stop_shares"}
        assert await is_copy_in_doubt("released", released)
        await usdc.tx("approve", pool.address, 2**255, sender=owner)
        await pool.tx("repay", usdc.address, 60_000 * USD, 2, owner, sender=owner)
        assert await is_copy_in_doubt("later", exported)

        for words in ((*add, key), ("guard", "confirm", owner)):
            assert "--stop-loss 1650 publishes it" in await keeper(*words)
        await usdc.tx("mint", owner, 1_000 * USD)
        await pool.tx("repay", usdc.address, 2**256 - 1, 2, owner, sender=owner)
        await pool.tx("borrow", stage.weth.address, 10 * ETHER, 2, 0, owner, sender=owner)
        assert "owes another token" in await keeper("guard", "confirm", owner)


async def test_an_order_stays_until_a_swap_reaches_the_largest_debt(
    anvil_binary, tmp_path, monkeypatch
):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        owner = stage.harnesses[BASE].accounts[OWNER]
        usdc = stage.usdc[BASE]
        home = tmp_path / "home"
        add = "guard", "add", owner, f"--key={tmp_path / 'key'}"
        await stage.aave.borrow(owner, stage.weth, 100 * ETHER, usdc, 3_000 * USD)
        await keeper(*add, "--funds=USDC")
        working = stored(home)
        await stage.aave.pool.tx(
            "borrow", stage.weth.address, 10 * ETHER, 2, 0, owner, sender=owner
        )
        await keeper(*add)
        assert [order.token for order in stored(home)] == [working[0].token]
        await add_swap_pool(stage)
        await keeper(*add)
        assert [order.token for order in stored(home)] == [stage.weth.raw]


@pytest.mark.long
async def test_a_difference_from_one_wrong_reading_ends_soon(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setattr("keeper.guard.background.TICK_S", 0.2)
    monkeypatch.setattr("keeper.guard.setup.watch.DIFFERING", Backoff(3, 60))
    readings = []

    async def first_without_allowances(*arguments, **options):
        readings.append(facts := await read_facts(*arguments, **options))
        (loan,) = facts.loans
        signed = [replace(one, allowance=0) for one in loan.signed]
        return facts if readings[1:] else replace(facts, loans=[replace(loan, signed=signed)])

    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        owner = stage.harnesses[BASE].accounts[OWNER]
        await stage.aave.borrow(owner, stage.weth, 10 * ETHER, stage.usdc[BASE], 11_000 * USD)
        await keeper("guard", "add", owner, f"--key={tmp_path / 'key'}")
        monkeypatch.setattr("keeper.guard.setup.review.read_facts", first_without_allowances)
        async with watching(stage, tmp_path / "home") as alerts:
            await alerts("orders", saying="lacks its allowance")
            await alerts()


async def test_a_loan_in_a_safe_uses_its_owners_funds(anvil_binary, tmp_path, monkeypatch):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, usdc, home = stage.harnesses[BASE], stage.usdc[BASE], tmp_path / "home"
        owner, safe = harness.accounts[OWNER], (await deploy_safe(harness, (OWNER,))).address
        await stage.aave.borrow(safe, stage.weth, 10 * ETHER, usdc, 12_000 * USD)
        await usdc.tx("transfer", owner, 12_000 * USD, sender=safe)
        await stage.usdc[ARBITRUM].tx("mint", owner, 20_000 * USD)
        add, key = ("guard", "add", safe), f"--key={tmp_path / 'key'}"
        assert f"--payer {owner}".lower() in (await keeper(*add, "--print")).lower()
        assert "only the borrower" in await keeper(*add, key, "--payer", owner, "--sell=WETH")
        await keeper(*add, key, "--payer", owner)
        protection, bridge = stored(home)
        assert {protection.terms.owner.hex(), bridge.terms.owner.hex()} == {owner[2:].lower()}
        rehearsal = await while_mining(stage, keeper, "guard", "rehearse", safe, "--json")
        assert len(printed_json(rehearsal)["rescues"]) == 2
        assert "no order needs to change" in await keeper(*add, key)
        assert stored(home) == [protection, bridge]
        assert len(printed_json(await keeper("guard", "export", safe))[0]["orders"]) == 2
        assert (await keeper("guard", "remove", safe, key)).count("cancel 1 earlier order") == 2
