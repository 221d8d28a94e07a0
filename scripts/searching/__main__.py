"""Let the checkers try seeds that have not run yet. Each failure becomes a test of the release."""

import argparse
import math
import os
import signal
import sys

from scripts.searching.checkers import CHECKERS
from scripts.searching.search import FAILED_SEEDS, PROGRESS, Search
from tests.support.shared_data import ROOT


def main() -> int:
    """Return the exit status, which is 0 only if runs have finished and all of them have passed."""
    parser = argparse.ArgumentParser("scripts/search", description=__doc__)
    parser.add_argument("minutes", type=float, metavar="MINUTES")
    parser.add_argument("names", nargs="*", choices=CHECKERS, metavar="CHECKER", help="%(choices)s")
    options = parser.parse_args()
    if not 0 < options.minutes < math.inf:
        parser.error("MINUTES must be a positive number")
    if not any((ROOT.parent / "shared" / "data").glob("*_ETH_USD_*")):
        parser.error("the checkers need ../shared; see docs/development/outside-data.md")

    search = Search(ROOT, {name: CHECKERS[name] for name in options.names or CHECKERS})
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: search.stop())
    search.run(60 * options.minutes, os.process_cpu_count() or 1)

    runs = sum(search.finished.values())
    print(f"{runs} runs have finished. Commit {PROGRESS}, from which the next search continues.")
    if idle := [name for name, count in search.finished.items() if not count]:
        print(f"no run has finished for: {', '.join(idle)}")
    for replay in search.failures:
        print(f"pinned in {FAILED_SEEDS}: scripts/bench {replay}")
    return int(bool(search.failures) or not runs)


if __name__ == "__main__":
    sys.exit(main())
