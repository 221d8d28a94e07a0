"""The guard uses an owner's orders, on unmodified Aave, Morpho, Uniswap and Across.

Each step reads and plans once, and sends what the guard has prepared. The fault harness runs the
whole keeper with orders.
"""

from contextlib import AsyncExitStack, closing
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import trio
from vyper import compile_code

from keeper.bridges.across.lane import Across, AcrossDeployment
from keeper.bridges.port import BridgeCall, LaneTiming
from keeper.chain.evm.client import EvmChain
from keeper.common.abi import calldata
from keeper.common.condition import State
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.schedule import Schedule
from keeper.common.storage.store import Store
from keeper.common.units import symbol
from keeper.devnet.contract_harness import MAX_UINT, ContractHarness
from keeper.guard.adapters.hyperliquid_deposits import FORWARDER, hook_data
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.guard.discovery.funds import find_funds
from keeper.guard.doctor import examine
from keeper.guard.drafts import draft_of
from keeper.guard.orders import calls
from keeper.guard.orders.funding import transfers
from keeper.guard.orders.funding.published import MAX_PER_OWNER, PublishedOrderService
from keeper.guard.orders.funding.watched import WatchedOrder
from keeper.guard.orders.model import (
    ANY_HEALTH,
    PRICE_SCALE,
    BridgeKind,
    BridgeOrder,
    Funds,
    Loan,
    OrderAction,
    OrderLimits,
    SignedProtectOrder,
    Source,
)
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.protection import ProtectionState
from keeper.guard.rescue import RescueState
from keeper.guard.sources.port import GuardedLoan, LendingReading
from keeper.guard.sources.signed_order import RETRIED
from keeper.node.monitoring.conditions import alerts_of, readiness
from keeper.settings.sections import GuardSection
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode
from keeper.transactions.sessions.session import open_session
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.morpho_blue import MorphoMarket
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.swaps.uniswap_v3 import Dex
from tests.integration.guard.loaned_chains import (
    ETHER_LIMITS,
    FALLEN,
    OWNER,
    health,
    loaned,
    prepared,
    read,
)
from tests.support.anvil import chain_of
from tests.support.bridges.across import deploy_across, fill, spoke
from tests.support.guard.chains import closed, undone
from tests.support.guard.order_terms import raw, terms_of
from tests.support.guard.orders import deploy_protect, deploy_stata, deploy_usdc, sign
from tests.support.manual_clock import ManualClock
from tests.support.protocols.aave_vault import save
from tests.support.protocols.lending import CACHE, E8, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.stand_in_tokens import VAULT_V2

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_every_kind_of_funds_restores_the_target_once(anvil_binary):
    async with loaned(anvil_binary) as it:
        env, usdc, weth = it.env, it.env.usdc, it.env.weth
        vault = await deploy_stata(env.aave, usdc)
        await save(vault, usdc, 5_000 * USD, it.owner)
        await weth.tx("mint", it.owner, 5 * ETHER)
        await env.aave.lend(usdc, 5_000 * USD, it.owner)
        await env.aave.pool.tx(
            "setUserUseReserveAsCollateral", usdc.address, False, sender=it.owner
        )
        a_usdc, ether = await env.aave.a_token(usdc), Funds(Source.TOKEN, weth.raw)
        await env.fall(FALLEN)
        for order in (
            it.order(Funds(Source.TOKEN, usdc.raw)),
            it.order(Funds(Source.A_TOKEN, usdc.raw, a_usdc.raw, env.aave.pool.raw)),
            it.order(Funds(Source.SHARES, usdc.raw, vault.raw)),
            it.order(ether, limits=ETHER_LIMITS),
            it.order(ether, limits=ETHER_LIMITS, token=weth.raw, action=OrderAction.SUPPLY),
        ):
            async with undone(it.harness):
                rescue, status = await it.rescue(await it.approved(order))
                assert health(status) == 1.22, order
                assert await usdc.call("balanceOf", it.keeper) == rescue.earned
                with pytest.raises(LocalError):  # a second keeper that decided the same
                    await it.send(rescue.sends[-1], it.keeper)

        # Adding the ether is cheaper than swapping it. The keeper's own needs no signature.
        swap = await it.approved(it.order(ether, limits=ETHER_LIMITS))
        supply = replace(swap.order, token=weth.raw, action=OrderAction.SUPPLY)
        status = await it.status(swap, await it.approved(supply))
        assert "WETH as collateral" in status.decision.why
        await weth.tx("mint", it.keeper, 5 * ETHER)
        own = it.order(ether, owner=it.keeper, limits=ETHER_LIMITS)
        async with undone(it.harness):
            rescue, status = await it.rescue(SignedProtectOrder(own))
            assert (len(rescue.sends), health(status)) == (2, 1.22)

        wrapped = await deploy_across(it.harness, "WETH9")
        await env.aave.list_reserve(wrapped, env.feed, (8000, 8300, 10500))
        await it.send(
            BridgeCall(it.chain, wrapped.raw, calldata("deposit()"), ETHER // 10), it.owner
        )
        await wrapped.tx("approve", env.aave.pool.address, MAX_UINT, sender=it.owner)
        await env.aave.pool.tx("supply", wrapped.address, ETHER // 10, it.owner, 0, sender=it.owner)
        native = it.order(
            Funds(Source.NATIVE, wrapped.raw), owner=it.keeper, limits=ETHER_LIMITS,
            token=wrapped.raw, action=OrderAction.SUPPLY,
        )  # fmt: skip
        rescue, status = await it.rescue(SignedProtectOrder(native))
        assert (rescue.sends[0].value > ETHER, health(status)) == (True, 1.22)


async def test_an_order_that_cannot_rescue_says_why_and_is_not_green(anvil_binary):
    async with loaned(anvil_binary) as it:
        env, usdc = it.env, it.env.usdc
        order = it.order(Funds(Source.TOKEN, usdc.raw))
        signed, terms = await it.approved(order), order.terms
        now = (await it.harness.w3.eth.get_block("latest"))["timestamp"]
        status = await it.status(signed)
        assert status.protection.state is ProtectionState.PROTECTED, status.protection.reason
        assert (status.orders[0].held, status.orders[0].unusable) == (12_000 * USD, "")

        async with it.guard(signed) as guard:
            guard.venues.refresh = trio.lowlevel.checkpoint  # no simulation is made
            protection = (await read(guard)).protection
            assert (protection.state, protection.is_starting) == (ProtectionState.UNKNOWN, True)

        async with it.guard(signed) as guard:
            await read(guard)
            (current,) = guard.venues.order_funding().loan_orders.values()
            current.watched.rehearsals.failing_s = 601
            assert "no endpoint has answered a simulation" in (await read(guard)).protection.reason

        async with it.guard(signed, ended=[replace(order, terms=replace(terms, salt=77))]) as guard:
            protection = (await read(guard)).protection
            assert protection.state is ProtectionState.DEGRADED
            assert protection.reason.count("cancelled order valid again") == 1
            assert [one.state for one in guard.venues.conditions()] == ["bad"]

        async def expect(text, *orders):
            protection = (await it.status(*orders)).protection
            assert protection.state is not ProtectionState.PROTECTED
            assert protection.reason.count(text) == 1, protection.reason

        def changed(**fields):
            return sign(replace(order, terms=replace(terms, **fields)), it.harness.anvil.key(OWNER))

        async with undone(it.harness):
            await env.fall(1_199)
            (insolvent,) = (await it.status(signed)).orders
            assert "the debt exceeds the collateral" in insolvent.unusable
            await env.fall(1_201)
            assert not (await it.status(signed)).orders[0].unusable
        await expect("has expired", changed(until=now - 1))
        await expect("expires in 47 h", changed(until=now + 172_000))
        await expect(
            "only $500 is left of the limit", changed(limits=OrderLimits(500 * USD, 10**12))
        )
        await expect("does not name this keeper", changed(executors=(usdc.raw,)))
        await expect("such as a Safe, must exist on", SignedProtectOrder(order, bytes(130)))
        await expect("only below 1.050", await it.approved(replace(order, below_ppm=1_050_000)))
        a_weth = await env.aave.a_token(env.weth)
        collateral = Funds(Source.A_TOKEN, env.weth.raw, a_weth.raw, env.aave.pool.raw)
        await expect("is the collateral", await it.approved(it.order(collateral)))
        supply = it.order(
            Funds(Source.TOKEN, env.weth.raw), limits=ETHER_LIMITS, token=env.weth.raw,
            action=OrderAction.SUPPLY, above_ppm=5_000,
        )  # fmt: skip
        await env.weth.tx("mint", it.owner, ETHER)
        await expect("cannot lift the health factor", await it.approved(supply))
        await expect("is only $100", await it.approved(order, 100 * USD))
        await expect("has not approved", await it.approved(order, 0))
        await it.send(calls.cancel_call(order), it.owner)
        await expect("has cancelled", await it.approved(order))

        dai = await it.harness.token("DAI", 18)
        await env.aave.list_reserve(dai, await it.harness.feed(E8), (7500, 7800, 10450))
        await save(vault := await deploy_stata(env.aave, dai), dai, 5_000 * ETHER, it.owner)
        shares = Funds(Source.SHARES, dai.raw, vault.raw)
        signed = await it.approved(it.order(shares, limits=OrderLimits(10**24, 10**24)))
        await expect("no route", signed)
        await env.aave.borrow(it.harness.accounts[2], env.weth, 9 * ETHER, dai, 5_000 * ETHER)
        await expect("nothing can be withdrawn", signed)

        circle = await deploy_usdc(it.harness)
        await env.aave.list_reserve(circle, await it.harness.feed(E8), (7500, 7800, 10450))
        await env.aave.lend(circle, 1_000 * USD)
        await env.aave.pool.tx("borrow", circle.address, 500 * USD, 2, 0, it.owner, sender=it.owner)
        signed = await it.approved(it.order(Funds(Source.TOKEN, circle.raw), token=circle.raw))
        await circle.tx("blacklist", it.owner)
        await expect("account is blacklisted", signed)


async def test_a_vault_that_reports_no_liquidity_counts_as_far_as_it_pays_out(anvil_binary):
    async with loaned(anvil_binary) as it, AsyncExitStack() as stack:
        usdc, code = it.env.usdc, compile_code(VAULT_V2, output_formats=("abi", "bytecode"))
        vault = await it.harness.deploy(
            code["abi"], code["bytecode"], usdc.address, it.owner, 9_000 * USD
        )
        funds = Funds(Source.SHARES, usdc.raw, vault.raw)
        signed = await it.approved(it.order(funds))
        assert (await it.status(signed)).protection.state is ProtectionState.UNPROTECTED

        await usdc.tx("mint", vault.address, 4_000 * USD)
        (order,) = (await it.status(signed)).orders
        assert (order.held, order.usable) == pytest.approx((9_000 * USD, 3_000 * USD), rel=0.01)
        chain = EvmChain(it.chain, [it.harness.anvil.url])
        stack.push_async_callback(closed, {it.chain: chain})
        async with open_session({it.chain: [it.harness.anvil.url]}) as session:
            found = await find_funds(session, {}, raw(it.owner), {it.chain: [vault.raw]})
        assert [one.available for one in found.funds if one.token == vault.raw] == [9_000 * USD]

        messenger = await it.harness.deploy_own("DevHookMessenger", usdc.address)
        bridge = BridgeOrder(
            terms_of(it.chain, it.owner, funds, it.keeper), BridgeKind.CCTP, messenger.raw, 999,
            USD, 19, forwarder=FORWARDER, hook=hook_data(raw(it.owner)),
        )  # fmt: skip
        watched = WatchedOrder(await it.approved(bridge), raw(it.keeper))
        balances = Balances({it.chain: chain}, raw(it.keeper))
        balances.watch(it.chain, watched.calls)
        reading, _ = await balances.read(it.chain)
        for liquidity, usable in ((0, 3_000), (5_000, 9_000)):
            async with undone(it.harness):
                await usdc.tx("mint", vault.address, liquidity * USD)
                watched.rehearsal = await transfers.rehearse(watched, watched.view(reading), chain)
                assert watched.view(reading).usable == pytest.approx(usable * USD, rel=0.01)
        with patch.object(transfers, "bridge_call", wraps=calls.bridge_call) as built:
            await transfers.rehearse(watched, watched.view(reading), chain)
        assert built.call_args.kwargs["bridge_fee"] > 0, "CCTP can have a minimum fee"
        ahead = replace(watched.view(reading), block=10**9)  # the vault lacks liquidity again
        with pytest.raises(RemoteFault, match="behind the order's last reading"):
            await transfers.rehearse(watched, ahead, chain)

        await it.env.fall(FALLEN)
        assert health((await it.rescue(signed))[1]) == 1.22


@pytest.mark.long
async def test_sales_are_bound_to_their_quote_at_aave_and_morpho(anvil_binary):
    async with loaned(anvil_binary) as it:
        env, weth = it.env, it.env.weth
        morpho = await deploy_morpho(it.harness, env.usdc, weth, 1_000_000 * USD, CACHE)
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(it.owner, 10 * ETHER, 12_500 * USD)
        dex = Dex(it.chain, env.dex.router02.raw, env.dex.quoter.raw)
        spec = MorphoSpec(morpho.blue.raw, env.aave.oracle.raw, weth.raw, b"", dex)
        at_morpho = {
            "venue": f"blue/0x{morpho.id.hex()}",
            "market": lambda chain: MorphoMarket(chain, spec, morpho.id),
        }
        a_weth, pool = await env.aave.a_token(weth), env.aave.pool.raw
        aave_sale = it.order(
            Funds(Source.COLLATERAL, weth.raw, a_weth.raw, pool), limits=ETHER_LIMITS
        )
        morpho_sale = it.order(
            Funds(Source.COLLATERAL, weth.raw, pool=morpho.blue.raw), limits=ETHER_LIMITS,
            loan=Loan(morpho.blue.raw, raw(it.owner), morpho.id),
        )  # fmt: skip
        stop = replace(
            morpho_sale, action=OrderAction.CLOSE, below_ppm=ANY_HEALTH, above_ppm=ANY_HEALTH,
            stop_price=1_800 * USD * PRICE_SCALE // ETHER,
        )  # fmt: skip
        stop, aave_sale = await it.approved(stop), await it.approved(aave_sale)
        morpho_sale = sign(morpho_sale, it.harness.anvil.key(OWNER))
        waiting = await it.status(stop, **at_morpho)
        assert waiting.decision.actions == ()
        assert waiting.protection.state == ProtectionState.PROTECTED
        await env.fall(FALLEN)
        await morpho.price(ETHER, FALLEN * USD)
        for signed, options in ((aave_sale, {}), (morpho_sale, at_morpho)):
            async with undone(it.harness), it.guard(signed, **options) as guard:
                rescue = await prepared(guard)
                await env.dex.move(weth, env.usdc, (ETHER, 1_550 * USD))  # within the order's 2 %
                with pytest.raises(LocalError):
                    await it.send(rescue.sends[-1], it.keeper)
            async with undone(it.harness):
                assert health((await it.rescue(signed, **options))[1]) == 1.15
        await env.fall(1_790)
        await morpho.price(ETHER, 1_790 * USD)
        rescue, status = await it.rescue(stop, **at_morpho)
        assert "stop price" in rescue.why
        assert not status.planned.state.debts
        assert status.planned.state.collaterals[0].value < USD, "one sale takes it all"


async def test_a_sale_borrows_from_morpho_when_the_pool_has_no_cash(anvil_binary):
    async with loaned(anvil_binary) as it:
        env, weth, usdc = it.env, it.env.weth, it.env.usdc
        morpho = await deploy_morpho(it.harness, usdc, weth, 1_000_000 * USD, CACHE)
        a_weth, a_usdc = await env.aave.a_token(weth), await env.aave.a_token(usdc)
        funds = Funds(Source.COLLATERAL, weth.raw, a_weth.raw, env.aave.pool.raw)
        sale = await it.approved(it.order(funds, limits=ETHER_LIMITS))
        await env.fall(FALLEN)
        async with it.guard(sale) as guard:
            rehearsed, cash = await read(guard), await usdc.call("balanceOf", a_usdc.address)
            whale = it.harness.accounts[3]
            await env.aave.borrow(whale, weth, cash * ETHER // (500 * USD), usdc, cash - 500 * USD)
            (limited,) = (await it.status(sale)).orders
            assert 450 * USD < limited.usable <= 500 * USD
            assert "the pool has only $500 of USDC in cash" in limited.warning
            await env.aave.pool.tx("borrow", usdc.address, 499 * USD, 2, 0, whale, sender=whale)
            assert "of USDC in cash" in (await it.status(sale)).orders[0].unusable
            guard.venues.market("aave").morpho = morpho.blue.raw
            await it.send((await prepared(guard, rehearsed)).sends[-1], it.keeper)
            assert health(await read(guard)) == 1.15


async def test_two_keepers_bridge_once_to_the_owner_over_across(anvil_binary):
    async with loaned(anvil_binary) as it, chain_of(anvil_binary, 31502) as other:
        env, there = it.env, ContractHarness(other)
        token = await there.token("USDC", 6)
        origin = await spoke(there)
        target = await spoke(it.harness)
        await deploy_protect(there)
        await token.tx("mint", it.owner, 5_000 * USD)
        await env.usdc.tx("transfer", it.harness.deployer, 12_000 * USD, sender=it.owner)
        ends = [
            AcrossDeployment(it.chain, target.raw, env.usdc.raw),
            AcrossDeployment(other.chain, origin.raw, token.raw),
        ]
        bridge = Across(
            symbol("USDC"), ends, 0, 500, 600, verifier=b"", timing=LaneTiming(1, 9_000)
        )
        exact = OrderLimits(40_000 * USD, 80_000 * USD, 0, 500)  # the bridge's fee, and no more
        funds = Funds(Source.TOKEN, token.raw)
        terms = terms_of(other.chain, it.owner, funds, it.keeper, limits=exact)
        order = BridgeOrder(terms, BridgeKind.ACROSS, origin.raw, it.chain, USD, 0, env.usdc.raw)
        orders = [await it.approved(order, harness=there)]
        options = {"others": {other.chain: other}, "bridges": (bridge,)}
        assert "no protection order" in (await it.status(*orders, **options)).protection.reason
        orders.append(await it.approved(it.order(Funds(Source.TOKEN, env.usdc.raw)), 3_000 * USD))
        await env.fall(FALLEN)
        async with it.guard(*orders, **options) as first, it.guard(*orders, **options) as second:
            winner = await prepared(first)
            loser = await prepared(second)
            stale = second.statuses()[0]
            local, bridged = stale.planned.sources[-2:]
            assert local.repays == bridged.repays == env.usdc.raw
            assert set(local.shared_limits) < set(bridged.shared_limits)

            # A second transfer waits for the keeper's own, and that is no lost race.
            (source,) = (one for one in first.venues.sources() if one.owns(winner))
            venue, planned = first.venues.for_account(stale.account), first.statuses()[0]
            draft = draft_of(planned, planned.decision.actions[0], 0)
            smaller, larger = await venue.prepare([draft.changed(amount=100 * USD), draft])
            assert (smaller, larger.number) == (None, winner.number)
            sending = {winner.id: RescueProgress(winner, Phase.SENDING)}
            source.follow(sending, LendingReading(it.chain))
            assert await venue.prepare([draft]) == [None]
            await it.send(winner.sends[0], it.keeper, there)
            assert (await prepared(first, planned)).number == winner.number + 1

            with pytest.raises(LocalError):
                await it.send(loser.sends[0], it.keeper, there)
            assert (await prepared(second, stale)).state is RescueState.SUPERSEDED
            await read(second)
            (foreign,) = (entry.rescue for entry in second.progress.values())
            assert (foreign.foreign, foreign.partial) == (True, winner.partial)
            assert foreign.amount == pytest.approx(winner.amount, rel=0.001)

            # The sender's attempt for a second loan lost against its transfer for the first.
            await first.venues.balances.read(other.chain)
            status = await read(first)
            progress = {
                winner.id: RescueProgress(winner, Phase.IN_TRANSIT),
                loser.id: RescueProgress(loser, Phase.REVERTED),
            }
            loans = {status.account.key: GuardedLoan(status.account, None, status.planned.state)}
            source.follow(progress, LendingReading(it.chain, loans=loans))
            assert progress.keys() == {winner.id, loser.id}, "its own transfer counts once"
            expired = loser.changed(began_s=winner.began_s - 60)
            progress[loser.id] = RescueProgress(expired, Phase.REVERTED, detail="too late")
            source.follow(progress, LendingReading(it.chain, loans=loans))
            assert progress[loser.id].detail == f"too late; {RETRIED}"
        await fill(there, origin, target, env.usdc, it.harness.accounts[5])
        _, status = await it.rescue(*orders, **options)
        assert health(status) == 1.22
        assert await env.usdc.call("balanceOf", it.owner) < 10 * USD


async def stop_loss(it):
    """Return a signed stop loss at $1,800."""
    weth, aave = it.env.weth, it.env.aave
    stop = it.order(
        Funds(Source.COLLATERAL, weth.raw, (await aave.a_token(weth)).raw, aave.pool.raw),
        action=OrderAction.CLOSE, limits=replace(ETHER_LIMITS, fee_fixed=20 * USD),
        below_ppm=ANY_HEALTH, above_ppm=ANY_HEALTH, stop_price=1_800 * USD * PRICE_SCALE // ETHER,
    )  # fmt: skip
    return await it.approved(stop)


async def test_a_stop_loss_that_is_smaller_than_its_loan_needs_one_sale(anvil_binary):
    async with loaned(anvil_binary) as it:
        order = (await stop_loss(it)).order
        limits = replace(order.terms.limits, daily=2 * ETHER, total=2 * ETHER, fee_fixed=0)
        stop = await it.approved(replace(order, terms=replace(order.terms, limits=limits)))
        await it.env.fall(1_790)
        rescue, status = await it.rescue(stop)
        assert "stop price" in rescue.why
        assert status.planned.state.debt == pytest.approx((12_000 - 2 * 1_790) * USD, rel=0.01)
        assert not status.decision.actions


async def replace_loan(it, dollars):
    usdc, pool = it.env.usdc, it.env.aave.pool
    await usdc.tx("mint", it.owner, 10 * USD)
    await usdc.tx("approve", pool.address, MAX_UINT, sender=it.owner)
    await pool.tx("repay", usdc.address, MAX_UINT, 2, it.owner, sender=it.owner)
    await pool.tx("borrow", usdc.address, dollars * USD, 2, 0, it.owner, sender=it.owner)


async def test_similar_amounts_identify_a_loan_only_in_a_record_of_0_4(anvil_binary):
    async with loaned(anvil_binary) as it:
        stop = await stop_loss(it)
        await it.env.fall(1_790)
        debt = {"token": it.env.usdc.raw, "symbol": "USDC", "decimals": 6, "amount": 12_000 * USD}
        record = {"debts": [debt], "block": 1}
        assert "stop price" in (await it.status(stop, known=record)).decision.why

        async with it.guard(stop) as guard:
            assert "stop price" in (await read(guard)).decision.why
            await replace_loan(it, 12_001)
            with patch("keeper.guard.loans.stop_loss.GAP_S", -1):
                assert "last resort" in (await read(guard)).protection.reason


def alerts(status):
    found = AccountConditions().step(0, [status], "", live=True)
    return {alert.kind: alert.remedies[0] for alert in alerts_of(found)}


async def test_a_doubt_does_not_hide_the_expiry(anvil_binary):
    async with loaned(anvil_binary) as it:
        order = (await stop_loss(it)).order
        until = (await it.harness.w3.eth.get_block("latest"))["timestamp"] + 86_400
        stop = await it.approved(replace(order, terms=replace(order.terms, until=until)))
        steps = alerts(await it.status(stop, known={"ended": "its loan was repaid"}))
        verbs = {kind: step.command.split()[2] for kind, step in steps.items()}
        assert verbs == {"doubt": "confirm", "expiry": "add"}


async def test_the_next_reading_shows_that_aave_would_refuse_a_sale(anvil_binary):
    async with loaned(anvil_binary) as it:
        aave = it.env.aave
        usdc = it.env.usdc
        await usdc.tx("approve", aave.pool.address, MAX_UINT, sender=it.owner)
        await aave.pool.tx("supply", usdc.address, 50 * USD, it.owner, 0, sender=it.owner)
        sale = await it.approved(replace((await stop_loss(it)).order, stop_price=0))
        async with it.guard(sale) as guard:
            assert not alerts(await read(guard))
            await aave.configurator.tx("setReserveFlashLoaning", usdc.address, False)
            await guard.read_again()
            assert "flash lenders" in guard.statuses()[0].protection.reason
            await aave.configurator.tx("setReserveFreeze", usdc.address, True)
            await guard.read_again()
            assert alerts(guard.statuses()[0])["unprotected"].text.startswith("Disable USDC")
        stop = await stop_loss(it)
        assert "blocked_stop" not in alerts(await it.status(stop))
        await it.env.fall(1_790)
        assert "blocked_stop" in alerts(await it.status(stop))


async def serving(it, chains, home, count=1):
    """Start the service for published orders, and return it after one scan and one reading."""
    aave, dex = it.env.aave, it.env.dex
    section = {"kind": "aave_v3", "chain": it.chain, "coin": "WETH", "pool": aave.pool.address}
    section |= {"data": aave.data_provider.address, "oracle": aave.oracle.address}
    section |= {"sales": "all", "router": dex.router02.address, "quoter": dex.quoter.address}
    executor = Executor(TransactionLedger(Store(":memory:")), chains, Mode.SHADOW, {})
    settings = GuardSection(serve_published=True, max_published=count)
    config = SimpleNamespace(home=home, venues={"aave": section}, guard=settings)
    service = PublishedOrderService(config, chains, executor, raw(it.keeper), lambda: ())
    await service.update(it.chain)
    service.guard.reload()
    await service.guard.inspect()
    return service


async def test_a_published_stop_loss_closes_only_its_own_loan(anvil_binary, tmp_path_factory):
    async with loaned(anvil_binary) as it:
        env, new_home = it.env, partial(tmp_path_factory.mktemp, "home")
        await it.send(calls.publish_call(await stop_loss(it)), it.owner)
        await env.fall(1_790)
        await it.harness.anvil.rpc.call("anvil_mine", [hex(140), hex(0)])
        chains, home = {it.chain: EvmChain(it.chain, [it.harness.anvil.url])}, new_home()
        with patch("keeper.guard.orders.funding.published.MAX_QUERIES", 1):
            behind = await serving(it, chains, home)
        with closing(behind.guard):
            assert "blocks behind" in str(readiness(behind.conditions()))
        with patch("keeper.guard.orders.funding.published_stops.MAX_QUERIES", 0):
            without_logs = await serving(it, chains, new_home())
        with closing(without_logs.guard):
            states = {one.kind: one.state for one in without_logs.conditions()}
            assert states["published_stop"] is State.UNKNOWN, "a restart must not end the alert"
            await without_logs.update(it.chain)
            assert [one.kind for one in alerts_of(without_logs.conditions())] == ["published_stop"]
            status = {"health": {"notes": readiness(without_logs.conditions()).notes}}
            (finding,) = await examine(None, None, None, True, status)
            assert "the logs since its publication" in str(finding)
        with closing((service := await serving(it, chains, home)).guard) as guard:
            await service.update(it.chain)
            assert {condition.state for condition in service.conditions()} == {State.OK}
            assert "stop price" in (await prepared(guard)).why

        await replace_loan(it, 11_999)
        for folder in (home, new_home()):
            with closing((await serving(it, chains, folder)).guard) as guard:
                assert not (await read(guard)).decision.actions
        await env.fall(FALLEN)
        with closing((await serving(it, chains, home)).guard) as guard:
            await it.send((await prepared(guard)).sends[-1], it.keeper)
            assert health(await read(guard)) == pytest.approx(1.15, abs=0.01)
        await closed(chains)


@pytest.mark.long
async def test_published_orders_are_served_by_real_debt_and_only_for_a_fee(anvil_binary, tmp_path):
    async with loaned(anvil_binary) as it:
        env, accounts, aave = it.env, it.harness.accounts, it.env.aave
        funds = Funds(Source.TOKEN, env.usdc.raw)
        generous = OrderLimits(10**30, 10**30, 10**9, 10**5)
        await aave.borrow(accounts[2], env.weth, 20 * ETHER, env.usdc, 24_000 * USD)
        await aave.borrow(accounts[3], env.weth, ETHER // 50, env.usdc, 24 * USD)
        for index, borrower, limits in (
            (OWNER, OWNER, OrderLimits(10**10, 10**10, 20 * USD)),
            (2, 2, OrderLimits(10**12, 10**12)),  # it pays no fee
            *((3, 3, replace(generous, daily=10**30 - salt)) for salt in range(6)),
            (4, 4, generous),  # it has no loan
            (3, 2, generous),  # it is for another's loan
        ):
            loan = Loan(aave.pool.raw, raw(accounts[borrower]))
            order = it.order(
                funds, owner=accounts[index], limits=limits, loan=loan, below_ppm=1_200_000
            )
            await it.send(calls.approval_call(order, MAX_UINT), accounts[index])
            await it.send(calls.publish_call(sign(order, it.harness.anvil.key(index))), accounts[0])
        chains = {it.chain: EvmChain(it.chain, [it.harness.anvil.url])}

        async def served(count):
            return (await serving(it, chains, tmp_path, count)).guard

        await env.usdc.tx("mint", it.keeper, 50_000 * USD)
        await env.fall(FALLEN)
        with closing(await served(1)) as guard:
            assert guard.owners == {raw(it.owner)}
            rescue = await prepared(guard)
            assert rescue.earned == 20 * USD
            assert rescue.fee_cap == 20 * ETHER // FALLEN, "the gas may cost no more than the fee"
        with closing(await served(10)) as guard:  # after a restart
            statuses = {status.account.owner: status for status in guard.statuses()}
            assert statuses.keys() == {raw(accounts[index]) for index in (OWNER, 2, 3)}
            assert len(statuses[raw(accounts[3])].orders) == MAX_PER_OWNER
            unpaid = statuses[raw(accounts[2])].decision
            assert not unpaid.actions, "the keeper's own USDC is not for strangers"
            assert "its fee does not cover the gas" in unpaid.why

            # A loan near its trigger and an order that fails do not cause more simulations.
            orders, clock = guard.venues.order_funding().loan_orders.values(), ManualClock()
            watched = next(one.watched for one in orders if not one.unusable)
            watched.rehearsals = Schedule(clock=clock)
            watched.rehearsals.fail("no answer")
            for clock.elapsed_s, idle_s in ((599, 599), (601, 0)):
                guard.venues.balances.poll_faster()
                await guard.venues.refresh()
                assert watched.rehearsals.idle_s == idle_s
        await closed(chains)
