"""List the contracts' functions and cancellations, the refusals and the alerts that no run entered.

    scripts/bench campaign pairs faults     each checker records what it enters
    scripts/bench reach --since COMMIT      merge the records of that commit and of later ones

The records are in `.cache/reach`, or in the folder that `FLOWKEEPER_REACH` names. The states
without a record are printed on standard error.
"""

import argparse
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

from tests.support.figures import at_most, figure
from tests.support.reach.excuses import CASES, HARMLESS, TESTED_ELSEWHERE
from tests.support.reach.states import all_states
from tests.support.shared_data import ROOT

CHECKERS = (
    *("campaign", "faults", "floods", "hedge_orders", "pairs"),
    *sorted(
        path.stem for path in Path(__file__).parent.glob("[a-z]*.py") if path.stem.endswith("lives")
    ),
)
"""The benchmarks for which `scripts/bench` names a record."""


def _includes(commit: str, since: str) -> bool:
    command = ["git", "merge-base", "--is-ancestor", since, commit]
    return not subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode


def read_records(folder: Path, since: str) -> set[str]:
    """Return the items of the recent records, and name each checker that has none."""
    entered, is_recent = set[str](), defaultdict[str, bool](bool)
    for path in sorted(folder.glob("*.*")):
        checker, _, commit = path.name.partition(".")
        counts = not since or _includes(commit, since)
        is_recent[checker] |= counts
        entered.update(path.read_text().splitlines() if counts else ())
    _list("Checkers without a record", set(CHECKERS) - set(is_recent))
    _list(f"Checkers without a record since {since}", (c for c in is_recent if not is_recent[c]))
    recorded = sum(is_recent[checker] for checker in CHECKERS)
    figure("reach.checkers with a record", recorded, f"of {len(CHECKERS)}")
    return entered


def _list(title: str, items: Iterable[str]) -> None:
    if lines := [f"    {item}\n" for item in sorted(items)]:
        sys.stderr.writelines([f"{title}\n", *lines])


def main() -> None:
    """Print how many states of each kind the records have, and how many gaps remain."""
    parser = argparse.ArgumentParser(
        "scripts/bench reach", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--since", default="", metavar="COMMIT", help="ignore earlier records")
    since = parser.parse_args().since
    if since and not _includes(since, since):
        parser.error(f"{since} is no commit of this repository")
    folder = Path(os.environ.get("FLOWKEEPER_REACH") or ROOT / ".cache" / "reach")
    states = all_states()
    missing = states - read_records(folder, since)
    for kind in sorted({state.split()[0] for state in states}):
        of_kind = {state for state in states if state.startswith(f"{kind} ")}
        figure(f"reach.entered {kind}s", len(of_kind - missing), f"of {len(of_kind)}")
    for reason, excused in HARMLESS.items():
        _list(reason, missing.intersection(excused))
    serious = missing.difference(*HARMLESS.values())
    for excuse in TESTED_ELSEWHERE:
        _list(f"{excuse.reason} See {excuse.test}", serious.intersection(excuse.states))
    unexcused = serious.difference(*(excuse.states for excuse in TESTED_ELSEWHERE))
    for arguments, excused in CASES.items():
        _list(f"Not recorded: scripts/bench {arguments}", unexcused.intersection(excused))
    gaps = unexcused.difference(*CASES.values())
    _list("Gaps", gaps)
    figure("reach.unreached and harmless", len(missing - serious), "states")
    figure("reach.beyond the checkers, and entered by a test", len(serious - unexcused), "states")
    figure("reach.unrecorded, with a case that enters them", len(unexcused - gaps), "states")
    at_most("reach.unreached without an excuse", len(gaps), "states", 0)


if __name__ == "__main__":
    main()
