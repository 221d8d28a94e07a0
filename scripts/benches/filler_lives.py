"""Run seeded lives of a keeper that fills orders and routes its funds.

See docs/development/faults.md.
"""

import tests.support.faults.replayable  # noqa: F401  # isort: skip

import tempfile
from functools import partial
from pathlib import Path

from scripts.benches._resumable_lives import outcomes_of, parser_of
from tests.support.figures import at_most, exit_by_goals, figure
from tests.support.filler_lives.checker import GOAL_S, LifeOutcome
from tests.support.filler_lives.life import Life, set_up_of
from tests.support.filler_lives.plan import Plan
from tests.support.filler_lives.world import run_in_world


def live(cut_s: int | None, outcome: LifeOutcome) -> None:
    """Play one life."""
    plan = Plan.of(outcome.seed)
    with tempfile.TemporaryDirectory() as folder:
        choices = set_up_of(plan, Path(folder))
        run_in_world(choices, lambda world: Life(plan, world, outcome).run(cut_s))


def main() -> None:
    """Print the figures."""
    parser = parser_of("Run seeded lives of a filler.")
    parser.add_argument("--minutes", type=int, help="end each life after so many minutes")
    options = parser.parse_args()
    cut_s = options.minutes and 60 * options.minutes
    lives = outcomes_of("filler_lives", options, LifeOutcome, partial(live, cut_s))
    resumed = [life.resumed_s for life in lives if life.resumed_s is not None]
    figure("filler_lives_run", len(lives), "lives")
    figure("filler_lives_cpu", sum(life.cpu_s for life in lives) / len(lives), "s per life")
    figure("filler_lives_fills", sum(life.fills for life in lives), "orders")
    figure("filler_lives_outages", len(resumed), "outages after which a transfer was needed")
    figure("filler_lives_causes", sum(len(life.explained) for life in lives), "causes shown")
    figure("filler_lives_healthy", sum(life.healthy for life in lives), "transfers")
    at_most("filler_lives_resumed", max(resumed, default=0), "s", GOAL_S)
    at_most("filler_lives_explained", max(life.explained_s for life in lives), "s", GOAL_S)
    at_most("filler_lives_healthy_late", sum(one.healthy_late for one in lives), "transfers", 0)
    at_most("filler_lives_violations", sum(bool(one.violations) for one in lives), "lives", 0)


if __name__ == "__main__":
    main()
    exit_by_goals()
