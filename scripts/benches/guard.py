"""The guard on real crash days, and 10,000 seeded runs of the whole service under faults.

`scripts/bench guard_cost` measures the real process. The crash days are read from ../shared/data,
or from the folder in FLOWKEEPER_DATA.
"""

import os
import random
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from keeper.cli.guard.backtest import MARGIN_PPM, SPREAD
from keeper.cli.guard.options import settings_of
from keeper.common.units import PPM
from keeper.guard.backtest import BLOCK_S, FIXED_RULE, highest_trigger, random_loan, replay
from policies.data.sources import Opening, as_record, prices_in
from scripts.benches._figure import at_least, at_most, figure
from tests.support.guard_simulation import FORMER_FAULTS, first_detection, play

RUNS, LOANS = 10_000, 100
DATA = Path(os.environ.get("FLOWKEEPER_DATA", Path(__file__).parents[3] / "shared" / "data"))
DAYS = (
    "binanceus_BTC_USD_2021-05-19.json.xz",
    "binanceus_BTC_USD_2022-06-13.json.xz",
    "coinbase_ETH_USD_2024-04-13.jsonl.xz",
    "coinbase_ETH_USD_2024-08-05.jsonl.xz",
    "coinbase_ETH_USD_2025-10-10.jsonl.xz",
    "kraken_ETH_USD_2025-02-03.jsonl.xz",
    "kraken_ETH_USD_2026-01-31.jsonl.xz",
)
INVARIANTS = ("limit exceeded", "paid twice", "money unaccounted", "no alert", "green in danger")


def crash_days() -> list[bool]:
    """Replay the days as `keeper guard backtest` does, also for loans that open from 1.05."""
    files = [DATA / day for day in DAYS if (DATA / day).exists()]
    goals = [at_least("guard_crash_days", len(files), "days", len(DAYS))]
    settings, baseline = settings_of(None, None, None), settings_of(None, "auto", None)
    openings = {"": (highest_trigger(settings, BLOCK_S) + MARGIN_PPM) / PPM, "_from_1_05": 1.05}
    totals: Counter[str] = Counter()
    for day in files:
        with as_record(day, None, Opening(1, step_s=BLOCK_S)) as record:
            prices = list(prices_in(record))
        for suffix, lowest in openings.items():
            rng = random.Random(1)
            cases = [random_loan(rng, lowest, lowest + SPREAD) for _ in range(LOANS)]
            guarded = replay(cases, settings, prices)
            fixed = replay(cases, baseline, prices, rule=FIXED_RULE)
            totals[f"unguarded_lost{suffix}"] += guarded.unguarded_lost
            for name, outcome in (("", guarded), ("fixed_rule_", fixed)):
                late = outcome.lost_after_late_transfer
                totals[f"{name}lost{suffix}"] += outcome.lost
                totals[f"{name}savable_lost_after_late_transfer{suffix}"] += late
                totals[f"{name}savable_lost{suffix}"] += outcome.lost_though_savable - late
    for name, count in totals.items():
        if name.startswith("savable_lost") and "late" not in name:
            goals.append(at_most(f"guard_{name}", count, "loans", 0))
        else:
            figure(f"guard_{name}", count, "loans")
    return goals


def _outcome(seed: int) -> tuple[set[str], bool, bool]:
    run = play(seed)
    return run.violations, bool(run.env.executor.tasks), run.env.unwound() > 0


def simulation() -> list[bool]:
    """Play the seeded runs, and then check that they detect each former fault."""
    with ProcessPoolExecutor() as pool:
        outcomes = list(pool.map(_outcome, range(RUNS), chunksize=100))
    figure("guard_simulation_runs", len(outcomes), "runs")
    figure("guard_simulation_runs_with_transactions", sum(row[1] for row in outcomes), "runs")
    figure("guard_simulation_runs_with_unwinds", sum(row[2] for row in outcomes), "runs")
    goals = []
    for invariant in INVARIANTS:
        seeds = [seed for seed, (broken, *_) in enumerate(outcomes) if invariant in broken]
        goals.append(at_most(f"guard_{invariant.replace(' ', '_')}", len(seeds), "runs", 0))
        if seeds:
            sys.stderr.write(f"{invariant}: seeds {seeds[:20]}\n")
    detected = sum(first_detection(name, range(1_000)) is not None for name in FORMER_FAULTS)
    return [*goals, at_least("guard_former_faults_detected", detected, "", len(FORMER_FAULTS))]


def main() -> int:
    """Print the figures; return 1 if a goal is missed."""
    return int(not all([*crash_days(), *simulation()]))


if __name__ == "__main__":
    sys.exit(main())
