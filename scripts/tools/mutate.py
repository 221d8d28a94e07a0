"""Check that the fast tests notice small faults in the packages that handle money.

Cosmic Ray's operators create the mutants. This script draws a seeded sample of places in the
source, applies one mutation at a time to a copy of the tree, and runs the tests of the mutated
package. It prints every survivor as a diff, and exits with status 1 if fewer than 90 % were caught.
"""

import argparse
import difflib
import os
import random
import re
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from scripts.benches._figure import at_least

sys.path.append(os.environ["TOOL"])  # last, so that the locked packages keep precedence

from cosmic_ray import plugins
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = {
    "guard": ("keeper/guard", "unit/guard", "*/test_guard_*.py"),
    "transactions": ("keeper/transactions", "unit/transactions", "*/test_execute_*.py"),
    "venues": ("keeper/venues", "unit/venues", "unit/policy_runtime/venue", "*/test_venue_*.py"),
    "clearing": (
        "keeper/snapshot/clearing",
        "unit/snapshot/clearing",
        "*/test_clear_*.py",
        "*/test_lender_*.py",
        "*/test_coin_clearing.py",
    ),
    "margin": ("keeper/margin", "unit/margin", "*/test_margin_*.py"),
}
"""Per package: its source, then patterns of its tests."""
FAST = ("unit", "properties", "vectors", "simulation")
GOAL_PERCENT = 90
MAX_MEMORY = 4 << 30


@dataclass(frozen=True)
class Mutant:
    """One source file with one mutation."""

    package: str
    path: Path
    code: str

    def diff(self) -> str:
        """Return the change as a unified diff."""
        before, after = (ROOT / self.path).read_text().splitlines(), self.code.splitlines()
        name = str(self.path)
        return "\n".join(difflib.unified_diff(before, after, name, name, n=1, lineterm=""))


def _is_behaviour(node: Any) -> bool:
    """Return whether a node is executed logic, and not part of an annotation or a decorator."""
    while (parent := node.parent) is not None:
        before = node.get_previous_sibling()
        annotates = parent.type in ("tfpdef", "annassign") and before == ":"
        if annotates or before == "->" or node.type == "decorator":
            return False
        node = parent
    return True


def sample(packages: list[str], seed: int) -> Iterator[Mutant]:
    """Yield mutants in a seeded order: every place is equally likely, with one mutation each."""
    kinds = [plugins.get_operator(name) for name in sorted(plugins.operator_names())]
    operators = [kind() for kind in kinds if not kind.arguments() and kind.__name__ != "NoOp"]
    places = []
    for package in packages:
        for path in sorted((ROOT / PACKAGES[package][0]).rglob("*.py")):
            tree = get_ast(path.read_text())
            places += [(package, path, tree, node) for node in ast_nodes(tree)]
    rng = random.Random(seed)
    rng.shuffle(places)
    for package, path, tree, node in places:
        fitting = [one for one in operators if any(one.mutation_positions(node))]
        if not fitting or not _is_behaviour(node):
            continue
        operator = rng.choice(fitting)
        hits = [one for one in ast_nodes(tree) for _ in operator.mutation_positions(one)]
        # Cosmic Ray numbers the occurrences of an operator in the order of the tree.
        occurrence = rng.choice([at for at, one in enumerate(hits) if one is node])
        code = mutate_code(path.read_text(), operator, occurrence)
        if code is not None and code != path.read_text():
            with suppress(SyntaxError):
                compile(code, path, "exec")
                yield Mutant(package, path.relative_to(ROOT), code)


def copy_tree(folder: Path) -> Path:
    """Copy the source and the tests, so that the working tree is never mutated."""
    copy = folder / "tree"
    for name in ("keeper", "p2p", "policies", "tests", "scripts", "docs"):
        shutil.copytree(ROOT / name, copy / name)
    shutil.copy(ROOT / "pyproject.toml", copy)
    (copy / ".cache").symlink_to(ROOT / ".cache")
    (folder / "shared").symlink_to(ROOT.parent / "shared")
    return copy


def suites_of(copy: Path, mutant: Mutant) -> list[tuple[Path, ...]]:
    """Return the tests of a mutant's package, then other fast tests that import its module."""
    fast = [path for name in FAST for path in sorted((copy / "tests" / name).rglob("test_*.py"))]
    own = {path for one in PACKAGES[mutant.package][1:] for path in copy.glob(f"tests/{one}")}
    inside = [path for path in fast if own & {path, *path.parents}]
    package, module = ".".join(mutant.path.parent.parts), mutant.path.stem
    imports = re.compile(rf"from {package}(\.{module} import| import .*\b{module}\b)")
    others = [path for path in fast if path not in inside and imports.search(path.read_text())]
    return [tuple(suite) for suite in (inside, others) if suite]


@cache
def timeout_of(copy: Path, tests: tuple[Path, ...]) -> float:
    """Run tests on the unchanged source, and return the time that they may take on a mutant."""
    started = time.monotonic()
    passed, output = run_tests(copy, tests, None)
    if not passed:
        sys.exit(f"{output}\nerror: these tests fail without any mutation")
    return 5 * (time.monotonic() - started) + 30


def verdict_on(copy: Path, mutant: Mutant) -> str:
    """Return "caught", "timed out" or "SURVIVED"."""
    original = (copy / mutant.path).read_text()
    for tests in suites_of(copy, mutant):
        timeout_s = timeout_of(copy, tests)
        (copy / mutant.path).write_text(mutant.code)
        passed, output = run_tests(copy, tests, timeout_s)
        (copy / mutant.path).write_text(original)
        if not passed:
            return "timed out" if output == "timed out" else "caught"
    return "SURVIVED"


def run_tests(copy: Path, tests: tuple[Path, ...], timeout_s: float | None) -> tuple[bool, str]:
    """Return whether tests pass in time, and their output."""
    with subprocess.Popen(
        [sys.executable, "-B", "-m", "pytest", "-x", "-q", "-p", "no:cacheprovider", *tests],
        cwd=copy,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            output, _ = process.communicate(timeout=timeout_s)
        except subprocess.TimeoutExpired:
            return False, "timed out"
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    return process.returncode == 0, output


def main() -> int:
    """Run the sample and return the exit status."""
    parser = argparse.ArgumentParser(prog="scripts/mutate", description=__doc__)
    parser.add_argument("packages", nargs="*", help=f"any of {', '.join(PACKAGES)}; default: all")
    parser.add_argument("--count", type=int, default=300, help="size of the sample")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", type=int, action="append", help="run just this mutant; repeat")
    parser.add_argument("--list", action="store_true", help="print the mutants without testing")
    options = parser.parse_args()
    if unknown := set(options.packages) - set(PACKAGES):
        parser.error(f"unknown package {min(unknown)}")
    drawn = zip(
        range(1, options.count + 1),
        sample(options.packages or [*PACKAGES], options.seed),
        strict=False,
    )
    mutants = {number: one for number, one in drawn if not options.only or number in options.only}
    if not mutants:
        parser.error("no mutant was selected")
    if options.list:
        for number, mutant in mutants.items():
            print(f"mutant {number}\n{mutant.diff()}")
        return 0
    resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY, MAX_MEMORY))  # for endless loops
    caught = 0
    with tempfile.TemporaryDirectory(prefix="flowkeeper-mutate-") as folder:
        copy = copy_tree(Path(folder))
        for number, mutant in mutants.items():
            verdict = verdict_on(copy, mutant)
            print(f"mutant {number} in {mutant.path}: {verdict}", flush=True)
            if verdict == "SURVIVED":
                print(mutant.diff(), flush=True)
            else:
                caught += 1
    return not at_least("mutants_caught", 100 * caught / len(mutants), "%", GOAL_PERCENT)


if __name__ == "__main__":
    sys.exit(main())
