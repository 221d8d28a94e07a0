"""Check the economic properties, as a part of `scripts/bench campaign`.

`PYTHONPATH=. python scripts/benches/_economy.py [SEEDS [FIRST_SEED]]`. Each must hold under
the newest rule set. As a control, it must fail under the rule set before its remedy, which gets
a third of the seeds.
"""

import sys
from collections import Counter
from collections.abc import Iterator

from keeper.settings.rules import RULE_SETS
from scripts.benches._figure import at_least, at_most, figure
from tests.support.campaign_equal_lenders import EqualLendersRun
from tests.support.campaign_open_gains import OpenGainRun
from tests.support.campaign_paths import CRASH_DAYS, crash_day
from tests.support.campaign_reports import RACE_PROPERTIES, RaceRun
from tests.support.campaign_shortfalls import SHORTFALL_PROPERTIES, LostAdvanceRun, UncoveredPoolRun
from tests.support.campaign_small_lenders import SmallLendersRun
from tests.support.campaign_solvency import SolvencyRun, UpgradeRun
from tests.support.campaign_waiting import WaitingRun

SEEDS, CONTROL = 48, 3
PROPERTIES = ("pool value", "no subsidy", "paid to wait")
POOL_PROPERTIES, POOL_CONTROL = ("spent once", "small lenders"), 4
LENDING_CONTROL = 6
Run = SolvencyRun | WaitingRun | OpenGainRun | SmallLendersRun | RaceRun
Runs = Iterator[tuple[str, Run | UncoveredPoolRun | LostAdvanceRun]]


def _runs(seeds: range, rule_set: int) -> Runs:
    for seed in seeds if rule_set >= POOL_CONTROL else ():
        yield f"seed {seed}", OpenGainRun(seed, rule_set)
        yield f"seed {seed}", SmallLendersRun(seed, rule_set)
    if rule_set == POOL_CONTROL:
        return
    for seed in seeds:
        yield f"seed {seed}", SolvencyRun(seed, rule_set)
        yield f"seed {seed}", WaitingRun(seed, rule_set)
    for seed in seeds[: SEEDS // 4] if rule_set > CONTROL else ():  # each reorg replays its chain
        yield f"seed {seed} with reorgs", RaceRun(seed)
        yield f"seed {seed}", UncoveredPoolRun(seed, rule_set)
        yield f"seed {seed}", LostAdvanceRun(seed)
    for seed in seeds[: 2 * len(CRASH_DAYS)] if rule_set > CONTROL else ():
        day = CRASH_DAYS[seed // 2 % len(CRASH_DAYS)]  # with slow and with fast finality
        yield f"seed {seed} on {day}", SolvencyRun(seed, rule_set, crash_day(day))
        yield f"seed {seed}", UpgradeRun(seed, CONTROL)


def _violations(seeds: range, rule_set: int) -> Counter[str]:
    violated, counts = Counter[str](), Counter[str]()
    for label, run in _runs(seeds, rule_set):
        for name, detail in run.play().items():
            violated[name] += 1
            sys.stderr.write(f"rule set {rule_set}, {label}: {name}: {detail}\n")
        counts.update("deleveraged" if it.task.pool else "liquidated" for it in run.net.awards)
        counts.update(runs=1, views=run.net.view_number)
    for name, count in sorted(counts.items()):
        figure(f"campaign.rules_{rule_set}.{name}", count, "times")
    return violated


def equal_lenders(seeds: range) -> None:
    """Print how many runs at stopped feeds violate each property, beside the control's."""
    for rule_set in (LENDING_CONTROL, RULE_SETS[-1]):
        violated = Counter[str]()
        for seed in seeds:
            for name, detail in EqualLendersRun(seed, rule_set).play().items():
                violated[name] += 1
                sys.stderr.write(f"rule set {rule_set}, seed {seed}: {name}: {detail}\n")
        label = f"campaign.rules_{rule_set}"
        if rule_set == LENDING_CONTROL:
            at_least(f"{label}.equal_lenders", violated["equal lenders"], "violations", 1)
        else:
            at_most(f"{label}.equal_lenders", violated["equal lenders"], "violations", 0)
        at_most(f"{label}.wind_down", violated["wind-down"], "violations", 0)


def main(count: int = SEEDS, first: int = 0) -> None:
    """Print how many runs violate each property."""
    seeds, newest = range(first, first + count), RULE_SETS[-1]
    equal_lenders(seeds)
    violated = _violations(seeds, newest)
    for name in (
        *PROPERTIES,
        *POOL_PROPERTIES,
        "told why",
        "rule change",
        *RACE_PROPERTIES,
        *SHORTFALL_PROPERTIES,
    ):
        at_most(
            f"campaign.rules_{newest}.{name.replace(' ', '_')}", violated[name], "violations", 0
        )
    for control, names in ((CONTROL, PROPERTIES), (POOL_CONTROL, POOL_PROPERTIES)):
        violated = _violations(seeds[: count // 3], control)
        for name in names if count >= SEEDS else ():
            label = f"campaign.rules_{control}.{name.replace(' ', '_')}"
            at_least(label, violated[name], "violations", 1)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
