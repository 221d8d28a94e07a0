"""A member's traffic, disk writes, CPU time and memory, and the longest steps of its event loop.

    scripts/bench network [--part PART]...

Whole members run on virtual time, 50 ms apart (`_whole_members.py`). Bytes are those that a member
writes to its peers' TCP streams, with encryption and framing. The part `light` runs real
processes.
"""

import tempfile
from pathlib import Path
from statistics import fmean

import trio

from keeper.devnet import launch
from keeper.devnet.scenarios import liquidation
from scripts.benches._crowd import Crowd
from tests.support import loop_holds
from tests.support.figures import at_most, figure, result_of_module, run_parts
from tests.support.resource_usage import IDLE_S, VIEW, cpu_s, progress, resident_mb, watch_pace
from tests.support.scenarios.clusters import devnet

DAY_S, MONTH_S = 86_400, 30 * 86_400


def holds() -> None:
    """Print the longest steps of the event loop that grow with age or with accounts."""
    start_s, restart_s = loop_holds.relayer_s(30_000)
    at_most("network.hold.relayer.first_start", 1_000 * start_s, "ms", 20)
    at_most("network.hold.relayer.restart", 1_000 * restart_s, "ms", 20)
    crowd = Crowd(20_000)
    crowd.step()
    at_most("network.hold.margins", 1_000 * loop_holds.margins_s(crowd, 20_000), "ms", 20)


def sizes() -> None:
    """Print the figures of the installation page."""
    for members in (4, 16):
        for job in ("idle", "busy"):
            seen = result_of_module("scripts.benches._whole_members", job, members)
            name = f"network.{job}.{members}"
            figure(f"{name}.traffic", seen["bytes"] * MONTH_S / 1e9, "GB a month")
            figure(f"{name}.writes", seen["disk_bytes"] * DAY_S / 1e9, "GB a day")
            figure(f"{name}.cpu", seen["cpu_ms"] / 10, "% of a core")
            figure(f"{name}.rpc", seen["rpc_calls"] * DAY_S, "calls a day")


async def _real_members() -> tuple[float, float, float]:
    """Return an idle member's CPU time in recoveries a second, its views a second, and its MB."""
    with tempfile.TemporaryDirectory() as folder:
        running = devnet(Path(folder), 4, announce=progress, tick_ms=launch.TICK_MS)
        async with running as cluster:
            await liquidation.run(cluster, liquidation.Options(shock_ppm=0, kill=False), progress)
            pids = [keeper.process.pid for keeper in cluster.keepers if keeper.process]

            async def used() -> tuple[float, int]:
                status = await cluster.keepers[0].status() or {}
                return fmean(map(cpu_s, pids)), status["final_view"]

            (cpu_before_s, first), recovery_times, seconds = await used(), list[float](), 60
            with trio.move_on_after(seconds):
                await watch_pace(recovery_times)
            cpu_after_s, last = await used()
            recoveries = (cpu_after_s - cpu_before_s) / fmean(recovery_times)
            return recoveries / seconds, (last - first) / seconds, max(map(resident_mb, pids))


def light() -> None:
    """Print the CPU time and memory of a real member of four with 60 traders.

    CPU time is measured in ECDSA recoveries that are timed meanwhile, because machines differ.
    """
    recoveries, views, memory_mb = trio.run(_real_members)
    at_most("network.light.cpu", recoveries, "recoveries a second", IDLE_S + VIEW * views)
    at_most("network.light.memory", memory_mb, "MB", 150)


if __name__ == "__main__":
    run_parts(__doc__, {"holds": holds, "sizes": sizes, "light": light})
