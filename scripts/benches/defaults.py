"""Compare each documented set-up with its best options in a real crash, and run seeded borrowers.

The table goes to stderr. Each row has the level at which the defaults did worst against the best.
`--set-up` and `--seeds` each select one of the two parts.
"""

import tests.support.faults.replayable  # noqa: F401  # isort: skip

import argparse
import os
import sys
from collections.abc import Sequence
from fnmatch import fnmatch
from functools import partial
from typing import NamedTuple

import trio

from scripts.benches._resumable_lives import due_lives, parser_of, record
from tests.support.faults.defaults import borrowers
from tests.support.faults.defaults.set_ups import SET_UPS
from tests.support.faults.defaults.user import LEVELS, Options, Result, SetUp, Step
from tests.support.faults.runner import Runner, built
from tests.support.figures import at_most, exit_by_goals, figure
from tests.support.generated.reference_pages import below
from tests.support.in_process import todays_program

MAX_GAP = 0.0025
"""The share of the loan that the defaults may lose beyond the best options."""
SEEDS = "0:100"
GOALS = {
    "liquidated_under_a_ready_keeper": borrowers.UNUSED_FUNDS,
    "liquidated_beside_withheld_funds": borrowers.WITHHELD_FUNDS,
    "short_set_ups": borrowers.SHORT_SET_UP,
    "unproven_payments": borrowers.UNPROVEN_PAYMENT,
    "hung_commands": borrowers.HUNG,
}
ROW = "{:<22} {:>8} {:>6} {:>10} {:>10} {:>10} {:>8}  {}\n"


class Comparison(NamedTuple):
    """The results of a set-up at one level. `best` is the least loss with any options."""

    set_up: SetUp
    level: int
    without: float
    default: Result
    best: float

    @property
    def gap(self) -> float:
        """The share of the loan that the defaults lose more than the best options or no keeper."""
        loss = self.default.loss - min(self.best, self.without)
        return 0 if self.default.error else loss / self.set_up.user.size

    @property
    def is_useful(self) -> bool:
        """Whether some options are clearly better than no keeper."""
        return self.without - self.best > MAX_GAP * self.set_up.user.size


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = parser_of("Check what the defaults cost their users.", has_workers=False)
    parser.set_defaults(seeds="")
    add = parser.add_argument
    add("--set-up", action="append", help="a name or a pattern; repeatable")
    add("--level", action="append", type=int, help="the close at which the position is liquidated")
    return parser.parse_args()


def compare(runner: Runner, set_up: SetUp, level: int) -> Comparison:
    """Play a set-up with its defaults, with each expert's options, and without a keeper."""

    def play(steps: Sequence[Step], options: Options) -> Result:
        async def work() -> Result:
            user = set_up.user(runner.story, runner.world, level)
            return await user.play(steps, options)

        outcome, result = runner.run_beside_node(work)
        assert result is not None, "\n".join([set_up.name, *outcome.violations.values()])
        return result

    without, default = play((), {}).loss, play(set_up.steps, {})
    results = default, *(play(set_up.steps, options) for options in set_up.user.experts)
    best = min((result.loss for result in results if not result.error), default=without)
    return Comparison(set_up, level, without, default, best)


def print_row(worst: Comparison, is_useful: bool) -> None:
    """Print a set-up's losses in dollars, and its outcome."""
    losses = [f"{loss:z,.0f}" for loss in (worst.without, worst.default.loss, worst.best)]
    outcome = "LOSES" if worst.gap > MAX_GAP else "ok" if is_useful else "NO EFFECT"
    if worst.default.error:
        losses[1], outcome = "", f"refused: {worst.default.error}"
    set_up, gap = worst.set_up, f"{worst.gap:.2%}"
    size = f"{set_up.user.size:,}"
    sys.stderr.write(ROW.format(set_up.name, size, worst.level, *losses, gap, outcome))


async def check_set_ups(options: argparse.Namespace) -> None:
    """Print the table and the figures of the documented set-ups."""
    patterns = options.set_up or ["*"]
    chosen = [one for one in SET_UPS if any(fnmatch(one.name, each) for each in patterns)]
    assert chosen, f"the set-ups are {[one.name for one in SET_UPS]}"
    headings = "set-up", "loan", "level", "no keeper", "defaults", "best", "gap", "outcome"
    sys.stderr.write(ROW.format(*headings))
    losing = useless = refused = 0
    largest = 0.0
    for story in dict.fromkeys(one.user.story for one in chosen):
        async with built(story()) as runner:
            runner.verbose = options.verbose
            for set_up in (one for one in chosen if one.user.story is story):
                rows = [compare(runner, set_up, at) for at in options.level or LEVELS]
                is_useful = any(row.is_useful for row in rows)
                worst = max(rows, key=lambda row: (row.gap > MAX_GAP, row.default.error, row.gap))
                print_row(worst, is_useful)
                losing += worst.gap > MAX_GAP
                useless += not is_useful
                refused += bool(worst.default.error)
                largest = max(largest, *(row.gap for row in rows))
    figure("defaults_set_ups", len(chosen), "set-ups")
    figure("defaults_largest_gap", 100 * largest, "% of the loan")
    at_most("defaults_losing", losing, "set-ups", 0)
    at_most("defaults_refused", refused, "set-ups", 0)
    at_most("defaults_without_effect", useless, "set-ups", 0)


async def check_borrowers(options: argparse.Namespace) -> None:
    """Print the figures of the seeded borrowers."""
    done, due = due_lives(options, borrowers.Verdict)
    async with built(market := borrowers.DollarMarket()) as runner:
        runner.verbose = options.verbose

        async def live(seed: int) -> borrowers.Verdict:
            return await borrowers.SeededBorrower(market, runner.world, seed).live()

        for seed in due:
            outcome, verdict = runner.run_beside_node(partial(live, seed))
            done[seed] = verdict or borrowers.Verdict(seed, list(outcome.violations.values()))
            done[seed].cpu_s = outcome.cpu_s
            record("defaults", options, done[seed])
    verdicts = done.values()
    figure("defaults_borrowers", len(verdicts), "set-ups")
    figure("defaults_liquidated", sum(one.is_liquidated for one in verdicts), "loans")
    short = sum(one.is_short_and_ready for one in verdicts)
    figure("defaults_short_of_own_funds_and_ready", short, "keepers")
    for name, text in GOALS.items():
        at_most(f"defaults_{name}", sum(text in one.violations for one in verdicts), "set-ups", 0)
    at_most("defaults_failed", sum(bool(one.violations) for one in verdicts), "set-ups", 0)


async def main(options: argparse.Namespace) -> None:
    """Run the selected parts."""
    os.environ["COLUMNS"] = "300"
    list(below(todays_program(), "keeper"))  # imports the commands once for all runs
    if options.set_up or not options.seeds:
        await check_set_ups(options)
    if options.seeds or not options.set_up:
        options.seeds = options.seeds or SEEDS
        await check_borrowers(options)


if __name__ == "__main__":
    trio.run(main, parse())
    exit_by_goals()
