"""Join, restore and repair real keeper processes, on a new network and on an aged one.

Both have the same accounts. The aged one has the full history of views and a million past events,
whose logs its endpoint has pruned. Times include the start of the process.
"""

import tempfile
from pathlib import Path

import trio

from p2p.consensus.wal import HISTORY_VIEWS
from scripts.benches._figure import at_most, figure
from scripts.benches._resource_usage import peak_mb, progress
from tests.support.aged_network import ACCOUNTS
from tests.support.recovery_stories import aged_network

EVENTS = 1_000_000
WINDOW_S = 30
"""A newcomer's calls and memory count for this long from its first call, or until it is ready.
A fixed time includes its background work, and the same number of polls on both networks."""
GOALS = {"join": ("s", 2), "restore": ("s", 2), "memory": ("MB", 1.2), "calls": ("calls", 1.2)}
"""Each figure's unit, and its limit on the aged network as a multiple of that on the new one."""


async def _measure(folder: Path, events: int, views: int) -> dict[str, float]:
    progress(f"starting a network with {events:,} past events and {views:,} past views")
    async with aged_network(folder, events, views) as stories:
        join_s, newcomer = await stories.join()
        await trio.sleep_until(stories.endpoints[0].first_call_at + WINDOW_S)
        assert newcomer.process is not None
        calls = sum(endpoint.calls for endpoint in stories.endpoints)
        results = {"join": join_s, "memory": peak_mb(newcomer.process.pid), "calls": calls}
        await newcomer.stop()
        results["restore"] = await stories.restore()
        progress(f"{results}")
        if views:
            noticed_s, repaired_s, _ = await stories.omit_logs()
            await stories.depend_on_restored()
            at_most("recovery.wrong_index.not_ready", noticed_s, "s", 30)
            at_most("recovery.wrong_index.repaired", repaired_s, "s", 120)
            at_most("recovery.old_log_queries", stories.endpoints[0].old_queries, "calls", 0)
    return results


def run() -> None:
    """Print every figure."""
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        new = trio.run(_measure, Path(first), 2 * ACCOUNTS, 0)
        aged = trio.run(_measure, Path(second), EVENTS, HISTORY_VIEWS)
    for name, (unit, limit) in GOALS.items():
        figure(f"recovery.{name}.new", new[name], unit)
        if unit == "s":
            at_most(f"recovery.{name}.aged", aged[name], unit, 60)
        else:
            figure(f"recovery.{name}.aged", aged[name], unit)
        at_most(f"recovery.{name}.growth", aged[name] / new[name], "x of a new network", limit)
