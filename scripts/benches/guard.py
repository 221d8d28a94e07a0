"""The guard on real crash days.

The crash days are read from ../shared/data,
or from the folder in FLOWKEEPER_DATA.
"""

import os
import random
from collections import Counter
from pathlib import Path

from keeper.cli.guard.backtest import MARGIN_PPM, SPREAD
from keeper.common.units import PPM
from keeper.guard.loans.backtest import BLOCK_S, FIXED_RULE, highest_trigger, random_loan, replay
from keeper.guard.setup.options import settings_of
from policies.data.sources import Opening, as_record, prices_in
from tests.support.figures import at_least, at_most, exit_by_goals, figure

LOANS = 100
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


def main() -> None:
    """Replay the days as `keeper guard backtest` does, also for loans that open from 1.05."""
    files = [DATA / day for day in DAYS if (DATA / day).exists()]
    at_least("guard_crash_days", len(files), "days", len(DAYS))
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
            at_most(f"guard_{name}", count, "loans", 0)
        else:
            figure(f"guard_{name}", count, "loans")


if __name__ == "__main__":
    main()
    exit_by_goals()
