"""Policies: a day of one-second views backtested, 1,000 runs of a sweep, boot, kill, decisions.

`python scripts/benches/policy.py PART` measures one part: day, sweeps, host or hostile. Each is
a process of its own: peak memory is only reported for a process's whole lifetime.

Views hold accounts near liquidation with two legs each; one account in a hundred has an open task
(five of a hundred in the small view). Times through the pipe and of a boot are medians of the
quietest window. The backtest runs on one core, child and market together; its figure is the CPU
time of both, which is the wall time of a core that has nothing else to do.
"""

import os
import random
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import trio
from coincurve import PrivateKey, PublicKey

import policies
from keeper.common.units import symbol
from policies import api
from policies.api import Account, Gas, Leg, MarketView, Price, Task, Term, Wide
from policies.backtest.parallel import cores
from policies.backtest.runner import Settings, count_ticks, run_policy
from policies.sandbox.discovery import spec_of
from policies.sandbox.host import PolicyHost, PolicySpec
from scripts.benches._figure import at_least, at_most, figure
from tests.support.policy_plugins import VIOLATIONS
from tests.support.policy_views import plugin
from tests.support.price_records import convert

ETH, USDC = symbol("ETH-USD"), symbol("USDC")
CHAIN, VENUE = 31337, b"\x11" * 20
ROUNDS = 240
BOOTS = 15
BUDGET_MS = 200
TRIES = 4
RUNS = 1_000
SINGLE_CORE_RUNS = 60
"""Runs on one core, before and again after those on all."""
EVENING = Settings(first=1_260, ticks=240)
"""The part of a day of one-minute ticks that surrounds its price fall."""
MAX_RECOVERIES = 7.1
"""CPU of one tick over 1,000 accounts: a third of the 21.4 that 0.1.0 took on the same day."""


def view_of(accounts: int, tasks: int, number: int) -> MarketView:
    """Return a seeded view."""
    rng = random.Random(number)
    rows, open_tasks = [], []
    for index in range(accounts):
        owner, size = rng.randbytes(32), rng.randrange(10**18, 10**19)
        perp = Leg(CHAIN, VENUE, ETH, 2, size, -2050 * size // 10**12, 0)
        legs = api.pack_legs([perp, Leg(1, VENUE, USDC, 0, 10**9, 0, 0)])
        need = 2000 * size // 10**12 // 20
        rows.append(Account(owner, need * 8 // 10, 2 * need, need, need, 800_000, legs))
        if index < tasks:
            open_tasks.append(
                Task(
                    rng.randbytes(32), owner, CHAIN, VENUE, ETH, Wide(10**20),
                    (Term(ETH, 20_000, 50_000),), 0,
                )
            )  # fmt: skip
    prices = (Price(ETH, 2000 * 10**8, 18, 500), Price(USDC, 10**8, 6, 100))
    gas = (Gas(CHAIN, 10**9, 2000 * 10**8),)
    return MarketView(
        number, 1000 * number, number, tuple(rows), prices, (), gas, (), tuple(open_tasks)
    )


def quietest(times: list[float], window: int) -> float:
    """Return the lowest median of consecutive measurements, to approximate an idle machine."""
    windows = [sorted(times[at : at + window]) for at in range(0, len(times), window)]
    return min(samples[len(samples) // 2] for samples in windows)


async def decision_latency(accounts: int, tasks: int) -> None:
    """Measure decisions of the built-in policy in its child."""
    host = PolicyHost(PolicySpec("liquidation", "policies.liquidation:Liquidation", budget_ms=5000))
    views = [view_of(accounts, tasks, number) for number in range(1, ROUNDS + 1)]
    times = []
    async with trio.open_nursery() as nursery:
        await nursery.start(host.run)
        for view in (*views[:5], *views):
            started = time.perf_counter()
            outcome = await host.outcome(view)
            times.append((time.perf_counter() - started) * 1e3)
            assert outcome.source == "liquidation", outcome.fault
        nursery.cancel_scope.cancel()
    times = times[5:]
    figure(f"policy_{accounts}_accounts_p50", quietest(times, ROUNDS // 4), "ms")
    figure(f"policy_{accounts}_accounts_worst", max(times), "ms")


async def boots() -> None:
    """Measure the time to start a policy process."""
    times = []
    for _ in range(BOOTS):
        host = PolicyHost(PolicySpec("liquidation", "policies.liquidation:Liquidation"))
        async with trio.open_nursery() as nursery:
            started = time.perf_counter()
            await nursery.start(host.run)
            times.append((time.perf_counter() - started) * 1e3)
            nursery.cancel_scope.cancel()
    figure("policy_boot_p50", quietest(times, BOOTS // 3), "ms")


async def kills() -> None:
    """Measure how long after its start a spinning policy of 200 ms is gone."""
    view, times = view_of(100, 5, 1), []
    for _ in range(TRIES):
        host = PolicyHost(PolicySpec("Spinning", plugin("Spinning"), budget_ms=BUDGET_MS))
        async with trio.open_nursery() as nursery:
            await nursery.start(host.run)
            started = time.perf_counter()
            await host.outcome(view)
            times.append((time.perf_counter() - started) * 1e3)
            nursery.cancel_scope.cancel()
    figure("policy_kill_worst", max(times), "ms")
    at_most("policy_kill_at_200_ms_budget", min(times), "ms", BUDGET_MS * 1.1)


class Lag:
    """The event loop's maximum lag, including pauses of the machine itself."""

    def __init__(self) -> None:
        self.worst = 0.0

    async def watch(self) -> None:
        """Measure until cancelled."""
        while True:
            before = trio.current_time()
            await trio.sleep(0.001)
            self.worst = max(self.worst, trio.current_time() - before - 0.001)


async def hostile_policies() -> None:
    """Measure the event loop's lag under each hostile policy; the best of a few tries counts."""
    from keeper.cli.run import tune_garbage_collector  # the other parts measure memory

    tune_garbage_collector()  # as a node does; a full collection otherwise scans every module
    view, worst = view_of(100, 20, 1), 0.0
    for name, decision, cause in VIOLATIONS:
        tries = [
            await hostile_policy_lag(name, {"budget_ms": 1500, **decision}, cause, view)
            for _ in range(TRIES)
        ]
        at_most(f"policy_lag_{name.lower()}", min(tries), "ms", 20)
        worst = max(worst, min(tries))
    at_most("policy_lag_of_the_worst_hostile_policy", worst, "ms", 20)


async def hostile_policy_lag(
    name: str, decision: dict[str, int], cause: str, view: MarketView
) -> float:
    """Return the loop's lag while one hostile policy is started, asked twice and ended."""
    budget_ms, mem_mb = decision["budget_ms"], decision.get("mem_mb", 0)
    spec = PolicySpec(name, plugin(name), budget_ms=budget_ms, mem_mb=mem_mb)
    lag, host = Lag(), PolicyHost(spec)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lag.watch)
        await nursery.start(host.run)
        await host.outcome(view)
        await host.outcome(view)
        assert host.faults[cause], (name, host.faults)
        nursery.cancel_scope.cancel()
    return lag.worst * 1e3


def series_of(path: Path) -> None:
    """Write a day of minutes with a fall of a tenth in the evening."""
    rng, price = random.Random(5), 1_800.0
    lines = ["date,unix,low,high,open,close"]
    for minute in range(24 * 60):
        drift = -0.0018 if 1_290 <= minute < 1_350 else 0.0
        after = price * (1 + drift + rng.gauss(0, 0.0004))
        low, high = min(price, after) * 0.9995, max(price, after) * 1.0005
        row = f"-,{1_700_000_000 + 60 * minute},{low:.2f},{high:.2f},{price:.2f},{after:.2f}"
        lines.append(row)
        price = after
    path.write_text("\n".join(lines) + "\n")


def recovery_us() -> float:
    """Return the CPU time of one ECDSA recovery, which is the unit of the goals."""
    secret, digest = PrivateKey(b"\x01" * 32), b"\x02" * 32
    signature = secret.sign_recoverable(digest, hasher=None)
    before = time.process_time()
    for _ in range(2_000):
        PublicKey.from_signature_and_message(signature, digest, hasher=None)
    return (time.process_time() - before) / 2_000 * 1e6


def children_cpu() -> float:
    """Return the CPU seconds of this process and of all that it has waited for."""
    return sum(os.times()[:4])


async def day(folder: Path) -> None:
    """Measure a day of one-second views over 1,000 accounts, on one core."""
    series_of(folder / "day.csv")
    record = folder / "day.fkrec"
    convert(folder / "day.csv", record, 1_000, 1, 1_000)
    ticks = count_ticks(record)
    quarter = Settings(ticks=ticks // 4)
    await run_policy(spec_of("liquidation"), record, quarter, ticks // 4)
    small = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
    yardstick, before, started = recovery_us(), children_cpu(), time.perf_counter()
    score = await run_policy(spec_of("liquidation"), record, Settings(), ticks)
    wall, cpu_s = time.perf_counter() - started, children_cpu() - before
    yardstick = (yardstick + recovery_us()) / 2
    large = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
    figure("policy_backtest_views", score.ticks, "views", ">= 86400", score.ticks >= 86_400)
    figure("policy_backtest_executed", score.executed, "tasks", ">= 1", score.executed >= 1)
    figure("policy_backtest_day_wall", wall, "s")
    at_most("policy_backtest_day_1000_accounts_one_core", cpu_s, "s", 40)
    figure("policy_backtest_tick_accounts", ticks * 1_000 / cpu_s, "a second")
    per_tick = cpu_s / ticks * 1e6 / yardstick
    at_most("policy_backtest_tick", per_tick, "ECDSA recoveries", MAX_RECOVERIES)
    at_most("policy_backtest_memory_of_4_times_the_ticks", large / small, "times", 1.15)


def idle_s() -> float:
    """Return how long the cores of this process had nothing to do since the machine's start."""
    own_cores = {f"cpu{core}" for core in os.sched_getaffinity(0)}
    rows = [row.split() for row in Path("/proc/stat").read_text().splitlines()]
    ticks = sum(int(row[4]) + int(row[5]) for row in rows if row[0] in own_cores)
    return ticks / os.sysconf("SC_CLK_TCK")


def sweep(record: Path, runs: int, at_once: int) -> float:
    """Run so many settings, and return the CPU seconds that they took."""
    before = children_cpu()
    choices = {"min_profit": [10**3 * number for number in range(runs)]}
    world: dict[str, Any] = {"settings": EVENING, "rivals": "one", "unlimited_bond": True}
    results = policies.sweep(record, "closer", choices, test_worlds=0, at_once=at_once, **world)
    assert len({row["min_profit"] for row in results.rows}) == runs
    return children_cpu() - before


def sweeps(folder: Path) -> None:
    """Measure 1,000 short runs on all cores, and compare the rate per core with a single core's.

    Other programs also use the machine, so only the time that they leave is counted: the CPU time
    of the runs plus the idle time.
    """
    series_of(folder / "day.csv")
    record = folder / "small.fkrec"
    convert(folder / "day.csv", record, 100, 1, 60_000)
    alone = sweep(record, SINGLE_CORE_RUNS, 1)
    peaks = [resource.getrusage(scope).ru_maxrss for scope in (0, resource.RUSAGE_CHILDREN)]
    idle, own, started = idle_s(), time.process_time(), time.perf_counter()
    cpu_s = sweep(record, RUNS, cores())
    idle, own, wall = idle_s() - idle, time.process_time() - own, time.perf_counter() - started
    peaks_after = [resource.getrusage(scope).ru_maxrss for scope in (0, resource.RUSAGE_CHILDREN)]
    alone += sweep(record, SINGLE_CORE_RUNS, 1)
    figure("policy_sweep_wall_of_1000_runs", wall, "s")
    scaling = RUNS / (cpu_s + idle) / (2 * SINGLE_CORE_RUNS / alone)
    at_least("policy_sweep_scaling", scaling, "of the cores", 0.9)
    at_most("policy_sweep_done_for_all", own / (cpu_s - own), "of a run", 0.05)
    growth = max(now / before for now, before in zip(peaks_after, peaks, strict=True))
    at_most("policy_sweep_memory_of_1000_runs", growth, "times 60", 1.15)


async def measure(part: str) -> None:
    """Print the figures of one part."""
    with tempfile.TemporaryDirectory() as name:
        match part:
            case "day":
                if hasattr(os, "sched_setaffinity"):
                    os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
                await day(Path(name))
            case "sweeps":
                sweeps(Path(name))
            case "host":
                await decision_latency(100, 5)
                await decision_latency(5_000, 50)
                await boots()
                await kills()
            case _:
                await hostile_policies()


if __name__ == "__main__":
    if len(sys.argv) == 2:
        trio.run(measure, sys.argv[1])
    else:
        for one in ("day", "sweeps", "host", "hostile"):
            subprocess.run([sys.executable, __file__, one], check=True)
