"""An author can tell which policy is better: the speed of backtests, and the truth of verdicts.

`--part` selects some of: speed, notes, guided, pacing, statistics, cycles, members, live. The last
two run whole keepers.
"""

import argparse
import re
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import grimp
from scipy.sparse import csr_array
from scipy.sparse.csgraph import connected_components

from scripts.benches import _verdict_live, _verdict_statistics, _verdict_tuning
from scripts.benches._baseline import started
from scripts.benches._figure import at_most, figure
from scripts.benches._verdict_day import Day

RELEASE = "cbb8971969ade62bc1ab70601287ac4b116c2b62"
"""0.7.0"""
PARTS = ("speed", "notes", "guided", "pacing", "statistics", "cycles", "members", "live")
DEFAULT_WORLD = "--against pacing --against pacing --rival-bond 1 --chain base"
"""The options that give the release today's default world."""
DAY_ROUNDS = 3
DEFAULT_COMMANDS = (
    "backtest --scenario sample",
    "compare pacing closer --worlds 6",
    "sweep --set step_ppm=0,100000 --worlds 2 --test-worlds 6",
)


def speed() -> None:
    """Measure the benchmark's day and the default comparison, on both revisions in turn."""
    with started(Day, baseline=True, revision=RELEASE) as old, started(Day) as new:
        rounds = [(old.call("measure"), new.call("measure")) for _ in range(DAY_ROUNDS)]
        old_comparison_s = old.call("compare", DEFAULT_WORLD)
        new_comparison_s = new.call("compare", "")
    (old_s, old_score), (new_s, new_score) = map(min, zip(*rounds, strict=True))
    figure("verdict_day_on_0_7_0", old_s, "s")
    at_most("verdict_day", new_s / old_s, "of 0.7.0", 1)
    same = old_score == new_score
    figure("verdict_day_identical_scores", same, "", "1", same)
    figure("verdict_default_comparison_on_0_7_0", old_comparison_s, "s")
    at_most("verdict_default_comparison", new_comparison_s / old_comparison_s, "of 0.7.0", 0.75)


def notes() -> None:
    """Count the lines of the default results that name an option."""
    lines = []
    for words in DEFAULT_COMMANDS:
        command = [sys.executable, "-m", "keeper", "policy", *words.split()]
        lines += subprocess.check_output(command, text=True).splitlines()
    naming = sum(bool(re.search(r"--[a-z]", line)) for line in lines)
    at_most("verdict_notes_that_name_an_option", naming, "notes", 0)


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
    parser.add_argument("--seed", type=int, default=100_001, help="the first of the drawn worlds")
    parser.add_argument("--runs", type=Path, help="keep the members' crashes here, and reuse them")
    options = parser.parse_args()
    parts: dict[str, Callable[[], None]] = {
        "speed": speed,
        "notes": notes,
        "guided": partial(_verdict_tuning.guided, options.seed),
        "pacing": _verdict_tuning.pacing,
        "statistics": partial(_verdict_statistics.main, options.seed),
        "cycles": cycles,
        "members": partial(_verdict_live.default_world, options.runs),
        "live": partial(_verdict_live.main, options.runs),
    }
    for part in options.part or PARTS:
        parts[part]()


if __name__ == "__main__":
    main()
