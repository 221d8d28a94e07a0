"""Check that no two actions of an owner commit the same dollar, beside rule set 5.

    scripts/bench pairs                                    everything but the whole members
    scripts/bench pairs --part pairs --world usdc queue    all pairs of two worlds
    scripts/bench pairs --part members                     three commands against whole members

Each violation of the newest rules is printed on standard error.
"""

import argparse
import gc
import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial

from keeper.settings.rules import NEWEST_RULE_SET
from scripts.benches._figure import at_least, at_most, figure
from scripts.benches._pairs_view_cost import view_cost
from tests.support.pairs.checker import (
    AFFORDABLE_ACTIONS,
    AFFORDABLE_SHARE,
    PAIR_SHARE,
    TRIPLE_SHARE,
    Case,
    check,
    pairs,
    triples,
)
from tests.support.pairs.guards import GUARDS
from tests.support.pairs.worlds import WORLDS, Event, World

BASELINE = 5
TRIPLES_PER_WORLD = 144
DEFAULT_PARTS = ("pairs", "triples", "loans", "guards", "cpu")


def _fault_count(name: str, rule_set: int, value: float, unit: str) -> None:
    """Print a figure that must be 0, unless it is the baseline's."""
    if rule_set == BASELINE:
        figure(f"{name}, rule set {rule_set}", value, unit)
    else:
        at_most(f"{name}, rule set {rule_set}", value, unit, 0)


def violations(
    kind: str,
    cases_of: Callable[[World], list[Case]],
    share: float,
    worlds: Sequence[str],
    rule_set: int,
) -> None:
    """Print the violations in each world, and their sum."""
    played = 0
    violated = 0
    insurance_usd = 0.0
    unchecked = []
    for name in worlds:
        world = WORLDS[name]
        cases = cases_of(world)
        outcome = check(world, cases, rule_set, share)
        _fault_count(f"{kind}.{name}", rule_set, len(outcome.violations), f"of {len(cases)}")
        played += len(cases)
        violated += len(outcome.violations)
        insurance_usd += outcome.insurance_usd
        unchecked += [f"{action} in {name}" for action in sorted(outcome.never_served(world))]
        if world.event is Event.PRICE_FALL:
            at_least(f"{kind}.{name}, executed awards", outcome.liquidations, "awards", 1)
        for case, dollars in outcome.violations.items() if rule_set != BASELINE else ():
            moves = ", ".join(f"{move.action} in view {move.view}" for move in case)
            sys.stderr.write(f"{name}: ${dollars:,} are missing after {moves}\n")
    _fault_count(f"{kind}.violations", rule_set, violated, f"of {played}")
    _fault_count(f"{kind}.paid by insurance", rule_set, insurance_usd, "USD")
    if kind == "pairs":  # a sample need not serve every action
        unit = ", ".join(unchecked) or "actions"
        _fault_count("pairs.actions that never had an effect", rule_set, len(unchecked), unit)


def affordable_loans(rule_set: int) -> None:
    """Print what keepers refuse although an account can afford both actions."""
    world = WORLDS["usdc"]
    outcome = check(world, pairs(world, AFFORDABLE_ACTIONS), rule_set, AFFORDABLE_SHARE)
    dropped = outcome.unserved["lend A"] + outcome.unserved["lend B"]
    loans = dropped + outcome.served["lend A"] + outcome.served["lend B"]
    _fault_count("affordable loans that are dropped", rule_set, dropped, f"of {loans}")
    others = outcome.unserved.total() - dropped
    _fault_count("other affordable actions without effect", rule_set, others, "actions")


def removed_guards() -> None:
    """Print the violations without each guard of the newest rules."""
    noticed = sum(
        at_least(f"without the guard: {name}", guard.violations(), "violations", 1)
        for name, guard in GUARDS.items()
    )
    at_least("removed guards that are noticed", noticed, f"of {len(GUARDS)}", len(GUARDS))


def whole_members(rule_set: int) -> None:
    """Print at how many timings both or neither of a loan and an order get the same dollars."""
    command = [sys.executable, "-m", "scripts.benches._pairs_members", str(rule_set)]
    seen = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    rows = seen["traders"]
    at_least("members.timings", len({row["tick"] for row in rows}), "ticks", seen["ticks"])
    for row in rows:
        unit = f"USD of position, with {row['collateral_usd']:,.0f} USD left"
        figure(f"members.tick {row['tick']}, rule set {rule_set}", row["position_usd"], unit)
    served = [row["has_lent"] + (row["position_usd"] > 0) for row in rows]
    _fault_count("members.both are served", rule_set, served.count(2), f"of {len(rows)}")
    _fault_count("members.neither is served", rule_set, served.count(0), f"of {len(rows)}")


def main() -> None:
    """Run the chosen parts."""
    both = (BASELINE, NEWEST_RULE_SET)
    parser = argparse.ArgumentParser(
        "scripts/bench pairs", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add_list = partial(parser.add_argument, nargs="+", action="extend")
    add_list("--part", choices=(*DEFAULT_PARTS, "members"))
    add_list("--world", choices=WORLDS, metavar="WORLD", help=", ".join(WORLDS))
    add_list("--rule-set", type=int, choices=both)
    parser.add_argument("--seed", type=int, default=0, help="of the triples and the events' timing")
    options = parser.parse_args()
    gc.freeze()  # as `keeper run` does, so that collections skip the loaded modules
    gc.set_threshold(20_000)
    parts = options.part or (("pairs", "triples") if options.world else DEFAULT_PARTS)
    worlds = options.world or list(WORLDS)
    for rule_set in options.rule_set or both:
        if "pairs" in parts:
            violations("pairs", partial(pairs, seed=options.seed), PAIR_SHARE, worlds, rule_set)
        if "triples" in parts:
            sample = partial(triples, count=TRIPLES_PER_WORLD, seed=options.seed)
            violations("triples", sample, TRIPLE_SHARE, worlds, rule_set)
        if "loans" in parts:
            affordable_loans(rule_set)
        if "members" in parts:
            whole_members(rule_set)
    if "guards" in parts:
        removed_guards()
    if "cpu" in parts:
        view_cost(BASELINE)


if __name__ == "__main__":
    main()
