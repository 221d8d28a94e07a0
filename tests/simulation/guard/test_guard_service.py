"""The whole guard service on chains in memory: single situations, and seeded runs with faults."""

import json
import time
from dataclasses import replace

import pytest
import trio

from keeper.bridges.port import LaneTiming
from keeper.chain.gas_estimates import CallKind, GasEstimates
from keeper.chain.head_age import HeadClock
from keeper.chain.port import Level
from keeper.common.chains.facts import FACTS
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import USD
from keeper.guard import polling
from keeper.guard.loans import lending, liquidation_watch
from keeper.guard.loans.transfers import FIRST_FINALITY_POLL_S
from keeper.guard.port import Phase
from keeper.guard.protection import AccountProtection, ProtectionState
from keeper.guard.rescue import GuardedAccount, GuardSettings, RescueMethod, RescueState
from keeper.guard.status import as_reported
from keeper.guard.unwind.order import SignedOrder, UnwindOrder
from keeper.node.api.status import json_response
from keeper.node.monitoring.alerts import Readiness, Urgency
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.transactions.request import Mode
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.market import LendingProtocol
from keeper.venues.loans.protocols import PlugInMarket
from tests.support.guard import memory_chains as guard_memory_chains
from tests.support.guard.memory_chains import (
    AWAY,
    EPOCH,
    GWEI,
    HOME,
    SETTINGS,
    GuardEnv,
    MemoryBridge,
    MemoryMarket,
    now,
)

pytestmark = pytest.mark.slow

FALL, NEED = 1_750, 2_921
"""At this price the health factor is 1.21, and so many dollars restore 1.6."""
ONE_RESCUE = GuardSettings(1_250_000, 1_600_000, 3_000 * USD)


def dollars(units):
    return units // USD


def state(env):
    return env.guard.statuses()[0].protection.state.value


def kinds(env):
    return {key.split()[0] for key in env.raised()}


async def until(condition):
    with trio.fail_after(120):
        while not condition():  # noqa: ASYNC110 mock clock
            await trio.sleep(0.5)


@pytest.mark.parametrize(("here", "there"), [(5_000, 0), (0, 5_000), (1_000, 5_000)])
@pytest.mark.parametrize("helper", [False, True])
async def test_an_account_at_risk_is_repaid_only_once(autojump_clock, here, there, helper):
    async with GuardEnv(here, there, helper=helper).run() as env:
        env.price = FALL
        await trio.sleep(60)
        assert dollars(env.repaid()) == NEED
        assert {rescue.state for rescue in env.rescues()} == {RescueState.DONE}
        assert len(env.messages) == len(env.rescues(RescueMethod.REPAY))
        assert "was rescued: $" in env.messages[0][0]
        assert not kinds(env) & {"funds", "floor", "overdue"}


@pytest.mark.parametrize("helper", [False, True])
async def test_a_rescue_is_finished_above_the_trigger_and_after_a_restart(autojump_clock, helper):
    async with GuardEnv(1_000, 20_000, helper=helper).run() as env:
        env.service_status, env.price = 404, FALL
        await until(lambda: env.repaid() and env.burns())
        assert 1_250_000 < env.health() < 1_400_000
        env.kill()
        env.service_status = 200
        await trio.sleep(40)
        assert env.health() // 1_000 in (1_599, 1_600)
        env.home.state["funds"], env.price = 5_000 * USD, 1_500  # 1.37, above the trigger
        await trio.sleep(40)
        assert dollars(env.repaid()) == NEED


async def test_a_rescue_ends_when_the_price_restores_the_target(autojump_clock):
    async with GuardEnv(1_000).run() as env:
        for env.price in (FALL, 2_200, FALL):
            await trio.sleep(30)
        env.home.state["funds"] = 5_000 * USD
        await trio.sleep(30)
        assert dollars(env.repaid()) == 1_000


async def test_with_the_helper_a_second_repayment_is_one_transaction(autojump_clock):
    async with GuardEnv(20_000, helper=True).run() as env:
        for env.price in (FALL, 1_300):
            await trio.sleep(20)
        assert [len(rescue.sends) for rescue in env.rescues()] == [2, 1]


async def test_a_conditional_repayment_yields_to_the_owners_own(autojump_clock):
    async with GuardEnv(5_000, helper=True).run() as env:
        env.price = FALL
        await until(lambda: env.home.mempool)
        env.home.state["debt", env.accounts[0].owner] = 9_000 * USD
        await trio.sleep(40)
        assert (env.repaid(), env.messages, state(env)) == (0, [], "protected")


@pytest.mark.parametrize("kill_at", range(1, 40))
async def test_a_kill_at_any_step_leaves_one_transfer_and_one_repayment(autojump_clock, kill_at):
    async with GuardEnv(0, 20_000).run() as env:
        env.price, env.kill_at = FALL, env.steps + kill_at
        await trio.sleep(40)
        assert (len(env.burns()), dollars(env.repaid()), len(env.messages)) == (1, NEED, 1)


async def test_a_reorg_that_the_ledger_has_not_seen_is_not_paid_again(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        env.price = FALL
        await until(env.repaid)
        await trio.sleep(2)
        env.home.reorg(4)
        env.ledger_blind_until = now() + 12
        await trio.sleep(8)
        assert state(env) != "protected"
        await trio.sleep(40)
        assert dollars(env.repaid()) == NEED


async def revert_the_first_repayment(env):
    """The funds are missing in the block that has the repayment, and are back in the next one."""
    await trio.sleep(8.25)  # from here on, no poll of `until` coincides with a block
    env.price = FALL
    await until(lambda: env.home.mempool)
    funds, env.home.state["funds"] = env.home.state["funds"], 0
    height = len(env.home.blocks)
    await until(lambda: len(env.home.blocks) > height)
    assert list(env.home.blocks[height].mined.values()) == ["", "transfer failed"]
    for block in env.home.blocks[height - 1 :]:
        block.state["funds"] = funds
    return height


async def test_a_reverted_repayment_is_not_replaced_after_an_unseen_reorg(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        await revert_the_first_repayment(env)
        env.home.reorg(1)
        env.ledger_blind_until = now() + 16
        await trio.sleep(60)
        assert (dollars(env.repaid()), len(env.rescues())) == (NEED, 1)


async def test_a_revert_is_not_confirmed_once_the_ledger_has_seen_the_reorg(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        await revert_the_first_repayment(env)
        await until(lambda: [one.phase for one in env.guard.progress.values()] == [Phase.REVERTED])
        venue, (rescue,) = env.guard.venues.for_account(env.accounts[0]), env.rescues()
        assert await venue.confirm([rescue]) == {rescue.id}
        env.home.reorg(3)
        env.executor.follow(env.home)
        assert not await venue.confirm([rescue])


async def test_a_retry_reverts_if_a_reorg_lets_the_first_repayment_succeed(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        height = await revert_the_first_repayment(env)
        await until(env.repaid)
        assert {one.state for one in env.rescues()} == {RescueState.OPEN}
        env.home.reorg(len(env.home.blocks) - height)
        await trio.sleep(60)
        assert dollars(env.repaid()) == NEED
        assert [one.state for one in env.rescues()] == [RescueState.DONE, RescueState.FAILED]


async def test_an_inspection_never_overlaps_a_reading_of_the_running_guard(autojump_clock):
    async with GuardEnv(5_000).run() as env:
        venue, active, overlaps = env.guard.venues.for_account(env.accounts[0]), [], []

        def slowed(method):
            async def call(*arguments, **options):
                overlaps.extend(active)
                active.append(method.__name__)
                await trio.sleep(3)
                try:
                    return await method(*arguments, **options)
                finally:
                    active.pop()

            return call

        venue.read, venue.prepare = slowed(venue.read), slowed(venue.prepare)
        env.price = FALL
        for _ in range(8):
            await env.guard.inspect()
        assert (overlaps, dollars(env.repaid())) == ([], NEED)


def reading_times(env):
    """Return a list that gets the time of each further reading of the loans' chain."""
    venue, times = env.guard.venues.for_account(env.accounts[0]), []
    read = venue.read

    async def counted(*arguments, **options):
        times.append(trio.current_time())
        return await read(*arguments, **options)

    venue.read = counted
    return times


@pytest.mark.parametrize(("has_route", "readings"), [(False, 10), (True, 20)])
async def test_a_stuck_rescue_is_read_less_often_unless_a_transfer_could_follow(
    autojump_clock, monkeypatch, has_route, readings
):
    monkeypatch.setattr(polling, "needs_every_block", lambda _: True)  # as if an unwind were near
    monkeypatch.setattr(lending, "MAX_BLOCK_S", 1)
    async with GuardEnv(5_000, 5_000).run() as env:
        env.home.congested, env.away.down, env.price = True, not has_route, FALL
        await trio.sleep(40)
        times = reading_times(env)
        await trio.sleep(20)
        assert len(times) == pytest.approx(readings, abs=1)


@pytest.mark.parametrize(("price", "late_pause_s"), [(2_000, polling.IDLE_S), (FALL, 2)])
async def test_a_long_outage_slows_only_the_readings_of_safe_accounts(
    autojump_clock, price, late_pause_s
):
    async with GuardEnv().run() as env:
        env.price = price
        await trio.sleep(20)
        env.home.down, times = True, reading_times(env)
        await trio.sleep(60)
        assert (times[1] - times[0], times[-1] - times[-2]) == pytest.approx((2, late_pause_s))


async def test_a_stuck_transaction_raises_an_alert_that_lasts_until_the_rescue(autojump_clock):
    async with GuardEnv(5_000).run() as env:
        env.home.congested, env.price = True, FALL
        await trio.sleep(10)
        assert (state(env), env.verdict, kinds(env)) == ("rescuing", Urgency.SOON, set())
        await trio.sleep(20)
        assert (state(env), kinds(env)) == ("overdue", {"overdue"})
        env.home.congested = False
        await trio.sleep(25)
        assert "overdue" not in kinds(env)


@pytest.mark.parametrize(("chain", "here", "there"), [(HOME, 5_000, 0), (AWAY, 0, 5_000)])
async def test_a_transaction_that_cannot_be_paid_is_overdue_with_its_cause(
    autojump_clock, chain, here, there
):
    async with GuardEnv(here, there).run() as env:
        env.chains[chain].congested, env.price = True, FALL
        await until(lambda: env.chains[chain].mempool)
        env.chains[chain].gas_price = 10**13
        await trio.sleep(21)
        assert "the account cannot pay the fee" in env.raised()["overdue 0x0000…0001"]
        (status,) = env.guard.statuses()
        own_reading = replace(status, protection=AccountProtection(ProtectionState.PROTECTED, ""))
        served = json.loads(json_response({"guards": env.guard.status()}).body)
        assert "cannot pay the fee" in as_reported(own_reading, served).protection.reason


async def test_a_clock_that_jumps_ahead_and_back_does_not_stop_rescues(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        await trio.sleep(10)
        env.clock.start_s += 8 * 3_600
        await trio.sleep(10)
        env.clock.start_s, env.home.down = EPOCH, True
        await trio.sleep(25)
        assert state(env) == "unknown"
        env.home.down, env.price = False, FALL
        await trio.sleep(40)
        assert dollars(env.repaid()) == NEED
        assert all(rescue.deadline > rescue.began_s for rescue in env.rescues())


async def test_a_transfer_that_does_not_leave_is_overdue_as_soon_as_a_repayment(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        env.away.congested, env.price = True, FALL
        await trio.sleep(25)
        assert state(env) == "overdue"


async def test_the_receipts_of_a_send_raise_the_routes_cost(autojump_clock, monkeypatch):
    priced, gas_cost = [], Balances.gas_cost

    def recorded(self, chain, gas, wei=0):
        if chain == AWAY:
            priced.append(gas)
        return gas_cost(self, chain, gas, wei)

    monkeypatch.setattr(Balances, "gas_cost", recorded)
    receipts, env = {}, GuardEnv(0, 20_000)
    gas = env.executor.gas = GasEstimates(lambda: receipts)
    async with env.run():
        env.price = FALL
        await trio.sleep(40)
        assert max(priced) == gas.with_approval(AWAY, CallKind.BRIDGE_SEND)
        for task in env.executor.tasks.values():
            sent = task.request
            label = gas.label(sent.chain, sent.kind, sent.bridge, sent.data)
            receipts[sent.chain, label] = [(time.time(), 400_000)]
        await trio.sleep(600)
    assert max(priced) >= 400_000


async def test_a_stuck_bridge_gets_no_more_transfers_and_its_error_is_shown(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        env.service_status, env.price = 403, FALL
        await trio.sleep(200)
        assert len(env.burns()) == 1
        assert any("HTTP 403" in why for why in env.raised().values())
        assert "funds" not in kinds(env)
        env.service_status = 200
        await trio.sleep(30)
        assert dollars(env.repaid()) == NEED


async def test_a_jump_of_the_clock_does_not_make_the_planner_give_up_a_transfer(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        env.service_status, env.price = 404, FALL
        await until(env.burns)
        env.clock.start_s += 3_600
        for seconds, incoming in ((6, NEED), (60, 0)):
            await trio.sleep(seconds)
            assert dollars(env.guard.statuses()[0].planned.usage.incoming) == incoming


async def test_retries_of_a_failing_rescue_do_not_count_as_progress(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        venue = env.guard.venues.for_account(env.accounts[0])

        async def failing(drafts):
            await trio.sleep(3)
            return ["HTTP 429"] * len(drafts)

        prepare, venue.prepare, env.price = venue.prepare, failing, FALL
        await trio.sleep(30)
        for _ in range(40):
            assert env.guard.statuses()[0].protection.is_failing
            await trio.sleep(1)
        venue.prepare = prepare
        await trio.sleep(40)
        assert (dollars(env.repaid()), state(env)) == (NEED, "protected")


async def test_nothing_is_burnt_without_gas_at_the_destination(autojump_clock):
    env = GuardEnv(0, 20_000)
    env.home.native = 0
    async with env.run():
        env.price = FALL
        await trio.sleep(40)
        assert not env.burns()
        assert {"gas", "floor"} <= kinds(env)
        env.home.native = 10**18
        await trio.sleep(40)
        assert dollars(env.repaid()) == NEED


async def test_a_bridge_whose_delivery_does_not_raise_the_health_factor_is_stopped(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        await trio.sleep(5)
        env.mints_nothing, env.price = True, FALL
        await trio.sleep(200)
        assert sum(env.burns().values()) < 3_000 * USD
        assert any("did not raise" in why for why in env.raised().values())


async def test_a_refunded_transfer_blocks_its_route_and_frees_the_limit(autojump_clock):
    async with GuardEnv(0, 20_000, [ONE_RESCUE]).run() as env:
        env.refunds, env.price = True, FALL
        await trio.sleep(100)
        assert [one.state for one in env.rescues()] == [RescueState.FAILED]
        env.home.state["funds"] = 5_000 * USD
        await trio.sleep(20)
        assert dollars(env.repaid()) == NEED


async def test_a_delivered_transfer_ends_after_a_restart_without_its_service(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        env.price = FALL
        await until(env.repaid)
        assert env.rescues(RescueMethod.TRANSFER)[0].state is RescueState.OPEN
        env.service_status = 503
        env.kill()
        await trio.sleep(300)
        assert {rescue.state for rescue in env.rescues()} == {RescueState.DONE}
        assert (dollars(env.repaid()), kinds(env)) == (NEED, set())


async def test_an_expired_attestation_is_renewed(autojump_clock):
    async with GuardEnv(0, 5_000).run() as env:
        env.expired_proofs, env.price = True, FALL
        await trio.sleep(40)
        assert dollars(env.repaid()) == NEED


async def test_an_exhausted_limit_is_reported_early_and_can_be_raised(autojump_clock):
    limited = GuardSettings(1_250_000, 1_600_000, 1_000 * USD)
    async with GuardEnv(20_000, 0, [limited]).run() as env:
        env.price = FALL
        await trio.sleep(30)
        assert env.health() > 1_250_000
        assert (dollars(env.repaid()), kinds(env)) == (1_000, {"limit"})
        env.price = 1_500
        await trio.sleep(30)
        assert (dollars(env.repaid()), kinds(env)) == (1_000, {"limit"})
        env.store.save_account(type(env.accounts[0])(env.accounts[0].owner, "market", SETTINGS))
        await trio.sleep(20)
        assert env.health() // 1_000 == 1_600


async def test_a_commands_change_is_taken_up_within_a_second(autojump_clock):
    async with GuardEnv(5_000).run() as env:
        for _ in range(3):
            await trio.sleep(0.7)
            for change, count in ((env.store.remove_account, 0), (env.store.save_account, 1)):
                change(env.accounts[0])
                await trio.sleep(1.01)
                assert len(env.guard.owners) == count


async def test_starting_a_rescue_does_not_clear_the_alert(autojump_clock):
    async with GuardEnv().run() as env:
        env.price = FALL
        await trio.sleep(20)
        assert "funds" in kinds(env)
        env.service_status, env.away.state["funds"] = 404, 5_000 * USD
        await trio.sleep(40)
        assert env.burns()
        assert "funds" in kinds(env)


async def test_two_accounts_share_short_funds(autojump_clock):
    async with GuardEnv(3_200, 0, [SETTINGS] * 2).run() as env:
        env.price = FALL
        await trio.sleep(30)
        assert [round(env.repaid(one.owner) / USD) for one in env.accounts] == [1_600, 1_600]


async def test_the_fee_cap_follows_from_what_is_at_stake(autojump_clock):
    async with GuardEnv(5_000).run() as env:
        env.home.gas_price, env.price = 900 * GWEI, FALL  # $360 of gas against $600 at stake
        await trio.sleep(30)
        assert dollars(env.repaid()) == NEED


async def test_a_withdrawal_on_a_funds_chain_shows_within_seconds(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        await trio.sleep(30)
        assert state(env) == "protected"
        env.away.state["funds"] = 0
        env.store.signal_change()
        await trio.sleep(15)
        assert state(env) == "unprotected"


@pytest.mark.parametrize("after_s", range(56, 88, 2))
async def test_a_withdrawal_without_a_command_shows_within_30_seconds(autojump_clock, after_s):
    async with GuardEnv(0, 20_000).run() as env:
        await trio.sleep(after_s + 0.5)
        assert state(env) == "protected"
        env.away.state["funds"] = 0
        await trio.sleep(30)
        assert state(env) == "unprotected"


async def test_a_full_disk_does_not_prevent_a_rescue(autojump_clock):
    async with GuardEnv(5_000).run() as env:
        env.disk_full, env.price = True, FALL
        await trio.sleep(30)
        assert dollars(env.repaid()) == NEED
        assert "unwritten" in kinds(env)
        env.disk_full = False
        await trio.sleep(10)
        assert len(env.rescues()) == 1


async def test_a_silent_funds_chain_does_not_delay_local_funds(autojump_clock):
    async with GuardEnv(5_000, 5_000).run() as env:
        env.away.down, env.price = True, FALL
        await trio.sleep(10)
        assert dollars(env.repaid()) == NEED


async def test_shadow_mode_records_each_danger_once_and_sends_nothing(autojump_clock):
    async with GuardEnv(5_000, mode=Mode.SHADOW).run() as env:
        for env.price in (FALL, 1_700, 2_000, FALL):
            await trio.sleep(12)
        assert [one.state for one in env.rescues()] == [RescueState.RECORDED] * 2
        assert not env.executor.tasks
        assert "floor" in kinds(env)


async def test_a_transfer_is_completed_after_its_account_is_removed(autojump_clock):
    async with GuardEnv(0, 5_000).run() as env:
        env.price = FALL
        await until(lambda: env.away.mempool)
        env.store.remove_account(env.accounts[0])
        await trio.sleep(60)
        assert [one.state for one in env.rescues()] == [RescueState.DONE]
        assert b"keeper_guard_health{" not in env.metrics.exposition()


def halve_loan(env):
    """Take half of the debt and the collateral, as a liquidation does, and return the owner."""
    owner = env.accounts[0].owner
    env.home.state["debt", owner] //= 2
    env.coins[owner] //= 2
    return owner


async def expect_notice_after_log(env, owner):
    env.liquidated.append(owner)
    await trio.sleep(30)
    assert [title.split(" ", 1)[1] for title, _ in env.messages] == ["was liquidated"]


async def test_a_liquidation_is_announced_once(autojump_clock):
    async with GuardEnv().run() as env:
        owner = halve_loan(env)
        await expect_notice_after_log(env, owner)


@pytest.mark.parametrize(("blocks", "verb"), [(10, "was"), (500, "was"), (600, "may have been")])
async def test_a_liquidation_during_downtime_is_reported_and_shown_for_a_day(
    autojump_clock, monkeypatch, blocks, verb
):
    monkeypatch.setattr(liquidation_watch, "MAX_SEARCH_BLOCKS", 550)
    async with GuardEnv(20_000).run() as env:
        await trio.sleep(10)
        env.downtime_s = 2 * blocks
        env.kill()
        owner = halve_loan(env)
        env.liquidated.append(owner)
        await trio.sleep(2 * blocks + 40)
        env.downtime_s = 0
        env.kill()
        await trio.sleep(40)
        assert [title.split(" ", 1)[1] for title, _ in env.messages] == [f"{verb} liquidated"]
        assert (state(env), env.verdict, kinds(env)) == ("protected", Urgency.SOON, set())
        env.dashboard_clock.start_s += 86_400
        await trio.sleep(20)
        assert env.verdict is Urgency.FINE


async def test_a_search_after_downtime_outlasts_a_minute_without_logs(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        await trio.sleep(10)
        env.downtime_s = 1_000
        env.kill()
        owner = halve_loan(env)
        await trio.sleep(1_060)
        await expect_notice_after_log(env, owner)


@pytest.mark.parametrize("late_s", [15, 30, 80])
async def test_a_liquidation_whose_log_is_indexed_late_is_found(autojump_clock, late_s):
    async with GuardEnv().run() as env:
        owner = halve_loan(env)
        await trio.sleep(late_s)
        assert not env.messages
        env.liquidated.append(owner)
        await trio.sleep(30)
        assert len(env.messages) == 1


async def test_a_restart_before_the_last_search_keeps_the_notice(autojump_clock):
    async with GuardEnv().run() as env:
        await trio.sleep(10)
        owner = halve_loan(env)
        await trio.sleep(85)
        env.kill()
        await expect_notice_after_log(env, owner)


async def test_failed_searches_do_not_shorten_the_wait_for_a_log(autojump_clock, monkeypatch):
    async def fail(*_):
        raise RemoteFault("no logs are served", Reason.ENDPOINT_DOWN)

    async with GuardEnv().run() as env:
        owner = halve_loan(env)
        with monkeypatch.context() as patch:
            patch.setattr(env.home, "history", fail)
            await trio.sleep(60)
        await trio.sleep(80)
        await expect_notice_after_log(env, owner)


async def test_an_endpoint_that_lags_while_it_advances_gives_an_unknown_state(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        await trio.sleep(10)
        for env.home.lag_blocks in range(1, 16):  # it advances at half of the chain's speed
            await trio.sleep(4)
        assert (state(env), kinds(env)) == ("unknown", {"unread"})
        assert "the endpoint lags" in env.guard.statuses()[0].protection.reason
        assert env.guard.statuses()[0].protection.is_failing
        env.home.lag_blocks = 0
        await trio.sleep(6)
        assert state(env) == "protected"


@pytest.mark.parametrize("chain", [HOME, AWAY])
async def test_gas_for_a_calm_day_only_is_not_full_protection(autojump_clock, chain):
    env = GuardEnv(0, 20_000)
    env.chains[chain].native = 2_000_000 * env.home.gas_price
    async with env.run():
        await trio.sleep(40)
        (status,) = env.guard.statuses()
        assert (state(env), kinds(env)) == ("degraded", {"little_gas"})
        assert status.protection.covered_fall_ppm == status.protection.sudden_fall_ppm
        env.chains[chain].native = max(need.advised_wei for need in status.gas)
        await trio.sleep(180)
        assert (state(env), kinds(env)) == ("protected", set())


async def test_the_advised_gas_grows_with_the_number_of_loans(autojump_clock):
    env = GuardEnv(0, 20_000, (SETTINGS, SETTINGS))
    async with env.run():
        await trio.sleep(10)
        needs = env.guard.statuses()[0].gas
        rescues = {(one.chain, one.advised_wei / one.crash_wei) for one in needs}
        assert rescues == {(HOME, 6), (AWAY, 6)}


async def test_a_transfer_that_turns_out_to_be_slow_is_announced_at_once(
    autojump_clock, monkeypatch
):
    async with GuardEnv(0, 20_000).run() as env:
        await trio.sleep(10)
        monkeypatch.setattr(MemoryBridge, "timing", LaneTiming(1_000_000, 1_140_000))
        env.service_status, env.price = 404, FALL
        await trio.sleep(12)
        assert [rescue.seconds for rescue in env.rescues()] == [1_140]
        assert "it takes about 19 min" in env.raised()["slow_rescue 0x0000…0001"]


async def test_a_fast_transfer_that_leaves_the_loan_in_danger_is_announced(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        await trio.sleep(10)
        env.service_status, env.price = 404, FALL
        await trio.sleep(15)
        assert not env.guard.statuses()[0].protection.is_failing
        await trio.sleep(13)
        assert env.guard.statuses()[0].protection.is_failing
        assert kinds(env) == {"slow_rescue"}


async def test_a_route_is_usable_soon_after_its_check_failed(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        await trio.sleep(10)
        env.away.down = True
        await env.guard.venues.routes.check([(env.guard.venues.routes.routes[0], 0)])
        env.away.down = False
        await trio.sleep(6)
        assert state(env) == "unprotected"
        await trio.sleep(15)
        assert state(env) == "protected"


@pytest.mark.parametrize("accounts", [pytest.param(1, marks=pytest.mark.long), 20])
async def test_an_idle_guard_stays_within_its_request_budget(autojump_clock, accounts):
    async with GuardEnv(5_000, 5_000, [SETTINGS] * accounts).run() as env:
        await trio.sleep(60)
        env.home.requests = env.away.requests = 0
        await trio.sleep(1_800)
        assert 17_280 <= env.home.requests * 48 <= 19_000
        assert env.away.requests * 48 <= 3_300


async def test_the_dashboard_shows_price_limit_reserves_bridges_and_costs(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        env.price = FALL
        await trio.sleep(60)
        (row,) = map(env.dashboard.row, env.dashboard.find(""))
        assert row["address"] == "0x" + env.accounts[0].owner.hex()
        assert row["facts"].startswith("Liquidation price: WETH at $1,093.75, after a fall of 37")
        assert (row["standing"], row["where"]) == ("protected", "Memory on chain 1001")
        summary = {part["name"]: part["value"] for part in row["summary"]}
        assert list(summary) == ["Collateral", "Debt", "Price now", "Funds"]
        assert summary["Price now"] == "WETH at $1,750.00"
        assert summary["Funds"] == "$17,078: USDC on chain 1002"
        part = env.dashboard.sections(now())["guard"]
        assert [dollars(one["uusd"]) for one in part["reserves"]] == [0, 17_077]
        assert [one["standing"] for one in part["bridges"]] == ["usable"]
        assert all(one["uusd"] > one["cost_uusd"] > 0 for one in part["rescues"])


async def test_a_pushed_price_makes_the_guard_read_at_once(autojump_clock):
    async with GuardEnv(5_000, 0).run() as env:
        await trio.sleep(30)
        times = reading_times(env)
        await until(lambda: times)
        await trio.sleep(1)
        for venue, readings in (("another venue", 1), (env.accounts[0].venue, 2)):
            env.guard.wake(venue)
            await trio.sleep(0.5)
            assert len(times) == readings


@pytest.mark.parametrize("helper", [False, True])
async def test_a_reverted_repayment_frees_the_limit_long_before_finality(
    autojump_clock, monkeypatch, helper
):
    monkeypatch.setattr(guard_memory_chains, "FINAL_BLOCKS", 450)  # 15 minutes, as on a rollup
    async with GuardEnv(20_000, 0, [ONE_RESCUE], helper=helper).run() as env:
        await revert_the_first_repayment(env)
        await trio.sleep(30)
        assert dollars(env.repaid()) == NEED
        assert env.guard.statuses()[0].planned.usage.spent == pytest.approx(env.repaid(), abs=USD)


def revert_when_mined(env, kind, times):
    """Let the next transactions of a kind pass their simulation and revert."""
    apply, reverts = env.apply, ["paused"] * times

    def reverting(state, request):
        is_hit = request.key in env.executor.tasks and request.data[:1] == kind
        return reverts.pop() if is_hit and reverts else apply(state, request)

    env.apply = reverting


@pytest.mark.parametrize("fall", [FALL, 1_500], ids=["enough", "too-little"])
@pytest.mark.parametrize("source", ["local", "helper", "bridge"])
async def test_repeated_reverts_that_a_reorg_undoes_stay_within_the_limit(
    autojump_clock, monkeypatch, source, fall
):
    monkeypatch.setattr(guard_memory_chains, "FINAL_BLOCKS", 450)
    funds = (0, 20_000) if source == "bridge" else (20_000, 0)
    env = GuardEnv(*funds, [ONE_RESCUE], helper=source == "helper")
    chain = env.away if source == "bridge" else env.home
    revert_when_mined(env, b"B" if source == "bridge" else b"R", 4)
    async with env.run():
        height, env.price = len(chain.blocks), fall
        await trio.sleep(180)
        assert NEED <= dollars(env.repaid()) <= 3_000
        chain.reorg(len(chain.blocks) - height)
        await trio.sleep(60)
        assert NEED <= 20_000 - dollars(chain.state["funds"]) <= 3_000


async def test_another_source_gets_only_the_limit_that_a_reverted_rescue_leaves(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(guard_memory_chains, "FINAL_BLOCKS", 450)
    env = GuardEnv(20_000, 20_000, [ONE_RESCUE])
    revert_when_mined(env, b"R", 100)
    async with env.run():
        env.price = FALL
        await trio.sleep(120)
        assert 20_000 - dollars(env.away.state["funds"]) <= 3_000 - NEED


async def test_a_failed_repayment_of_bridged_funds_causes_no_second_transfer(autojump_clock):
    env = GuardEnv(0, 20_000)
    revert_when_mined(env, b"R", 2)
    async with env.run():
        env.price = FALL
        await trio.sleep(80)
        assert (len(env.burns()), dollars(env.repaid())) == (1, NEED)


async def test_a_rescue_goes_on_after_a_retry_that_its_approval_limits(autojump_clock, monkeypatch):
    monkeypatch.setattr(guard_memory_chains, "FINAL_BLOCKS", 450)
    async with GuardEnv(1_000).run() as env:
        await revert_the_first_repayment(env)
        env.home.state["funds"] = 20_000 * USD
        await trio.sleep(40)
        assert dollars(env.repaid()) == NEED


async def test_an_old_balance_degrades_the_protection_and_is_still_used(autojump_clock):
    async with GuardEnv(20_000).run() as env:
        await trio.sleep(10)
        env.home.failing.add(guard_memory_chains.USDC)
        await trio.sleep(10)
        assert state(env) == "degraded"
        assert "`balanceOf` fails" in env.guard.statuses()[0].protection.reason
        env.price = FALL
        await trio.sleep(20)
        assert dollars(env.repaid()) == NEED


async def test_a_lagging_chain_that_holds_the_funds_degrades_the_protection(autojump_clock):
    env = GuardEnv(0, 20_000)
    env.away.head_clock = HeadClock(10)  # a chain with regular blocks
    async with env.run():
        await trio.sleep(100)
        assert state(env) == "protected"
        env.away.lag_blocks = 45
        await trio.sleep(160)
        assert state(env) == "degraded"
        assert "the endpoint lags" in env.guard.statuses()[0].protection.reason
        env.away.lag_blocks = 0
        await trio.sleep(20)
        assert state(env) == "protected"


async def test_finality_is_read_soon_after_a_late_transfer_has_arrived(autojump_clock, monkeypatch):
    monkeypatch.setattr(guard_memory_chains, "FINAL_BLOCKS", 0)
    async with GuardEnv(0, 20_000).run() as env:
        env.service_status, env.price = 503, FALL
        await until(lambda: state(env) == "overdue")
        env.service_status, transfer, head, levels = 200, env.rescues()[0].id, env.home.head, []
        env.home.head = lambda level=Level.UNSAFE: levels.append(level) or head(level)
        await until(lambda: env.guard.journal.rescues[transfer].delivered)
        await trio.sleep(FIRST_FINALITY_POLL_S + 0.5)
        assert Level.FINAL in levels


async def test_the_last_route_is_tried_again_after_a_refund_if_the_loan_is_in_danger(
    autojump_clock,
):
    async with GuardEnv(0, 20_000, [ONE_RESCUE]).run() as env:
        env.refunds, env.price = True, FALL
        await trio.sleep(60)
        env.refunds, env.price = False, 2_000
        await trio.sleep(200)
        assert (len(env.burns()), state(env)) == (1, "unprotected")
        env.price = FALL
        await trio.sleep(40)
        assert (len(env.burns()), dollars(env.repaid())) == (2, NEED)
        assert not any(source.unusable for source in env.guard.statuses()[0].planned.sources)


async def test_a_route_that_keeps_refunding_ties_up_three_transfers(autojump_clock):
    async with GuardEnv(0, 20_000).run() as env:
        env.refunds, env.price = True, FALL
        await trio.sleep(600)
        assert len(env.burns()) == 3


@pytest.mark.parametrize("cause", ["HTTP 503", "did not answer"])
async def test_a_plug_in_whose_service_fails_does_not_stop_other_rescues(autojump_clock, cause):
    async def refresh(*_):
        if cause == "did not answer":
            await trio.sleep_forever()
        raise RemoteFault("its API", Reason.ENDPOINT_DOWN, cause)

    async with GuardEnv(5_000).run() as env:
        broken = MemoryMarket(env)
        broken.refresh = refresh
        protocol = LendingProtocol(lambda *_: broken, refresh)
        env.markets["plug-in"] = PlugInMarket("mine", protocol, None, env.home, b"")
        env.store.save_account(GuardedAccount(bytes([9]) * 20, "plug-in", SETTINGS))
        await trio.sleep(10)
        env.price = FALL
        await trio.sleep(30)
        assert dollars(env.repaid()) == NEED
        (failed,) = (one for one in env.guard.statuses() if one.account.venue == "plug-in")
        assert cause in failed.protection.reason


async def test_dust_on_a_chain_without_gas_raises_no_alert(autojump_clock):
    env = GuardEnv(20_000)
    env.away.state["funds"], env.away.native = 1, 0
    async with env.run():
        await trio.sleep(40)
        assert (state(env), kinds(env)) == ("protected", set())


def store_unwind_order(env, until=2**40, version=2):
    tokens = guard_memory_chains.WETH, guard_memory_chains.USDC
    order = UnwindOrder(env.accounts[0].owner, *tokens, 1_050_000, 1_200_000, 100, until, version)
    env.store.save_order(env.accounts[0], SignedOrder(order, b"", b"", b""))


async def test_the_first_check_of_an_order_reaches_the_plan_before_the_next_idle_reading(
    autojump_clock,
):
    env = GuardEnv()
    store_unwind_order(env)
    async with env.run():
        await trio.sleep(3)
        assert "has no Uniswap" in env.guard.statuses()[0].planned.sources[-1].unusable


@pytest.mark.parametrize(("until", "is_raised"), [(2**40, True), (1, False)])
async def test_a_stored_order_for_the_first_helper_fails_readiness_until_it_is_replaced(
    autojump_clock, until, is_raised
):
    env = GuardEnv()
    store_unwind_order(env, until, version=1)
    async with env.run():
        await trio.sleep(40)
        assert ("sign_again" in kinds(env)) is is_raised
        alerts = (change.alert for change in env.changes if change.alert.kind == "sign_again")
        for alert in alerts:
            assert ALERT_KINDS[alert.kind].readiness is Readiness.FAILS
            assert "keeper guard order" in alert.remedies[0].command
        store_unwind_order(env, until)
        await trio.sleep(60)
        assert "sign_again" not in kinds(env)


async def test_an_unwind_that_endpoints_would_refuse_in_a_crash_has_a_warning(
    autojump_clock, monkeypatch
):
    monkeypatch.setitem(FACTS, guard_memory_chains.HOME, FACTS[137])
    env = GuardEnv()
    store_unwind_order(env)
    async with env.run():
        await trio.sleep(3)
        *others, unwind = env.guard.statuses()[0].planned.sources
        assert "rpc.txfeecap allows it 924 gwei" in unwind.warning
        assert not any(source.warning for source in others)
