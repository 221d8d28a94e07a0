"""An author can tell which policy is better: the speed of backtests, and the truth of verdicts.

`--part` selects some of: speed, statistics, cycles, live. The last runs whole keepers.
"""

import argparse
import subprocess
import sys
from pathlib import Path

import grimp
from scipy.sparse import csr_array
from scipy.sparse.csgraph import connected_components

from scripts.benches import _verdict_statistics
from scripts.benches._baseline import started
from scripts.benches._figure import at_most, figure
from scripts.benches._verdict_day import Day
from scripts.benches.policy import children_cpu

RELEASE = "9f973d89fabf239c4cabe2f9c9f364f5ae79d353"
"""0.6.0"""
PARTS = ("speed", "statistics", "cycles", "live")


def speed() -> None:
    """Measure the benchmark's day on both revisions, and the default comparison."""
    with started(Day, baseline=True, revision=RELEASE) as old, started(Day) as new:
        (old_s, old_score), (new_s, new_score) = old.call("measure"), new.call("measure")
    figure("verdict_day_on_0_6_0", old_s, "s")
    at_most("verdict_day", new_s / old_s, "of 0.6.0", 0.2)
    same = old_score == new_score
    figure("verdict_day_identical_scores", same, "", "1", same)
    command = [str(Path(sys.executable).with_name("keeper")), "policy", "compare"]
    before = children_cpu()
    subprocess.run([*command, "pacing", "closer"], check=True, stdout=sys.stderr)
    at_most("verdict_default_comparison", (children_cpu() - before) / old_s, "days on 0.6.0", 2)


def cycles() -> None:
    """Count the groups of modules in `policies` that import each other."""
    graph = grimp.build_graph("policies", cache_dir=None)
    modules = sorted(graph.modules)
    imported = map(graph.find_modules_directly_imported_by, modules)
    edges = csr_array([[module in targets for module in modules] for targets in imported])
    groups = connected_components(edges, connection="strong")[1].tolist()
    in_cycles = {group for group in groups if groups.count(group) > 1}
    at_most("verdict_import_cycles", len(in_cycles), "cycles", 0)


def main() -> None:
    """Print the figures of the chosen parts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="append", choices=PARTS)
    parser.add_argument("--seed", type=int, default=100_001, help="the first world of statistics")
    options = parser.parse_args()
    parts = options.part or PARTS
    if "speed" in parts:
        speed()
    if "statistics" in parts:
        _verdict_statistics.main(options.seed)
    if "cycles" in parts:
        cycles()
    if "live" in parts:
        from scripts.benches import _verdict_live

        _verdict_live.main()


if __name__ == "__main__":
    main()
