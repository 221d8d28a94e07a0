"""Run seeded lives of a trader against a whole member. See docs/development/faults.md."""

import tests.support.faults.replayable  # noqa: F401  # isort: skip

import argparse
from functools import partial

from scripts.benches._resumable_lives import outcomes_of, parser_of
from tests.support.figures import at_least, at_most, exit_by_goals, figure
from tests.support.trader_lives.checker import HEALTH_TOLERANCE, LifeOutcome
from tests.support.trader_lives.halted_exchanges import halt_exchanges
from tests.support.trader_lives.life import Life, Start
from tests.support.trader_lives.owner import Owner
from tests.support.trader_lives.world import World, run_in_world


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = parser_of("Run seeded lives of a trader.")
    add = parser.add_argument
    add("--actions", type=int, help="cash out after so many of a life's fourteen actions")
    add("--first", default="", help="the actions to begin with, such as stops,freeze")
    add("--tidy", action="store_true", help="one market, one price, and an owner who waits")
    return parser.parse_args()


def live(options: argparse.Namespace, outcome: LifeOutcome) -> None:
    """Play one life, and fill in its outcome."""
    start = Start.of(outcome.seed, is_tidy=options.tidy)

    async def story(world: World) -> None:
        life = Life(start, world, outcome, Owner(world))
        if options.verbose:
            life.owner.progress = lambda line: life.checker.note(f"    {line}")
        await life.fund()
        await life.run(options.actions, options.first.replace(",", " ").split())
        if world.has_exchanges:
            await halt_exchanges(world, life.checker)

    run_in_world(start.setting, story)


def main() -> None:
    """Print the figures."""
    options = parse()
    lives = outcomes_of("trader_lives", options, LifeOutcome, partial(live, options))
    figure("trader_lives_run", len(lives), "lives")
    figure("trader_lives_cpu", sum(life.cpu_s for life in lives) / len(lives), "s per life")
    figure("trader_lives_requests", sum(life.requests for life in lives), "requests")
    figure("trader_lives_trigger_fills", sum(life.trigger_fills for life in lives), "fills")
    figure("trader_lives_offers", sum(life.offers for life in lives), "amounts sent back")
    figure("trader_lives_fees", sum(life.fees for life in lives), "fees compared")
    error = max(life.health_error for life in lives)
    at_least("trader_lives_healths", sum(life.healths for life in lives), "comparisons", 1)
    at_most("trader_lives_health_error", 100 * error, "%", 100 * HEALTH_TOLERANCE)
    at_most("trader_lives_violations", sum(bool(one.violations) for one in lives), "lives", 0)


if __name__ == "__main__":
    main()
    exit_by_goals()
