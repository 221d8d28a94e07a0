"""Complete keepers on real local chains, and a keeper's state aged by a year.

    NETWORK=stall,shock scripts/bench network       all parts without the variable

stall   sealing after a stall of 30 s at 10 ms per message, simulated, beside an unbounded signer
restart keepers restart during a shock beside 30 busy processes; the seal gap 60 s after the load
weather transactions per task behind mainnet-like providers
founding the scenario of that name: commands to found a network of four
aged    memory, disk and startup time after a year of headers, decisions, tasks, flows, orders and
        transactions; the control is the same without table folding
light   a keeper's idle CPU, CPU per view and memory, with 60 traders
shock   600 traders and one price drop compared with 60 traders, on complete keepers
many    13 keepers generate their key and seal views
load    30 busy processes beside four keepers for ten minutes: refused members and recovery time

A shock figure counts only if every assertion in its run's report holds. CPU is measured in ECDSA
recoveries timed while the keepers run, because machines differ and an intermittently idle processor
runs below full speed. `scripts/bench consensus` simulates joint restarts on slow links.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

import trio

from keeper.cli.devnet.app import CACHE
from keeper.devnet.cluster import Cluster, KeeperProcess, keeper_command
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios import liquidation
from keeper.devnet.scenarios.report import UNEXPLAINED
from keeper.devnet.traders import TraderActions, make_traders
from scripts.benches._aging import aged
from scripts.benches._figure import at_least, at_most, figure
from scripts.benches._resource_usage import IDLE_S, VIEW, cpu_s, progress, resident_mb, watch_pace
from tests.support.frost_net import Net, UnboundedSigner


async def _view_of(keeper: KeeperProcess) -> int:
    status = await keeper.status()
    return int(status["final_view"]) if status else 0


class Cost(NamedTuple):
    """The resource use of keepers with 60 traders.

    Args:
        cpu: per keeper and second, in recoveries.
        views: per second.
        memory: of the largest keeper, in MB.
        recovery_s: the time of an ECDSA recovery during the run.
    """

    cpu: float
    views: float
    memory: float
    recovery_s: float


async def _cost(tick_ms: int, seconds: float) -> Cost:
    with tempfile.TemporaryDirectory() as folder:
        async with run_cluster(
            Path(folder), CACHE, keepers=4, chains=2, announce=progress, tick_ms=tick_ms
        ) as cluster:
            await liquidation.run(cluster, liquidation.Options(shock_ppm=0, kill=False), progress)
            pids = [
                process.process.pid for process in cluster.keepers if process.process is not None
            ]
            keeper = cluster.keepers[0]
            before, first, start = sum(map(cpu_s, pids)), await _view_of(keeper), time.monotonic()
            recovery_times: list[float] = []
            with trio.move_on_after(seconds):
                await watch_pace(recovery_times)
            recovery = fmean(recovery_times)
            spent, views = sum(map(cpu_s, pids)) - before, await _view_of(keeper) - first
            took, memory = time.monotonic() - start, max(map(resident_mb, pids))
            return Cost(spent / took / len(pids) / recovery, views / took, memory, recovery)


def light() -> None:
    """Measure at two view rates, to separate a keeper's CPU per view from its idle CPU."""
    fast, slow = trio.run(_cost, 500, 60.0), trio.run(_cost, 5_000, 60.0)
    a_view = (fast.cpu - slow.cpu) / max(fast.views - slow.views, 1e-9)
    idle = slow.cpu - a_view * slow.views
    figure("network.light.view.cpu", a_view * fast.recovery_s * 1e3, "ms")
    at_most("network.light.view", a_view, "recoveries", VIEW)
    figure("network.light.idle.cpu", idle * slow.recovery_s * 100, "% of a core")
    at_most("network.light.idle", idle, "recoveries a second", IDLE_S)
    at_most("network.light.memory", max(fast.memory, slow.memory), "MB", 150)


def _require_ok(report: dict[str, Any]) -> None:
    if not report["ok"]:
        raise SystemExit("the run's report does not hold: " + "; ".join(report["failed"]))


async def _shock_s(traders: int) -> float:
    """Return seconds from the fall of prices until everything is done."""
    at: dict[str, float] = {}

    def on_progress(text: str) -> None:
        progress(text)
        at["moved" if "moves by" in text else "done" if "close and withdraw" in text else text] = (
            time.monotonic()
        )

    with tempfile.TemporaryDirectory() as folder:
        async with run_cluster(
            Path(folder), CACHE, keepers=4, chains=2, announce=on_progress, accounts=traders + 20
        ) as cluster:
            options = liquidation.Options(traders=traders, kill=False)
            _require_ok(await liquidation.run(cluster, options, on_progress))
    return at["done"] - at["moved"]


def shock() -> None:
    """Compare 600 traders with 60, which gives sixteen times the liquidations."""
    few, many = trio.run(_shock_s, 60), trio.run(_shock_s, 600)
    figure("network.shock.60", few, "s")
    figure("network.shock.600", many, "s")
    at_most("network.shock.ratio", many / few, "x", 3.0)


async def _sealed_s(size: int) -> float:
    """Return how long so many keepers take to seal a view, from their start."""
    start = time.monotonic()

    def sealed(statuses: object) -> bool:
        return isinstance(statuses, dict) and all(
            status.get("sealed_view", 0) for status in statuses.values()
        )

    async def run(cluster: Cluster) -> None:
        await cluster.wait("a sealed view", sealed, 300)

    with tempfile.TemporaryDirectory() as folder:
        async with run_cluster(
            Path(folder), CACHE, keepers=size, chains=2, announce=progress
        ) as cluster:
            await run(cluster)
    return time.monotonic() - start


def many() -> None:
    """Thirteen keepers on this machine."""
    at_most("network.many.sealed", trio.run(partial(_sealed_s, 13)), "s", 300)


LOAD, LOAD_S = 30, 600.0
BUSY = "import time; end = time.monotonic() + {:f}\nwhile time.monotonic() < end: pass"
"""A busy loop that ends by itself after the given time, even if this process dies."""


async def _loaded(processes: int, seconds: float) -> tuple[int, int, float]:
    """Return (members refused, views under load, seconds until two views a second come again)."""
    with tempfile.TemporaryDirectory() as folder:
        async with run_cluster(
            Path(folder), CACHE, keepers=4, chains=2, announce=progress
        ) as cluster:
            await cluster.wait("a sealed view", liquidation.all_sealed, 60)
            one = cluster.keepers[0]
            first = await _view_of(one)
            async with trio.open_nursery() as nursery:
                for _ in range(processes):
                    busy = [sys.executable, "-c", BUSY.format(seconds)]
                    nursery.start_soon(trio.run_process, busy)
            views, calm = await _view_of(one) - first, time.monotonic()
            before = await _view_of(one)
            while True:
                await trio.sleep(5)
                now = await _view_of(one)
                if now - before >= 8:
                    break
                before = now
            took = time.monotonic() - calm
            statuses = [await keeper.status() or {} for keeper in cluster.keepers]
            refused = sum(
                peer["standing"] != "good" for status in statuses for peer in status["peers"]
            )
            return refused, views, took


def load() -> None:
    """Measure refused members and recovery time on an overloaded machine."""
    refused, views, took = trio.run(_loaded, LOAD, LOAD_S)
    at_most("network.load.refused", refused, "members", 0)
    at_least("network.load.views", views, "views", LOAD_S / 60)
    at_most("network.load.recovery", took, "s", 30)


def stall() -> None:
    """Five signers in virtual time; the control has no retry budget and a shorter stall."""
    bounded = Net(4, 5, processing_s=0.010, delay=(0.02, 0.02)).stall(30, 30)
    at_most("network.stall.current", bounded.current_s, "s", 15)
    figure("network.stall.drained", bounded.drained_s, "s")
    control = Net(4, 5, processing_s=0.010, delay=(0.02, 0.02), kind=UnboundedSigner).stall(10, 30)
    at_least("network.stall.control.still_behind", control.current_s, "s", 30)


RESTART_LOAD_S, AFTER_LOAD_S = 90.0, 60.0


async def _restarted(processes: int) -> tuple[int, int]:
    """Return the largest seal gap, and the fewest new final views, in the minute after the load."""
    with tempfile.TemporaryDirectory() as folder:
        async with (
            run_cluster(Path(folder), CACHE, keepers=4, chains=2, announce=progress) as cluster,
            publishing_prices(cluster) as (feeds, _),
        ):
            await cluster.wait("a sealed view", liquidation.all_sealed, 60)
            options, price = liquidation.Options(), feeds.prices[liquidation.MARKET]
            traders = TraderActions(cluster, make_traders(cluster, 1, options.traders, price))
            await liquidation.take_positions(cluster, traders, traders, options, progress)
            async with trio.open_nursery() as nursery:
                for _ in range(processes):
                    busy = [sys.executable, "-c", BUSY.format(RESTART_LOAD_S)]
                    nursery.start_soon(trio.run_process, busy)
                await feeds.move(liquidation.MARKET, options.shock_ppm)
                for keeper in cluster.keepers[2:]:
                    await trio.sleep(5)
                    keeper.kill()
                    await keeper.stop()
                    await keeper.start()
            first = await _view_of(cluster.keepers[0])
            await trio.sleep(AFTER_LOAD_S)
            statuses = (await cluster.wait("every status", lambda _: True, 10)).values()
            newest = max(status["final_view"] for status in statuses)
            gap = newest - min(status["sealed_view"] for status in statuses)
            return gap, min(status["final_view"] for status in statuses) - first


def restart() -> None:
    """Two of four keepers are killed and started during a shock on an overloaded machine."""
    gap, views = trio.run(_restarted, LOAD)
    at_most("network.restart.seal_gap", gap, "views", 10)
    at_least("network.restart.views", views, "views", AFTER_LOAD_S)


def _scenario(*options: str) -> dict[str, Any]:
    command = [*keeper_command(), "devnet", "up", "--json", *options]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    report: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])["report"]
    _require_ok(report)
    return report


def weather() -> None:
    """Every transaction beyond one per task must have its cause in the report."""
    report = _scenario("--weather", "mainnet")
    tasks, per_task = report["tasks_executed"], report["transactions_per_task"]
    for cause in report["extra_transactions"]:
        progress(cause)
    explained = sum(UNEXPLAINED not in cause for cause in report["extra_transactions"])
    figure("network.weather.transactions_per_task", per_task, "transactions")
    unexplained = round(per_task * tasks) - tasks - explained
    at_most("network.weather.unexplained", unexplained, "transactions", 0)


def founding() -> None:
    """The commands of the guide; release 0.1.0 needed 21."""
    report = _scenario("--scenario", "founding")
    at_most("network.founding.commands", report["founding_commands"], "commands", 14)


PARTS: dict[str, Callable[[], None]] = {
    "stall": stall,
    "restart": restart,
    "weather": weather,
    "founding": founding,
    "aged": aged,
    "light": light,
    "shock": shock,
    "many": many,
    "load": load,
}

if __name__ == "__main__":
    for part in os.environ.get("NETWORK", ",".join(PARTS)).split(","):
        PARTS[part]()
