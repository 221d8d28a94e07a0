"""Check the network's four general properties whole, as a part of `scripts/bench campaign`."""

import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from statistics import median

import trio

from keeper.cli.devnet.lifetime import CACHE
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.devnet.chains import ensure_anvil
from keeper.snapshot.archive import Archive
from tests.support.anvil import chain_of
from tests.support.campaign import abandoned_accounts
from tests.support.figures import at_least, at_most, figure
from tests.support.general_properties import auctions as property_auctions
from tests.support.general_properties import creation as property_creation
from tests.support.general_properties import floods as property_floods
from tests.support.general_properties import health as property_health

RECORDS = 20_000
REMEASURED = 5
_START = """
import pathlib, sys, time
import keeper.network.node
from tests.support.general_properties.floods import kept_snapshots, start
env = start(pathlib.Path(sys.argv[1]))
cpu_s = time.process_time()
if sys.argv[2] == "True":
    kept_snapshots(env)
status = pathlib.Path("/proc/self/status").read_text()
print(cpu_s, status.partition("VmHWM:")[2].split()[0])
"""
"""A member's imports and first views. `ru_maxrss` would include the memory of this process."""


def _none(name: str, violations: Iterable[str]) -> None:
    lines = list(filter(None, violations))
    sys.stderr.writelines(f"{line}\n" for line in lines)
    at_most(f"campaign.{name}", len(lines), "violations", 0)


def _start(file: Path, *, go_on: bool = False) -> tuple[float, int]:
    """Return the CPU time and peak memory of a new process that starts from these records."""
    arguments = [sys.executable, "-c", _START, str(file), str(go_on)]
    answer = subprocess.run(arguments, check=True, capture_output=True, text=True)
    cpu_s, peak_kib = answer.stdout.split()
    return float(cpu_s), int(peak_kib)


def _start_ratios(file: Path, usual: Path) -> tuple[float, float]:
    """Return a start's CPU time and peak memory, as multiples of a usual start just before it.

    A shared machine's speed can change by half within minutes, so an earlier baseline is unusable.
    """
    (usual_s, usual_kib), (cpu_s, kib) = _start(usual), _start(file)
    return cpu_s / usual_s, kib / usual_kib


def _floods() -> None:
    floods = list(property_floods.floods())
    costs = {}
    files = {}
    starts = {}
    memories = {}
    with tempfile.TemporaryDirectory(prefix="flowkeeper-") as folder:
        usual = Path(folder, "none")
        property_floods.measure(floods[0], 0, rounds=0, save_to=usual)
        usual_s, usual_kib = min(_start(usual) for _ in range(3))
        for number, flood in enumerate(floods):
            files[flood] = Path(folder, str(number))
            costs[flood] = property_floods.measure(flood, RECORDS, save_to=files[flood])
            starts[flood], memories[flood] = _start_ratios(files[flood], usual)
        # The largest of many single samples is mostly noise, so the slowest are measured again.
        for flood in sorted(starts, key=starts.__getitem__)[-REMEASURED:]:
            starts[flood] = median(_start_ratios(files[flood], usual)[0] for _ in range(3))
    figure("campaign.floods", len(costs), f"floods of {RECORDS:,} records")
    _none("floods.broken", (property_floods.violation(*row) for row in costs.items()))
    _none("floods.leftovers", property_floods.leftovers(RECORDS))
    figure("campaign.floods.usual_start", usual_s, "CPU seconds")
    figure("campaign.floods.usual_memory", usual_kib * 1024 / 10**6, "MB")
    for name, ratios in {
        "calls": {flood: cost.calls / cost.calls_before for flood, cost in costs.items()},
        "cpu": {flood: cost.cpu_s / cost.cpu_before_s for flood, cost in costs.items()},
        "start": starts,
        "memory": memories,
    }.items():
        worst = max(ratios, key=ratios.__getitem__)
        row = f"campaign.floods.{name}", ratios[worst], f"times, for {worst.event}"
        if name == "cpu":  # too noisy for a goal; the count of calls has one
            figure(*row)
        else:
            at_most(*row, 2)


def _abandoned() -> None:
    costs = {
        story: cost
        for story in abandoned_accounts.STORIES
        if (cost := property_floods.measure_abandoned(story, RECORDS))
    }
    _none("abandoned.broken", (property_floods.violation(*row) for row in costs.items()))
    for name, ratios in {
        "calls": {story: cost.calls / cost.calls_before for story, cost in costs.items()},
        "cpu": {story: cost.cpu_s / cost.cpu_before_s for story, cost in costs.items()},
    }.items():
        worst = max(ratios, key=ratios.__getitem__)
        at_most(f"campaign.abandoned.{name}", ratios[worst], f"times, for {worst}", 2)


def _paid_totals() -> None:
    """Measure paid totals with a ledger that changes in every view, in all snapshots in memory."""
    flood = property_floods.PAID_TOTALS
    with tempfile.TemporaryDirectory(prefix="flowkeeper-") as folder:
        files = Path(folder, "none"), Path(folder, "paid")
        property_floods.measure(flood, 0, rounds=0, save_to=files[0])
        with closing(Store(Path(folder, "archive"))) as store:
            cost = property_floods.measure(flood, RECORDS, save_to=files[1], archive=Archive(store))
        (usual_s, usual_kib), (cpu_s, kib) = (
            min(_start(file, go_on=True) for _ in range(3)) for file in files
        )
    name = "campaign.floods.paid_totals"
    _none("floods.paid_totals.broken", [property_floods.violation(flood, cost)])
    at_most(name, cost.cpu_s / cost.cpu_before_s, "times the CPU time", 2)
    at_most(f"{name}.start", cpu_s / usual_s, "times the CPU time", 2)
    at_most(f"{name}.memory", kib / usual_kib, "times the memory", 2)


async def _creations() -> None:
    async with chain_of(ensure_anvil(CACHE), ChainId(31501)) as anvil:
        changes = await property_creation.changes(anvil)
        outcomes = {
            change: await property_creation.outcome(anvil, change, {}) for change in changes
        }
    _none("creation.broken", (f"{c} is accepted" for c, it in outcomes.items() if it == "accepted"))
    counts = Counter(outcomes.values())
    at_least(
        "campaign.creation.refused", counts["refused"], "changed deployments", len(changes) // 2
    )
    figure("campaign.creation.not_deployable", counts["not deployable"], "changes")


def main() -> None:
    """Print the figures of all four."""
    _none("health.broken", property_health.violations(property_health.timings()))
    _none("auctions.broken", property_auctions.violations(range(10, 100, 10)))
    _floods()
    _abandoned()
    _paid_totals()
    trio.run(_creations)


if __name__ == "__main__":
    main()
