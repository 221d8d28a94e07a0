"""Run a devnet with price shocks for two hours, and compare a keeper's resource use after each.

`PYTHONPATH=. python scripts/benches/soak.py MINUTES` sets another duration.

    an hour of shocks ─▶ memory, files, restarts of one keeper ─▶ the same once more

The other keepers run throughout. Startup time is measured in multiples of the time to import the
keeper's code, which does not change with age. Each start logs its own import time, so CPU load
affects both equally. Files still grow, because they hold three hours of views and two days of
transactions: the second hour adds as much as the first.
"""

import sys
import tempfile
import time
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from keeper.cli.devnet.app import CACHE
from keeper.common.errors import LocalError
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios.liquidation import (
    MARKET,
    Options,
    all_sealed,
    take_positions,
    wait_until_idle,
)
from keeper.devnet.traders import Trader, TraderActions, make_traders
from keeper.web.client import get_json
from scripts.benches._figure import at_most, figure
from scripts.benches._resource_usage import FLAT, cpu_s, private_mb, progress

MINUTES = 120.0
EVERY_S = 400.0
"""The time between shocks; prices must calm down before traders can open positions."""
STARTS = 20
LOADED = "loaded in"
TIMED_KEEPER = f"""
import sys, time
import keeper.cli.run
from keeper.cli.main import main
print("{LOADED}", time.process_time(), file=sys.stderr, flush=True)
main()
"""
"""The keeper command, extended to log the CPU time of its imports."""
OPTIONS = Options()


@dataclass
class ResourceUse:
    """Memory of the keepers that keep running and size of all files in MB, and relative start CPU.

    Memory excludes file-backed pages, which the kernel can reclaim at any time.
    """

    memory: float = 0.0
    files: float = 0.0
    start: float = 0.0


async def _shock(cluster: Cluster, feeds: Feeds, traders: list[Trader]) -> list[Trader]:
    """Drop and restore a price; return the liquidated traders with their losses."""
    price = feeds.prices[MARKET]
    await feeds.move(MARKET, OPTIONS.shock_ppm)
    await wait_until_idle(cluster, "liquidations and claims", OPTIONS.timeout_s(180))
    await feeds.set(MARKET, price)
    await wait_until_idle(cluster, "what came after", OPTIONS.timeout_s(180))
    lost, port = [], cluster.keepers[0].http_port
    for trader in traders:
        seen = await get_json("127.0.0.1", port, f"/account?id=0x{trader.account.hex()}")
        closed = trader.size - sum(leg["size"] for leg in seen["legs"] if leg["kind"] == "perp")
        if closed:
            left = seen.get("equity_uusd", 0)  # an empty account has no margin entry
            spent = trader.on_hub + trader.on_venue - left
            lost.append(replace(trader, size=closed, on_hub=max(0, spent), on_venue=0))
    return lost


async def _run_shocks(cluster: Cluster, feeds: Feeds, traders: list[Trader], seconds: float) -> int:
    """Play shock after shock; return how many positions were liquidated."""
    end, liquidated, away = time.monotonic() + seconds, 0, set[bytes]()
    while (started := time.monotonic()) < end:
        lost = await _shock(cluster, feeds, traders)
        liquidated += len({trader.account for trader in lost} - away)
        await trio.sleep(max(0.0, min(end, started + EVERY_S) - time.monotonic()))
        actions = TraderActions(cluster, lost)
        try:
            await take_positions(
                cluster, actions, actions, replace(OPTIONS, traders=len(lost)), progress
            )
            away = set()
        except LocalError as fault:  # a breaker that a shock has tripped: they come back later
            progress(f"positions are not taken: {fault}")
            away = {trader.account for trader in lost}
    return liquidated


async def _start(cluster: Cluster, keeper: KeeperProcess) -> tuple[float, float]:
    """Start a keeper again; return the CPU time until its code is loaded, and to a new view."""
    status = await keeper.status()
    assert status is not None
    await keeper.stop()
    await keeper.start()
    await cluster.wait(
        "a view after a start",
        lambda seen: seen[keeper.index].get("final_view", 0) > status["final_view"],
        60,
        [keeper],
    )
    assert keeper.process is not None
    total_cpu_s = cpu_s(keeper.process.pid)
    log_text = (keeper.home / "keeper.log").read_text().rpartition(LOADED)[2]
    return float(log_text.split(maxsplit=1)[0]), total_cpu_s


async def _measure(cluster: Cluster) -> ResourceUse:
    *running, restarted = cluster.keepers
    usage = ResourceUse()
    for keeper in running:
        assert keeper.process is not None
        usage.memory += private_mb(keeper.process.pid)
    for keeper in cluster.keepers:
        files = (file for file in keeper.home.rglob("*") if file.is_file())
        usage.files += sum(file.stat().st_size for file in files if file.suffix != ".log") / 1e6
    restarted.command = [sys.executable, "-c", TIMED_KEEPER]
    starts = [await _start(cluster, restarted) for _ in range(STARTS)]
    usage.start = sum(total for _, total in starts) / sum(loaded for loaded, _ in starts)
    return usage


async def _measure_halves(seconds: float) -> tuple[ResourceUse, ResourceUse, int]:
    with tempfile.TemporaryDirectory() as folder:
        async with (
            run_cluster(
                Path(folder),
                CACHE,
                keepers=4,
                chains=2,
                announce=progress,
                accounts=OPTIONS.traders + 20,
            ) as cluster,
            publishing_prices(cluster) as (feeds, _),
        ):
            await cluster.wait("a sealed view", all_sealed, 60)
            traders = make_traders(cluster, OPTIONS.seed, OPTIONS.traders, feeds.prices[MARKET])
            actions = TraderActions(cluster, traders)
            await take_positions(cluster, actions, actions, OPTIONS, progress)
            liquidated = await _run_shocks(cluster, feeds, traders, seconds / 2)
            first = await _measure(cluster)
            progress(f"{first}")
            liquidated += await _run_shocks(cluster, feeds, traders, seconds / 2)
            return first, await _measure(cluster), liquidated


def main(minutes: float = MINUTES) -> None:
    """Print every figure."""
    first, second, liquidated = trio.run(_measure_halves, minutes * 60)
    figure("hours.liquidated", liquidated, "positions")
    figure("hours.memory", second.memory / 3, "MB a keeper")
    at_most("hours.memory.growth", second.memory / first.memory, "x of the first half", FLAT)
    figure("hours.files", second.files / 4, "MB a keeper")
    added = second.files - first.files
    at_most("hours.files.added", added / first.files, "x of the first half", FLAT)
    figure("hours.start", second.start, "loads of its code")
    at_most("hours.start.growth", second.start / first.start, "x of the first half", FLAT)


if __name__ == "__main__":
    main(*(float(word) for word in sys.argv[1:]))
