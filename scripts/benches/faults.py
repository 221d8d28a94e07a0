"""Run the fault harness: the gate, or sweeps and storms. See docs/development/faults.md.

`scripts/bench faults` runs the gate. To select or replay cases, run
`python -m scripts.benches.faults --help`.
"""

import tests.support.faults.replayable  # noqa: F401  # isort: skip

import argparse
import importlib
import json
import math
import shlex
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from fnmatch import fnmatch
from functools import partial
from pathlib import Path

import trio

from tests.support.anvil import pinned_anvil
from tests.support.faults import cases, gate
from tests.support.faults.catalog import Fault
from tests.support.faults.checker import FALSE_GREEN_S, RECOVERY_S, Outcome
from tests.support.faults.jobs import PROCESSES, Claim, run_gate, run_jobs
from tests.support.faults.pinned import PINNED
from tests.support.faults.runner import Case, Runner, built, import_shared_modules, out_of_time
from tests.support.faults.stories import PRODUCTS, STORIES
from tests.support.faults.story import Story
from tests.support.figures import at_most, figure

PARTS = "sweep", "storms", "pinned", "refusals"
STORMS = 1_000
GATE_STORMS = 2
"""The storms of each story in the gate."""
BATCH = 100
"""With `--only` or `--minutes`, so many cases share a run without faults; otherwise all do."""
SHARED_DATA = Path(__file__).resolve().parents[3] / "shared" / "data"


def parse() -> argparse.Namespace:
    """Return the options."""
    parser = argparse.ArgumentParser(description="Run the fault harness.")
    add = parser.add_argument
    add("--story", action="append", choices=STORIES, help="repeatable; all by default")
    add("--product", choices=PRODUCTS, help="run only its stories, and no lives")
    add("--only", choices=PARTS, help="run these instead of the gate")
    add("--processes", type=int, default=PROCESSES, help="how many stories run at once")
    add("--seed", type=int, default=0, help="chooses each of the gate's cases, and its storms")
    add("--fault", action="append", help="run only the faults that match, such as 'lag@*+60'")
    add("--first", type=int, help="run only so many cases of a story, which are a fair sample")
    add("--seeds", help=f"FIRST:END of the storms; with --only, the stories share 0:{STORMS}")
    add("--days", type=Path, default=SHARED_DATA, help="a folder with *_ETH_USD_DATE.jsonl.xz")
    add("--results", type=Path, help="append outcomes to this file, and skip the cases in it")
    add("--retry", action="store_true", help="run only the failed cases of --results again")
    add("--minutes", type=float, default=math.inf, help="the time for each story's cases")
    add("--no-shrink", action="store_true", help="do not shrink the faults of a failed storm")
    add("--replay", nargs="*", metavar="FAULT", help="run one case, and show all that happens")
    add("--prices-of", type=int, metavar="SEED", help="replay with the prices of a storm")
    add("--real", action="store_true", help="replay with `keeper run` as a process on real time")
    return parser.parse_args()


class Session:
    """Runs the selected cases, and keeps their outcomes."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.known = options, dict[str, Outcome]()
        self.days = sorted(options.days.glob("*_ETH_USD_????-??-??.jsonl*"))
        self._stop_at = math.inf
        if options.results and options.results.exists():
            rows = map(json.loads, options.results.read_text().splitlines())
            self.known = {row.pop("case"): Outcome(**row) for row in rows}

    def outcomes(
        self, name: str, runner: Runner, selected: Mapping[str, Case]
    ) -> list[Outcome | None]:
        """Return the stored outcome of each case, and run the others while there is time."""
        known, retry = self.known, self.options.retry
        failed = [key for key in selected if key in known and known[key].violations]
        left = failed if retry else [key for key in selected if key not in known]
        size = BATCH if self.options.only or self._stop_at < math.inf else len(left)
        while left and time.monotonic() < self._stop_at:
            batch, left = left[:size], left[size:]
            for at, outcome in runner.run_all([selected[key] for key in batch]):
                known[batch[at]] = outcome
                if outcome.violations:
                    self.show_failure(name, runner, batch[at], selected[batch[at]])
                if self.options.results and outcome.violations != out_of_time().violations:
                    with self.options.results.open("a") as file:
                        file.write(json.dumps({"case": batch[at]} | asdict(outcome)) + "\n")
        return [known.get(key) for key in selected]

    def show_failure(self, name: str, runner: Runner, key: str, case: Case) -> None:
        """Print a failed case. A storm is shrunk first."""
        faults, prices, outcome = case.faults, case.prices or (), self.known[key]
        if prices and not self.options.no_shrink:
            broken = outcome.violations.keys()
            faults = cases.shrink(
                faults, lambda rest: bool(broken & runner.run(rest, prices).violations.keys())
            )
        report(name, faults, outcome, f" --prices-of {key.split()[-1]}" if prices else "")

    async def measure(self, name: str, story: Story, claim: Claim) -> bool:
        """Print the figures of one story, and return whether all meet their goals."""
        options, label = self.options, "faults_" + name.replace("-", "_")
        async with built(story) as runner:
            self._stop_at = time.monotonic() + 60 * options.minutes
            is_gate = options.only in (None, "refusals")
            calm = runner.run_calm(notes_sites=is_gate, is_brief=options.only == "pinned")
            report(name, (), calm)
            chosen = self._gate_cases(name, runner, claim) if is_gate else []
            goals = [at_most(f"{label}_calm_violations", len(calm.violations), "", 0)]
            if not (options.only or options.first or options.retry) and (
                billed := runner.story.daily_calls
            ):
                calls = runner.idle_calls_a_day()[billed[0]]
                goals.append(at_most(f"{label}_idle_calls_{billed[0]}", calls, "a day", billed[1]))
            if options.only in (None, "pinned") and name in PINNED:
                goals += self._measure_pinned(name, runner, f"{label}_pinned")
            if options.only in (None, "sweep", "refusals"):
                faults = chosen if is_gate else cases.sweep(runner)
                figure(f"{label}_sweep_size", len(faults), "cases")
                patterns = options.fault or ["*"]
                faults = [f for f in faults if any(fnmatch(str(f), each) for each in patterns)]
                selected = {f"{name} {fault}": Case([fault]) for fault in faults[: options.first]}
                outcomes = self.outcomes(name, runner, selected)
                goals += figures(f"{label}_sweep", outcomes)
                goals.append(all_strike(selected, outcomes))
            if options.only in (None, "storms"):
                figure(f"{label}_real_crash_days", len(self.days), "")
                selected = {
                    f"{name} storm {seed}": Case(*cases.storm(runner, seed, self.days))
                    for seed in self._storm_seeds(name)
                }
                outcomes = self.outcomes(name, runner, selected)
                goals += figures(f"{label}_storms", outcomes)
        return all(goals)

    def _storm_seeds(self, name: str) -> Sequence[int]:
        options = self.options
        if options.retry:
            return [int(key.split()[-1]) for key in self.known if key.startswith(f"{name} storm ")]
        if options.seeds:
            return range(*map(int, options.seeds.split(":")))
        seeds = range(list(STORIES).index(name), STORMS, len(STORIES))
        first = options.seed * GATE_STORMS % len(seeds)
        return seeds if options.only else seeds[first : first + GATE_STORMS]

    def _measure_pinned(self, name: str, runner: Runner, label: str) -> list[bool]:
        """Run a story's pinned cases. One whose request no longer occurs fails."""
        selected = {
            f"{name} {case}": Case(list(map(Fault.parse, case.split()))) for case in PINNED[name]
        }
        outcomes = self.outcomes(name, runner, selected)
        return [*figures(label, outcomes), all_strike(selected, outcomes)]

    def _gate_cases(self, name: str, runner: Runner, claim: Claim) -> list[Fault]:
        """Return cases for the groups that no earlier story has."""
        groups = (gate.refusal_groups if self.options.only else gate.groups)(runner, name)
        seed = f"{self.options.seed} {name}"
        return gate.choose({group: groups[group] for group in claim(groups)}, seed)

    async def replay(self, name: str) -> bool:
        """Run one case, print its outcome, and return whether it passed."""
        options, faults = self.options, [Fault.parse(text) for text in self.options.replay]
        async with built(story_of(name), virtual=not options.real) as runner:
            if not options.real:
                runner.run_calm()
            runner.verbose, seed = True, options.prices_of
            if options.real:
                outcome = await runner.run_process(faults)
            else:
                prices = () if seed is None else cases.storm(runner, seed, self.days)[1]
                outcome = runner.run(faults, prices)
        sys.stdout.write(json.dumps(asdict(outcome)) + "\n")
        has_struck = bool(outcome.struck) or all_strike({name: Case(faults)}, [outcome])
        return has_struck and not outcome.violations


def story_of(name: str) -> Story:
    """Return a new story."""
    module, _, kind = STORIES[name].partition(":")
    story: Story = getattr(
        importlib.import_module(f"tests.support.faults.stories.{module}"), kind
    )()
    return story


def report(name: str, faults: Sequence[Fault], outcome: Outcome, options: str = "") -> Outcome:
    """Print a failed case with the command that replays it."""
    if outcome.violations:
        words = shlex.join(map(str, faults))
        lines = [f"python -m scripts.benches.faults --story {name}{options} --replay {words}"]
        lines += [f"    {broken}: {evidence}" for broken, evidence in outcome.violations.items()]
        sys.stderr.write("\n".join(lines) + "\n")
    return outcome


def all_strike(selected: Mapping[str, Case], outcomes: Sequence[Outcome | None]) -> bool:
    """Name the cases with a fault that has not happened, and return whether there is none."""
    lines = [
        f"a fault of this case does not strike: {key}\n"
        for (key, case), outcome in zip(selected.items(), outcomes, strict=True)
        if outcome and outcome.struck < len(case.faults)
    ]
    sys.stderr.writelines(lines)
    return not lines


def figures(label: str, outcomes: Sequence[Outcome | None]) -> list[bool]:
    """Print the figures of some cases. None stands for a case that was not run in time."""
    ran = [outcome for outcome in outcomes if outcome]
    goals = [figure(f"{label}_run", len(ran), "cases", f"{len(outcomes)}", all(outcomes))]
    if not ran:
        return goals
    figure(f"{label}_faults_struck", sum(each.struck for each in ran), "")
    figure(f"{label}_cpu", sum(each.cpu_s for each in ran) / len(ran), "s a case, without anvil")
    false_green_s = max(each.false_green_s for each in ran)
    return [
        *goals,
        at_most(f"{label}_violations", sum(bool(each.violations) for each in ran), "cases", 0),
        at_most(f"{label}_false_green", false_green_s, "s", FALSE_GREEN_S),
        at_most(f"{label}_recovery", max(each.recovery_s for each in ran), "s", RECOVERY_S),
    ]


def main() -> bool:
    """Return whether all goals are met."""
    session = Session(options := parse())
    chosen = options.story or PRODUCTS.get(options.product)
    names = chosen or list(PINNED if options.only == "pinned" else STORIES)
    if options.replay is not None:
        return trio.run(session.replay, names[0])
    jobs = {name: partial(trio.run, session.measure, name, story_of(name)) for name in names}
    import_shared_modules()
    pinned_anvil()
    if options.only not in (None, "refusals"):
        return not run_jobs(jobs, options.processes)[0]
    with_lives = not (chosen or options.only)
    return run_gate(options.seed, jobs, options.processes, with_lives=with_lives)


if __name__ == "__main__":
    sys.exit(int(not main()))
