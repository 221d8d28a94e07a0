"""A faulty policy cannot harm the node that hosts it."""

import math
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import pytest
import structlog
import trio
import trio.testing

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.policy_runtime.instance import PolicyInstance
from policies.api import Act, Answer, Skip
from policies.sandbox.host import ChildProcess, PolicyFault, PolicyHost, PolicySpec
from tests.support.policies.plugins import VIOLATIONS
from tests.support.policies.views import market_view, plugin
from tests.support.timeouts import fail_after


@asynccontextmanager
async def running(name: str, **options: int) -> AsyncIterator[PolicyHost]:
    spec = PolicySpec(
        name,
        name if ":" in name else plugin(name),
        budget_ms=options.get("budget_ms", 0),
        mem_mb=options.get("mem_mb", 0),
    )
    host = PolicyHost(spec)
    async with trio.open_nursery() as nursery:
        await nursery.start(host.run)
        yield host
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("name", "options", "cause"), VIOLATIONS, ids=[sin[0] for sin in VIOLATIONS]
)
async def test_a_violation_is_reported_and_the_node_is_unharmed(
    name: str, options: dict[str, int], cause: str
) -> None:
    view = market_view()
    with fail_after(20):
        async with running(name, **{"budget_ms": 1500, **options}) as host:
            outcome = await host.outcome(view)
            if outcome.source == name:  # the first call may succeed before the violation shows
                outcome = await host.outcome(view)
            assert outcome.source == "fallback"
            assert all(isinstance(decision, Skip) for decision in outcome.decisions)
            assert len(outcome.decisions) == len(view.tasks)
            assert host.faults[cause] == 1, host.faults
            assert host.last_fault.startswith(cause)
            # The next child process is unaffected by what this one did.
            host.spec = replace(host.spec, target=plugin("Honest"), budget_ms=5_000, mem_mb=0)
            await trio.sleep_until(host.backoff_until)
            assert (await host.outcome(view)).fault == ""


async def test_time_lost_to_machine_load_is_not_a_policy_fault(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ChildProcess, "cpu_times", lambda _: (0, trio.current_time()))
    monkeypatch.setattr(
        "policies.sandbox.process.MAX_BUDGET_MULTIPLE", 1_000
    )  # the machine may be loaded too
    async with running("Slow", budget_ms=30) as host:
        assert (await host.outcome(market_view())).source == "Slow"


async def test_a_child_that_does_not_read_its_input_gets_the_usual_timeout(
    autojump_clock: trio.testing.MockClock,
) -> None:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    process = await trio.lowlevel.open_process(["sleep", "60"], start_new_session=True, **pipes)
    child = ChildProcess(process)
    child._is_runnable = lambda: False  # it has started, and sleeps
    child.cpu_times = lambda: (0, 0)
    started = trio.current_time()
    with pytest.raises(PolicyFault, match="slow"):
        await child.decide(bytes(4 << 20), 1, 0.05)
    took = trio.current_time() - started
    await child.close()
    assert took < 0.1


async def test_a_view_that_comes_before_the_host_is_up_waits_for_it() -> None:
    host = PolicyHost(PolicySpec("Honest", plugin("Honest"), budget_ms=2000))
    async with trio.open_nursery() as nursery:
        with fail_after(10):
            nursery.start_soon(host.run)
            outcome = await host.outcome(market_view())
        assert outcome.source == "Honest", outcome.fault
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("name", "budget_ms", "alarm_s"),
    [
        ("LongBudget", 0, 21),
        ("LongBudget", 2_000, 5),
        ("ReportsAlarm", 0, 3),
        ("HugeBudget", 0, 86_400),
    ],
)
async def test_the_alarm_follows_the_budget_of_the_operator_or_else_the_manifest(
    name: str, budget_ms: int, alarm_s: int
) -> None:
    async with running(name, budget_ms=budget_ms) as host:
        outcome = await host.outcome(market_view())
    assert outcome.fault == ""
    assert alarm_s - 1 < float(outcome.state) <= alarm_s


async def test_a_killed_policy_leaves_no_process() -> None:
    async with running("Spinning", budget_ms=200) as host:
        child = host.child
        assert child is not None
        await host.outcome(market_view())
        # On a busy machine, the child's own alarm can come before the host's kill.
        assert child.process.returncode in (-signal.SIGKILL, -signal.SIGALRM)
        assert host.child is None
        with pytest.raises(ProcessLookupError):
            os.killpg(child.process.pid, 0)


async def test_prints_neither_corrupt_frames_nor_block() -> None:
    async with running("Printing", budget_ms=3000) as host:
        for number in (1, 2, 3):
            outcome = await host.outcome(market_view(number))
            assert outcome.source == "Printing", outcome.fault
        assert b"xxx" in host.prints


async def test_modules_may_be_imported_while_deciding() -> None:
    async with running("Alarmed", budget_ms=3000) as host:
        outcome = await host.outcome(market_view())
        assert outcome.source == "Alarmed", outcome.fault


async def test_state_survives_a_restart_and_backoff_ends() -> None:
    async with running("Carried", budget_ms=2000) as host:
        outcomes = [await host.outcome(market_view()) for _ in range(3)]
        assert outcomes[-1].state == (3).to_bytes(8, "big")
        await host.kill("test")
        assert (await host.outcome(market_view())).fault.startswith("quiet")
        await trio.sleep_until(host.backoff_until)
        outcome = await host.outcome(market_view())
        assert outcome.source == "Carried"
        assert outcome.state == (4).to_bytes(8, "big")


async def test_three_faults_in_a_minute_break_the_circuit() -> None:
    async with running("Crashing", budget_ms=2000) as host:
        for _ in range(3):
            await trio.sleep_until(host.backoff_until)
            await host.outcome(market_view())
        assert host.breaker_open
        assert host.faults["exception"] == 3
        outcome = await host.outcome(market_view())
        assert "circuit broken" in outcome.fault
        assert host.faults["exception"] == 3


async def test_a_hot_reload_replays_both_and_swaps() -> None:
    async with running("Honest", budget_ms=2000) as host:
        for number in range(1, 6):
            await host.decide(market_view(number))
        report = await host.reload({"amount": 7})
        assert (report.compared, report.differ, report.swapped) == (5, 5, True)
        act = (await host.decide(market_view()))[0]
        assert isinstance(act, Act)
        assert act.price == 7
        refused = await host.reload({"amount": "seven"})
        assert not refused.swapped
        assert "schema" in refused.fault
        assert (await host.outcome(market_view())).source == "Honest"


async def test_a_reload_replays_fewer_views_if_they_have_many_accounts(monkeypatch) -> None:
    monkeypatch.setattr("policies.sandbox.host.REPLAY_ACCOUNTS", 25)
    async with running("Honest", budget_ms=2000) as host:
        for number in range(1, 6):
            await host.decide(market_view(number, accounts=10))
        assert (await host.reload({"amount": 7})).compared == 2


async def test_an_oversized_view_is_refused_before_it_blocks_the_loop() -> None:
    view = market_view(accounts=1)
    big = type(view)(view.view, view.now_ms, view.seed, view.accounts * 20_001)
    async with running("Honest") as host:
        outcome = await host.outcome(big)
    assert outcome.fault.startswith("oversize")


async def test_a_number_too_large_for_a_frame_triggers_the_fallback_policy() -> None:
    view = market_view(accounts=1)
    huge = msgspec.structs.replace(view, bond_free=1 << 70)
    async with running("Honest", budget_ms=2000) as host:
        outcome = await host.outcome(huge)
        assert outcome.source == "fallback"
        assert outcome.fault.startswith("oversize")
        assert not host.faults, "the policy did nothing"
        assert (await host.outcome(view)).source == "Honest"


async def test_frames_split_anywhere_parse(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running("Honest", budget_ms=5000) as host:
        child = host.child
        assert child is not None
        read = os.read
        monkeypatch.setattr("policies.sandbox.process.os.read", lambda fd, _limit: read(fd, 1))
        outcome = await host.outcome(market_view(accounts=3))
        assert outcome.source == "Honest", outcome.fault


async def test_an_unknown_plug_in_is_a_fault_with_its_name() -> None:
    with pytest.raises(PolicyFault, match="No module named 'nowhere'"):
        await ChildProcess.open(PolicySpec("x", "nowhere:X"), math.pi)


async def test_a_failing_policy_is_logged_once_and_counted(tmp_path: Path) -> None:
    metrics, store = Metrics(), Store(tmp_path / "it.db")
    policy = PolicySpec("Crashing", plugin("Crashing"))
    instance = PolicyInstance(
        "liquidation", "", policy, tmp_path, store, lambda _entry: None, metrics
    )
    with structlog.testing.capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(instance.host.run)
            for number in (1, 2, 3):
                await instance.decide(market_view(number))
            nursery.cancel_scope.cancel()
    (failure,) = (line for line in logs if line["event"] == "policy_failed")
    assert failure["error"] == instance.host.last_fault != ""
    assert (
        b'keeper_policy_faults_total{cause="exception",kind="liquidation"} 1.0'
        in metrics.exposition()
    )


async def test_a_reload_replaces_an_old_child_that_faults_during_the_comparison() -> None:
    async with running("Honest", budget_ms=2000) as host:
        await host.decide(market_view())
        assert host.child is not None
        host.child.process.kill()
        await host.child.process.wait()
        assert (await host.reload({"amount": 7})).swapped
        assert host.faults.total() == 1
        assert (await host.outcome(market_view())).source == "Honest"


async def test_the_backoff_starts_over_after_a_time_without_faults(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("policies.sandbox.host.BACKOFF_S", (0.0, 1_000.0))
    monkeypatch.setattr("policies.sandbox.host.WINDOW_S", 0.0)
    async with running("Honest", budget_ms=2000) as host:
        for _ in range(2):
            await host.kill("test")
            assert (await host.outcome(market_view())).source == "Honest"


@pytest.mark.parametrize(
    ("tasks", "accounts", "budget_ms"), [(32, 1_000, 50), (256, 2_000, 284), (999, 20_000, 550)]
)
async def test_a_large_view_gets_a_longer_budget(tasks, accounts, budget_ms):
    view = market_view()
    view = msgspec.structs.replace(
        view, tasks=view.tasks[:1] * tasks, accounts=view.accounts[:1] * accounts
    )
    async with running("Sleeping", budget_ms=50) as host:
        host.child.decide = decide = AsyncMock(return_value=Answer(view.view, (), b""))
        await host.outcome(view)
    assert decide.call_args.args[2] == pytest.approx(budget_ms / 1_000)
