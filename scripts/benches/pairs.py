"""Check that no two actions of an owner commit the same dollar.

    scripts/bench pairs                                    everything but the whole members
    scripts/bench pairs --part pairs --world usdc queue    all pairs of two worlds
    scripts/bench pairs --part members                     three commands against whole members

Each violation is printed on standard error.
"""

import argparse
import gc
import sys
from collections.abc import Callable, Sequence
from functools import partial

from tests.support.figures import at_least, at_most, figure, result_of_module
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

TRIPLES_PER_WORLD = 144
DEFAULT_PARTS = ("pairs", "triples", "loans", "guards")


def violations(
    kind: str, cases_of: Callable[[World], list[Case]], share: float, worlds: Sequence[str]
) -> None:
    """Print the violations in each world, and their sum."""
    played = 0
    violated = 0
    insurance_usd = 0.0
    unchecked = []
    for name in worlds:
        world = WORLDS[name]
        cases = cases_of(world)
        outcome = check(world, cases, share)
        at_most(f"{kind}.{name}", len(outcome.violations), f"of {len(cases)}", 0)
        played += len(cases)
        violated += len(outcome.violations)
        insurance_usd += outcome.insurance_usd
        unchecked += [f"{action} in {name}" for action in sorted(outcome.never_served(world))]
        if world.event is Event.PRICE_FALL:
            at_least(f"{kind}.{name}, executed awards", outcome.liquidations, "awards", 1)
        for case, dollars in outcome.violations.items():
            moves = ", ".join(f"{move.action} in view {move.view}" for move in case)
            sys.stderr.write(f"{name}: ${dollars:,} are missing after {moves}\n")
    at_most(f"{kind}.violations", violated, f"of {played}", 0)
    at_most(f"{kind}.paid by insurance", insurance_usd, "USD", 0)
    if kind == "pairs":  # a sample need not serve every action
        unit = ", ".join(unchecked) or "actions"
        at_most("pairs.actions that never had an effect", len(unchecked), unit, 0)


def affordable_loans() -> None:
    """Print what keepers refuse although an account can afford both actions."""
    world = WORLDS["usdc"]
    outcome = check(world, pairs(world, AFFORDABLE_ACTIONS), AFFORDABLE_SHARE)
    dropped = outcome.unserved["lend A"] + outcome.unserved["lend B"]
    loans = dropped + outcome.served["lend A"] + outcome.served["lend B"]
    at_most("affordable loans that are dropped", dropped, f"of {loans}", 0)
    others = outcome.unserved.total() - dropped
    at_most("other affordable actions without effect", others, "actions", 0)


def removed_guards() -> None:
    """Print the violations without each guard of the rules."""
    noticed = sum(
        at_least(f"without the guard: {name}", guard.violations(), "violations", 1)
        for name, guard in GUARDS.items()
    )
    at_least("removed guards that are noticed", noticed, f"of {len(GUARDS)}", len(GUARDS))


def whole_members() -> None:
    """Print at how many timings both or neither of a loan and an order get the same dollars."""
    seen = result_of_module("scripts.benches._pairs_members")
    rows = seen["traders"]
    at_least("members.timings", len({row["tick"] for row in rows}), "ticks", seen["ticks"])
    for row in rows:
        unit = f"USD of position, with {row['collateral_usd']:,.0f} USD left"
        figure(f"members.tick {row['tick']}", row["position_usd"], unit)
    served = [row["has_lent"] + (row["position_usd"] > 0) for row in rows]
    at_most("members.both are served", served.count(2), f"of {len(rows)}", 0)
    at_most("members.neither is served", served.count(0), f"of {len(rows)}", 0)


def main() -> None:
    """Run the chosen parts."""
    parser = argparse.ArgumentParser(
        "scripts/bench pairs", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add_list = partial(parser.add_argument, nargs="+", action="extend")
    add_list("--part", choices=(*DEFAULT_PARTS, "members"))
    add_list("--world", choices=WORLDS, metavar="WORLD", help=", ".join(WORLDS))
    parser.add_argument("--seed", type=int, default=0, help="of the triples and the events' timing")
    options = parser.parse_args()
    gc.freeze()  # as `keeper run` does, so that collections skip the loaded modules
    gc.set_threshold(20_000)
    parts = options.part or (("pairs", "triples") if options.world else DEFAULT_PARTS)
    worlds = options.world or list(WORLDS)
    if "pairs" in parts:
        violations("pairs", partial(pairs, seed=options.seed), PAIR_SHARE, worlds)
    if "triples" in parts:
        sample = partial(triples, count=TRIPLES_PER_WORLD, seed=options.seed)
        violations("triples", sample, TRIPLE_SHARE, worlds)
    if "loans" in parts:
        affordable_loans()
    if "members" in parts:
        whole_members()
    if "guards" in parts:
        removed_guards()


if __name__ == "__main__":
    main()
