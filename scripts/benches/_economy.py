"""Check the economic properties, as a part of `scripts/bench campaign`."""

import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Any

from tests.support.campaign.equal_lenders import EqualLendersRun
from tests.support.campaign.open_gains import OpenGainRun
from tests.support.campaign.paths import CRASH_DAYS, crash_day
from tests.support.campaign.powerful import POWER_PROPERTIES, POWERFUL_RUNS
from tests.support.campaign.reports import RACE_PROPERTIES, RaceRun
from tests.support.campaign.shortfalls import (
    SHORTFALL_PROPERTIES,
    BadDebtRun,
    LostAdvanceRun,
    UncoveredPoolRun,
)
from tests.support.campaign.small_lenders import SmallLendersRun
from tests.support.campaign.solvency import SolvencyRun
from tests.support.campaign.waiting import WaitingRun
from tests.support.figures import at_most, figure

SEEDS = 48
PROPERTIES = ("pool value", "no subsidy", "paid to wait", "spent once", "small lenders", "told why")


def _runs(seeds: Sequence[int]) -> Iterator[tuple[str, Any]]:
    for seed in seeds:
        yield f"seed {seed}", OpenGainRun(seed)
        yield f"seed {seed}", SmallLendersRun(seed)
        yield f"seed {seed}", SolvencyRun(seed)
        yield f"seed {seed}", WaitingRun(seed)
    for seed in seeds[: SEEDS // 4]:  # each reorg replays its chain
        yield f"seed {seed} with reorgs", RaceRun(seed)
        yield f"seed {seed}", UncoveredPoolRun(seed)
        yield f"seed {seed}", BadDebtRun(seed)
        yield f"seed {seed}", LostAdvanceRun(seed)
    for seed in seeds[: 2 * len(CRASH_DAYS)]:
        day = CRASH_DAYS[seed // 2 % len(CRASH_DAYS)]  # with slow and with fast finality
        yield f"seed {seed} on {day}", SolvencyRun(seed, crash_day(day))


def _violations(
    runs: Iterable[tuple[str, Any]], counts: Counter[str] | None = None
) -> Counter[str]:
    """Return how many runs violate each property, and add their events to `counts`."""
    violated = Counter[str]()
    for label, run in runs:
        for name, detail in run.play().items():
            violated[name] += 1
            sys.stderr.write(f"{label}: {name}: {detail}\n")
        if counts is not None:
            counts.update("deleveraged" if it.task.pool else "liquidated" for it in run.net.awards)
            counts.update(runs=1, views=run.net.view_number)
    return violated


def main(seeds: Sequence[int]) -> None:
    """Print how many runs violate each property."""
    counts = Counter[str]()
    violated = _violations((f"seed {seed}", EqualLendersRun(seed)) for seed in seeds)
    powerful = product(seeds[: SEEDS // 4], POWERFUL_RUNS)
    violated += _violations((f"seed {seed}", kind(seed)) for seed, kind in powerful)
    violated += _violations(_runs(seeds), counts)
    for name, times in sorted(counts.items()):
        figure(f"campaign.economy.{name}", times, "times")
    others = *POWER_PROPERTIES, *RACE_PROPERTIES, *SHORTFALL_PROPERTIES
    for name in ("equal lenders", "wind-down", *PROPERTIES, *others):
        at_most(f"campaign.{re.sub('[ -]', '_', name)}", violated[name], "violations", 0)
