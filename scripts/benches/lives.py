"""Run seeded lives of a borrower under the whole node. See docs/development/faults.md."""

import tests.support.faults.replayable  # noqa: F401  # isort: skip

import argparse
import importlib
import pkgutil
from collections import Counter
from functools import partial

import trio

import keeper.guard
from scripts.benches._resumable_lives import due_lives, parser_of, record
from tests.support.faults.circle import NOTICE_S
from tests.support.faults.lives.checker import LifeOutcome
from tests.support.faults.lives.life import MOVED_NOTICE_S, NEW_NOTICE_S, Life
from tests.support.faults.lives.market import BorrowersMarket
from tests.support.faults.lives.published_stop import PublishedStop
from tests.support.faults.runner import built
from tests.support.figures import at_least, at_most, exit_by_goals, figure
from tests.support.in_process import todays_program


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = parser_of("Run seeded lives of a borrower.", has_workers=False)
    parser.set_defaults(seeds="0:200")
    add = parser.add_argument
    add("--published", action="store_true", help="each seed publishes a stop loss at another time")
    add("--working-bridge", action="store_true", help="leave out the faults of the bridge")
    return parser.parse_args()


async def run(seeds: list[int], options: argparse.Namespace) -> list[LifeOutcome]:
    """Run each life in a copy of one world."""
    todays_program().get_command(None, "guard").list_commands(None)  # imports it once for all lives
    for module in pkgutil.walk_packages(keeper.guard.__path__, "keeper.guard."):
        if ".adapters.exchange" not in module.name:  # ccxt would make each fork slower
            importlib.import_module(module.name)
    outcomes = []
    async with built(market := BorrowersMarket()) as runner:
        runner.verbose = options.verbose

        async def live(seed: int) -> LifeOutcome:
            kind = PublishedStop if options.published else Life
            life = kind(seed, market, runner.world)
            life.has_bridge_faults = not options.working_bridge
            return await life.run()

        for seed in seeds:
            outcome, life = runner.run_beside_node(partial(live, seed))
            life = life or LifeOutcome(seed, outcome.violations)
            life.cpu_s = outcome.cpu_s
            outcomes.append(life)
            flags = " --published" if options.published else ""
            flags += " --working-bridge" if options.working_bridge else ""
            record(f"lives{flags}", options, life)
    return outcomes


def main() -> None:
    """Print the figures."""
    options = parse()
    done, due = due_lives(options, LifeOutcome)
    if due:
        done |= {life.seed: life for life in trio.run(run, due, options)}
    lives = list(done.values())
    if options.published:
        fired = sum(not life.violations for life in lives)
        at_least("lives_published_stops_fired", fired, "stop losses", len(lives))
        return
    moved = [seconds for life in lives for seconds in life.moved_notice_s]
    new = [seconds for life in lives for seconds in life.new_notice_s]
    followed = sum(life.advice_followed for life in lives)
    figure("lives_run", len(lives), "lives")
    figure("lives_cpu", sum(life.cpu_s for life in lives) / len(lives), "s per life")
    figure("lives_rescues", sum(life.rescues for life in lives), "rescues")
    figure("lives_outages", sum(life.outages for life in lives), "outages")
    figure("lives_confirmations", sum(life.confirmations for life in lives), "stop losses")
    figure("lives_interrupted_rescues", sum(life.interrupted_rescues for life in lives), "rescues")
    figure("lives_emergencies", sum(life.emergencies for life in lives), "loans")
    figure("lives_moved_loans", len(moved), "loans")
    figure("lives_new_loans", len(new), "loans")
    for kind, count in sorted(Counter(k for life in lives for k in life.bridge_faults).items()):
        figure(f"lives_bridge_{kind}", count, "faults")
    bridge = [seconds for life in lives for seconds in life.bridge_notice_s]
    at_most("lives_violations", sum(bool(life.violations) for life in lives), "lives", 0)
    at_least("lives_advice_ended", sum(life.advice_ended for life in lives), "alerts", followed)
    at_most("lives_moved_loan_notice", max(moved, default=0), "s", MOVED_NOTICE_S)
    at_most("lives_new_loan_notice", max(new, default=0), "s", NEW_NOTICE_S)
    at_most("lives_bridge_notice", max(bridge, default=0), "s", NOTICE_S)


if __name__ == "__main__":
    main()
    exit_by_goals()
