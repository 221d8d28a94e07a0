"""Run the checks that a release needs beyond CI, except those that have passed with their key.

A name selects all parts that begin with it, such as `gate` or `long/integration`. Repeat the
command to continue. The results are in .cache/release, or in $RELEASE_RESULTS. A part gets a new
seed when its inputs have changed, or $SEED.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from scripts.releasing.inputs import Tree
from scripts.releasing.parts import CHECKERS, REACH, WHEEL, Part, long_parts, long_tests
from scripts.releasing.running import Release, install_tracer

ROOT = Path(__file__).resolve().parents[2]
CRASH_DAYS = "*_ETH_USD_????-??-??.jsonl*"


def _selected(release: Release, names: Sequence[str]) -> list[Part]:
    parts = [*CHECKERS, WHEEL, REACH]
    if not names or any(name.startswith("long") for name in names):
        parts[:0] = long_parts(long_tests(release.folder / f"tests-{release.tree.id}.txt"))
    for name in names:
        if not any(part.name.startswith(name) for part in parts):
            sys.exit(f"error: no part begins with {name}; `scripts/release --list` names them")
    return [part for part in parts if part.name.startswith(tuple(names) or "")]


def _cause(release: Release, part: Part) -> str:
    return (
        "it always runs" if part in (WHEEL, REACH) else release.results_of(part).cause(release.tree)
    )


def _list(release: Release, parts: Sequence[Part]) -> None:
    for part in parts:
        attempt, cause = release.results_of(part).attempt, _cause(release, part)
        last = f" (seed {attempt.seed}, {attempt.seconds} s)" if attempt else ""
        print(f"{'run   ' if cause else 'passed'} {part.name}{last}{cause and ': '}{cause}")


def _reach(release: Release) -> bool:
    """Run `reach` on the records of the checkers' results that still hold."""
    with tempfile.TemporaryDirectory() as merged:
        for results in map(release.results_of, CHECKERS):
            records = () if results.change(release.tree) else results.folder.glob("reach/*")
            for record in records:
                shutil.copy(record, f"{merged}/{record.name}-{results.folder.name}")
        return release.run(REACH, FLOWKEEPER_REACH=merged)


def main() -> int:
    """Return the exit status."""
    parser = argparse.ArgumentParser("scripts/release", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="PART", help="all by default")
    parser.add_argument("--list", action="store_true", help="only show what would run, and why")
    options = parser.parse_args()
    folder = Path(os.environ.get("RELEASE_RESULTS") or ROOT / ".cache" / "release").resolve()
    folder.mkdir(parents=True, exist_ok=True)
    seed = os.environ.get("SEED")
    release = Release(Tree(ROOT), folder, int(seed) if seed else None)
    parts = _selected(release, options.names)
    if options.list:
        _list(release, parts)
        return 0

    if subprocess.check_output(["git", "status", "--porcelain"], cwd=ROOT):
        sys.exit("error: commit your changes, so that the release is what the parts have checked")
    if not any((ROOT.parent / "shared" / "data").glob(CRASH_DAYS)):
        sys.exit("error: a release needs ../shared; see docs/development/outside-data.md")
    install_tracer()
    due = [part for part in parts if _cause(release, part)]
    print(f"{len(due)} of {len(parts)} parts run; the results are in {folder}", flush=True)
    failed = release.run_all([part for part in due if part != REACH])
    if REACH in due and not _reach(release):
        failed.append(REACH)
    print(f"not passed: {', '.join(part.name for part in failed)}" if failed else "all have passed")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
