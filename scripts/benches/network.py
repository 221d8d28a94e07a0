"""A member's idle CPU, CPU per view and memory, among four keepers with 60 traders.

CPU is measured in ECDSA recoveries timed while the keepers run, because machines differ and an
intermittently idle processor runs below full speed.
"""

import tempfile
import time
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import trio

from keeper.cli.devnet.app import CACHE
from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios import liquidation
from scripts.benches._figure import at_most, figure
from scripts.benches._resource_usage import IDLE_S, VIEW, cpu_s, progress, resident_mb, watch_pace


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


def main() -> None:
    """Measure at two view rates, to separate a keeper's CPU per view from its idle CPU."""
    fast, slow = trio.run(_cost, 500, 60.0), trio.run(_cost, 5_000, 60.0)
    a_view = (fast.cpu - slow.cpu) / max(fast.views - slow.views, 1e-9)
    idle = slow.cpu - a_view * slow.views
    figure("network.light.view.cpu", a_view * fast.recovery_s * 1e3, "ms")
    at_most("network.light.view", a_view, "recoveries", VIEW)
    figure("network.light.idle.cpu", idle * slow.recovery_s * 100, "% of a core")
    at_most("network.light.idle", idle, "recoveries a second", IDLE_S)
    at_most("network.light.memory", max(fast.memory, slow.memory), "MB", 150)


if __name__ == "__main__":
    main()
