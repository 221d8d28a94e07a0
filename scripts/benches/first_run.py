"""Measure the time from a fresh clone to the report of `scripts/devnet`.

The committed tree is cloned into a temporary directory and run with an empty home, so no package,
wheel or anvil binary is cached. The settings of pip and npm are kept. The output of the run is
copied to stderr, with the time of each line. The run has no npm or node on its PATH. A second run
with them is its baseline.

`--part clone` measures only that, and `--part commands` how quickly commands start. `--part tests`
compares the CPU time of a first `scripts/test` and its set-up with that of 0.8.0, which needs Rust.
"""

import argparse
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

from scripts.benches import _command_times
from tests.support.figures import at_most, figure
from tests.support.fresh_home import fresh_environment
from tests.support.shared_data import ROOT

NODE, RUST_AND_GO = {"node", "nodejs", "npm", "npx"}, {"cargo", "rustc", "rustup", "go"}
MAX_SILENCE_S = 15
"""Longest time without a line of progress."""
MAX_RATIO = 1.15
"""The time without npm and node, relative to the time with them."""
FIRST_STEP = "starting chains"
BASELINE = "f35b49f25"
"""Release 0.8.0."""
MAX_TESTS_RATIO = 0.3


def path_without(programs: set[str], path: str, folder: Path) -> str:
    """Return a PATH of one new folder, with links to all programs except some."""
    folder.mkdir()
    for part in filter(os.path.isdir, path.split(os.pathsep)):
        for name in set(os.listdir(part)) - {*programs, *os.listdir(folder)}:
            (folder / name).symlink_to(Path(part, name).absolute())
    return str(folder)


def run(folder: Path, *, with_node: bool) -> list[tuple[float, str]]:
    """Clone, run the devnet, and return each line of its output with its time."""
    (folder / "home").mkdir(parents=True)
    environment = fresh_environment(folder / "home")
    if not with_node:
        environment["PATH"] = path_without(NODE, environment["PATH"], folder / "bin")
    began = time.monotonic()
    subprocess.run(["git", "clone", "--quiet", ROOT, folder / "clone"], check=True)
    lines = [(0.0, "")]
    with subprocess.Popen(
        ["scripts/devnet"],
        cwd=folder / "clone",
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as devnet:
        assert devnet.stdout is not None
        for line in devnet.stdout:
            lines.append((time.monotonic() - began, line))
            print(f"[{lines[-1][0]:5.1f}] {line}", end="", file=sys.stderr, flush=True)
    if devnet.returncode:
        sys.exit(f"scripts/devnet ended with status {devnet.returncode}")
    return lines


def measure(folder: Path) -> None:
    """Print the figures."""
    lines = run(folder / "bare", with_node=False)
    times = [at for at, _ in lines]
    installed = next(at for at, line in lines if FIRST_STEP in line)
    figure("first_run.install", installed, "s")
    figure("first_run.devnet", times[-1] - installed, "s")
    figure("first_run.clone_to_report", times[-1], "s")
    silence = max(later - earlier for earlier, later in pairwise(times))
    at_most("first_run.longest_silence", silence, "s", MAX_SILENCE_S)
    if shutil.which("npm"):
        baseline = run(folder / "npm", with_node=True)[-1][0]
        figure("first_run.with_npm", baseline, "s")
        at_most("first_run.without_npm_ratio", times[-1] / baseline, "x", MAX_RATIO)


def first_tests_cpu_s(folder: Path, commit: str, hidden: set[str]) -> float:
    """Return the CPU time of `scripts/test` in a fresh clone and home that lack some programs."""
    (folder / "home").mkdir(parents=True)
    (folder / "shared").symlink_to(ROOT.parent / "shared")
    environment = fresh_environment(folder / "home")
    environment["PATH"] = path_without(hidden, environment["PATH"], folder / "bin")
    environment.setdefault("RUSTUP_HOME", str(Path.home() / ".rustup"))
    subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, folder / "clone"], check=True)
    subprocess.run(["git", "checkout", "--quiet", commit], cwd=folder / "clone", check=True)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(
        ["scripts/test"], cwd=folder / "clone", env=environment, stdout=sys.stderr, check=True
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure_tests(folder: Path) -> None:
    """Print the figures of the first tests."""
    today_s = first_tests_cpu_s(folder / "today", "HEAD", RUST_AND_GO)
    figure("first_run.tests", today_s, "s of CPU time")
    baseline_s = first_tests_cpu_s(folder / "baseline", BASELINE, set())
    figure("first_run.tests_of_0.8.0", baseline_s, "s of CPU time")
    at_most("first_run.tests_ratio", today_s / baseline_s, "x", MAX_TESTS_RATIO)


if __name__ == "__main__":
    parts = {"clone": measure, "commands": _command_times.measure, "tests": measure_tests}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", action="extend", nargs="+", choices=parts)
    for part in parser.parse_args().part or parts:
        with tempfile.TemporaryDirectory() as scratch:
            parts[part](Path(scratch))
