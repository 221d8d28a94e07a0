"""The guard on a hundred random crashes, and without it; then one keeper, alone, on two chains."""

import random
import sys
import tempfile
from pathlib import Path

import trio

from keeper.devnet.scenarios import guard as scenario
from scripts.benches._figure import at_least, at_most, figure
from tests.support.guard_chains import WISH
from tests.support.guard_paths import draw, shares

PATHS = 100


def main() -> int:
    """Print the figures; return 1 if a goal is missed."""
    chance = random.Random(7)
    found = shares([draw(chance) for _ in range(PATHS)], WISH)
    figure("guard_savable", found["savable"], "paths")
    figure("guard_lost", found["lost"], "paths")
    goals = [
        at_most("guard_lost_though_savable", found["lost_though_savable"], "paths", 0),
        at_least("guard_control_lost", found["unguarded_lost"], "paths", PATHS // 2),
    ]
    with tempfile.TemporaryDirectory() as folder:
        cache = Path.home() / ".cache" / "flowkeeper"
        report = trio.run(scenario.run, Path(folder), cache, lambda _: None)
    for name in ("guarded_saved", "unguarded_liquidated", "transfers"):
        figure(f"guard_devnet_{name}", report[name], "")
    figure("guard_devnet_latency", report["latency"], "s")
    figure("guard_devnet_profit_predicted", report["profit_predicted"], "USD")
    figure("guard_devnet_profit_realised", report["profit_realised"], "USD")
    goals.append(figure("guard_devnet_ok", int(report["ok"]), "", "1", bool(report["ok"])))
    return int(not all(goals))


if __name__ == "__main__":
    sys.exit(main())
