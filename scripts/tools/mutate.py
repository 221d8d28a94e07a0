"""Check that the fast tests notice small faults in the packages that handle money.

The script tests the hand-written mutants of mutants.toml and a seeded sample of others, and prints
every survivor. It exits with status 1 if a hand-written mutant survives, if fewer than 90 % of the
sample are caught, or if a survivor is not recorded as equivalent.
"""

import argparse
import itertools
import json
import signal
import sys
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from scripts.tools import mutants
from scripts.tools.mutant_runner import (
    ALL_TESTS,
    DEFAULT_RUN,
    EXIT_IDLE,
    PACKAGES,
    Index,
    digest,
    run,
)
from scripts.tools.mutants import Mutant
from tests.support.figures import at_least, at_most, figure

GOAL_PERCENT = 90
DEFAULT_RUN_GOAL_PERCENT = 85


class Judge:
    """Decides whether the tests catch a mutant, and saves its progress for the next run."""

    def __init__(self, folder: Path, budget_s: float, index: Index) -> None:
        self.folder = folder
        self.budget_s = budget_s
        self.index = index
        self.catchers: dict[str, set[str]] = defaultdict(set)

    def _versioned(self, test: str) -> str:
        """Return a key that changes with the test's file."""
        return digest(test + Path(test.partition("::")[0]).read_text())

    def _tests(self, mutant: Mutant) -> dict[str, float]:
        tests = self.index.tests_of(mutant.statement)
        spent = itertools.accumulate(self.index.cpu_s[test] for test in tests)
        chosen = (test for test, s in zip(tests, spent, strict=True) if s <= self.budget_s)
        return {test: self.index.cpu_s[test] for test in chosen}

    def catcher(self, mutant: Mutant) -> str | None:
        """Return the test that catches a mutant, or None if it survives."""
        tests = self._tests(mutant)
        file = self.folder / f"mutant-{digest(mutant.path + mutant.code)}.json"
        saved = json.loads(file.read_text()) if file.exists() else {"passed": [], "catcher": None}
        if saved["catcher"] == "import" or saved["catcher"] in self.index.cpu_s:
            return saved["catcher"]
        tests = {t: s for t, s in tests.items() if self._versioned(t) not in saved["passed"]}
        saved["catcher"] = None
        if tests or not (mutant.statement.traced or file.exists()):
            saved["catcher"] = self._run(mutant, tests)
        if saved["catcher"] is None:
            saved["passed"] += map(self._versioned, tests)
        file.write_text(json.dumps(saved))
        return saved["catcher"]

    def _run(self, mutant: Mutant, tests: dict[str, float]) -> str | None:
        status, last = run(mutant.path, mutant.code, tests)
        if status == 0:
            return None
        if status == pytest.ExitCode.INTERRUPTED:  # a test file cannot be imported
            return "import"
        failures = (pytest.ExitCode.TESTS_FAILED, EXIT_IDLE)
        if status not in (*failures, -signal.SIGPROF, -signal.SIGSEGV):
            sys.exit(f"error: the tests of mutant {mutant.name} ended with status {status}")
        return last or "import"

    def survivors(self, tested: list[Mutant]) -> list[Mutant]:
        """Test mutants, print a line for each, and return those that no test catches."""
        surviving = []
        for mutant in tested:
            if catcher := self.catcher(mutant):
                self.catchers[mutant.path].add(catcher)
                print(f"caught {mutant.name} {mutant.path} by {catcher}", flush=True)
                continue
            surviving.append(mutant)
            if mutant.equivalence:
                print(f"equivalent {mutant.name} {mutant.path}: {mutant.equivalence}", flush=True)
            else:
                print(f"SURVIVED {len(self._tests(mutant))} tests: {mutant}", flush=True)
        return surviving

    def verify(self) -> None:
        """Exit unless the tests that caught mutants pass when their file is loaded unchanged."""
        for path, catchers in self.catchers.items():
            code = Path(path).read_text()
            tests = {test: self.index.cpu_s[test] for test in sorted(catchers - {"import"})}
            done = self.folder / f"control-{digest(code + ''.join(tests))}.json"
            status, last = (0, "") if done.exists() else run(path, code, tests)
            if status:
                sys.exit(f"error: {last or 'an import'} also fails without a mutation of {path}")
            done.touch()


def report(sample: list[Mutant], survivors: list[Mutant], *, is_default_run: bool) -> bool:
    """Print the figures of a sample, and return whether they meet the goals."""
    for package, folder in PACKAGES.items():
        counts = Counter(
            mutant in survivors for mutant in sample if mutant.path.startswith(f"{folder}/")
        )
        if counts:
            figure(f"caught_in_{package}", counts[False], f"of {counts.total()}")
    percent = 100 - 100 * len(survivors) / len(sample)
    if is_default_run:
        return at_least("mutants_caught", percent, "%", DEFAULT_RUN_GOAL_PERCENT)
    caught = at_least("mutants_caught", percent, "%", GOAL_PERCENT)
    unexplained = sum(not mutant.equivalence for mutant in survivors)
    return at_most("survivors_not_equivalent", unexplained, "mutants", 0) and caught


def main() -> int:
    """Test the mutants and return the exit status."""
    parser = argparse.ArgumentParser(prog="scripts/mutate", description=__doc__)
    parser.add_argument("packages", nargs="*", help=f"any of {', '.join(PACKAGES)}; default: all")
    parser.add_argument("--count", type=int, default=300, help="size of the sample")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", action="append", metavar="ID", help="test this mutant; repeat")
    parser.add_argument("--list", action="store_true", help="print the mutants without testing")
    parser.add_argument("--budget", type=float, default=20, help="CPU seconds of tests per mutant")
    parser.add_argument("--state", type=Path, default=Path(".cache/mutate"), help="saved progress")
    parser.add_argument("--fresh", action="store_true", help="discard the saved progress first")
    parser.add_argument(
        "--default-run",
        action="store_true",
        help="test only the sample, and only with tests that scripts/test runs without --all",
    )
    options = parser.parse_args()
    if unknown := set(options.packages) - set(PACKAGES):
        parser.error(f"unknown package {min(unknown)}")
    folders = tuple(PACKAGES[name] for name in options.packages or PACKAGES)
    listed = [mutant for mutant in mutants.listed() if mutant.path.startswith(folders)]
    if options.default_run:
        listed = []
    sample = list(itertools.islice(mutants.sample(folders, options.seed), options.count))
    if options.only:
        if unknown := set(options.only) - {mutant.name for mutant in (*listed, *sample)}:
            parser.error(f"mutant {min(unknown)} is not in this sample")
        listed = [mutant for mutant in listed if mutant.name in options.only]
        sample = [mutant for mutant in sample if mutant.name in options.only]
    if options.list:
        print(*listed, *sample, sep="\n")
        return 0
    options.state.mkdir(parents=True, exist_ok=True)
    if options.fresh:
        for file in options.state.glob("*.json"):
            file.unlink()
    index = Index(options.state, folders, DEFAULT_RUN if options.default_run else ALL_TESTS)
    judge = Judge(options.state, options.budget, index)
    missed, survivors = judge.survivors(listed), judge.survivors(sample)
    judge.verify()
    ok = at_most("listed_survivors", len(missed), f"of {len(listed)}", 0)
    if sample:
        ok &= report(sample, survivors, is_default_run=options.default_run)
    return not ok


if __name__ == "__main__":
    sys.exit(main())
