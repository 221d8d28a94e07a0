"""A member's traffic, disk writes, CPU time and waits, beside release 0.7.0 in one run.

    scripts/bench network [--part PART]...

Whole members run on virtual time, 50 ms apart (`_whole_members.py`). Bytes are those that a member
writes to its peers' TCP streams, with encryption and framing. The part `light` runs real
processes.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import fmean
from typing import Any

import trio

from keeper.cli.devnet.lifetime import CACHE
from keeper.devnet import previous_release
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios import liquidation
from scripts.benches._baseline import ROOT, checkout
from scripts.benches._crowd import Crowd
from scripts.benches._figure import at_most, figure
from scripts.benches._resource_usage import IDLE_S, VIEW, cpu_s, progress, resident_mb, watch_pace
from tests.support import loop_holds

DAY_S, MONTH_S = 86_400, 30 * 86_400


def _measure(job: str, members: int, code: Path = ROOT) -> dict[str, Any]:
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (code, ROOT)))}
    command = [sys.executable, "-m", "scripts.benches._whole_members", job, str(members)]
    done = subprocess.run(command, cwd=code, env=environment, stdout=subprocess.PIPE, check=True)
    return dict(json.loads(done.stdout))


def _both(job: str, members: int) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the figures of today's code, and those of the previous release."""
    return _measure(job, members), _measure(job, members, checkout(previous_release.COMMIT))


def busy() -> None:
    """Print the bytes of a view while the price moves in each block and traders trade."""
    for members, goal in ((4, 0.4), (31, 0.2)):
        new, old = _both("busy", members)
        share = new["view_bytes"] / old["view_bytes"]
        at_most(f"network.busy.{members}.bytes", share, "of 0.7.0's", goal)
        for kind, size in new["frames"].items():
            figure(f"network.busy.{members}.{kind}", size, "bytes a view")


def idle() -> None:
    """Print the costs of a member of four while nothing happens."""
    new, old = _both("idle", 4)
    for name, goal in (("bytes", 0.1), ("disk_bytes", 0.2), ("cpu_ms", 0.5)):
        at_most(f"network.idle.{name}", new[name] / old[name], "of 0.7.0's", goal)


def waits() -> None:
    """Print the waits of a resting network, and the time to a seal on bad links."""
    new, old = _both("price", 4)
    for name, goal in (("all_up_s", 0.5), ("one_down_s", 1)):
        at_most(f"network.price_to_seal.{name}", new[name] - old[name], "s above 0.7.0's", goal)
    at_most("network.first_order_to_fill", _measure("order", 4)["fill_s"], "s", 10)
    new, old = _both("lossy", 7)
    at_most("network.lossy.seal", new["seal_s"] / old["seal_s"], "of 0.7.0's", 1.1)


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
            seen, name = _measure(job, members), f"network.{job}.{members}"
            figure(f"{name}.traffic", seen["bytes"] * MONTH_S / 1e9, "GB a month")
            figure(f"{name}.writes", seen["disk_bytes"] * DAY_S / 1e9, "GB a day")
            figure(f"{name}.cpu", seen["cpu_ms"] / 10, "% of a core")
            figure(f"{name}.rpc", seen["rpc_calls"] * DAY_S, "calls a day")


async def _real_members() -> tuple[float, float, float]:
    """Return an idle member's CPU time in recoveries a second, its views a second, and its MB."""
    with tempfile.TemporaryDirectory() as folder:
        running = run_cluster(Path(folder), CACHE, keepers=4, chains=2, announce=progress)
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


PARTS: dict[str, Callable[[], None]] = {
    it.__name__: it for it in (busy, idle, waits, holds, sizes, light)
}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="append", choices=PARTS)
    for part in parser.parse_args().part or PARTS:
        PARTS[part]()
