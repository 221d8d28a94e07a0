"""Check the economic properties, as a part of `scripts/bench campaign`.

`PYTHONPATH=. python scripts/benches/_economy.py [SEEDS [FIRST_SEED]]`.
"""

import sys
from collections import Counter
from collections.abc import Iterator
from itertools import product

from tests.support.campaign.equal_lenders import EqualLendersRun
from tests.support.campaign.open_gains import OpenGainRun
from tests.support.campaign.paths import CRASH_DAYS, crash_day
from tests.support.campaign.powerful import POWER_PROPERTIES, POWERFUL_RUNS
from tests.support.campaign.reports import RACE_PROPERTIES, RaceRun
from tests.support.campaign.shortfalls import SHORTFALL_PROPERTIES, LostAdvanceRun, UncoveredPoolRun
from tests.support.campaign.small_lenders import SmallLendersRun
from tests.support.campaign.solvency import SolvencyRun
from tests.support.campaign.waiting import WaitingRun
from tests.support.figures import at_most, figure

SEEDS = 48
PROPERTIES = ("pool value", "no subsidy", "paid to wait", "spent once", "small lenders", "told why")
Run = SolvencyRun | WaitingRun | OpenGainRun | SmallLendersRun | RaceRun
Runs = Iterator[tuple[str, Run | UncoveredPoolRun | LostAdvanceRun]]


def _runs(seeds: range) -> Runs:
    for seed in seeds:
        yield f"seed {seed}", OpenGainRun(seed)
        yield f"seed {seed}", SmallLendersRun(seed)
        yield f"seed {seed}", SolvencyRun(seed)
        yield f"seed {seed}", WaitingRun(seed)
    for seed in seeds[: SEEDS // 4]:  # each reorg replays its chain
        yield f"seed {seed} with reorgs", RaceRun(seed)
        yield f"seed {seed}", UncoveredPoolRun(seed)
        yield f"seed {seed}", LostAdvanceRun(seed)
    for seed in seeds[: 2 * len(CRASH_DAYS)]:
        day = CRASH_DAYS[seed // 2 % len(CRASH_DAYS)]  # with slow and with fast finality
        yield f"seed {seed} on {day}", SolvencyRun(seed, crash_day(day))


def _violations(seeds: range) -> Counter[str]:
    violated, counts = Counter[str](), Counter[str]()
    for label, run in _runs(seeds):
        for name, detail in run.play().items():
            violated[name] += 1
            sys.stderr.write(f"{label}: {name}: {detail}\n")
        counts.update("deleveraged" if it.task.pool else "liquidated" for it in run.net.awards)
        counts.update(runs=1, views=run.net.view_number)
    for name, count in sorted(counts.items()):
        figure(f"campaign.economy.{name}", count, "times")
    return violated


def equal_lenders(seeds: range) -> None:
    """Print how many runs at stopped feeds violate each property."""
    violated = Counter[str]()
    for seed in seeds:
        for name, detail in EqualLendersRun(seed).play().items():
            violated[name] += 1
            sys.stderr.write(f"seed {seed}: {name}: {detail}\n")
    at_most("campaign.equal_lenders", violated["equal lenders"], "violations", 0)
    at_most("campaign.wind_down", violated["wind-down"], "violations", 0)


def powerful(seeds: range) -> None:
    """Print how many runs with a powerful party violate each property."""
    violated = Counter[str]()
    for seed, kind in product(seeds, POWERFUL_RUNS):
        for name, detail in kind(seed).play().items():
            violated[name] += 1
            sys.stderr.write(f"seed {seed}: {name}: {detail}\n")
    for name in POWER_PROPERTIES:
        at_most(f"campaign.{name.replace(' ', '_')}", violated[name], "violations", 0)


def main(count: int = SEEDS, first: int = 0) -> None:
    """Print how many runs violate each property."""
    seeds = range(first, first + count)
    equal_lenders(seeds)
    powerful(seeds[: SEEDS // 4])
    violated = _violations(seeds)
    for name in (*PROPERTIES, *RACE_PROPERTIES, *SHORTFALL_PROPERTIES):
        at_most(f"campaign.{name.replace(' ', '_')}", violated[name], "violations", 0)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
