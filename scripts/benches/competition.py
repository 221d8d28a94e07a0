"""Measure whether a better policy earns more, at 16 minutes to finality.

    joiner      the auctions with the bid of a keeper without a seat, 100 ms away
    backtest    a backtest's profit against that of whole members
    pacing      the bonuses that the network collects with `pacing`, in backtests
    safety      bad debt and the time to liquidate when all members run `pacing`

All but `pacing` run whole keepers on virtual time, for about five CPU minutes each.
"""

import argparse
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

from scripts.benches import _competition_joiner, _competition_pacing
from scripts.benches._competition_members import Crashes

PARTS = ("joiner", "backtest", "pacing", "safety")


def main() -> None:
    """Run the selected parts, or all."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--part", action="extend", nargs="+", choices=PARTS)
    parser.add_argument("--runs", type=Path, help="keep the members' crashes here, and reuse them")
    arguments = parser.parse_args()
    with TemporaryDirectory() as temporary:
        crashes = Crashes(arguments.runs or Path(temporary))
        parts: dict[str, Callable[[], object]] = {
            "joiner": _competition_joiner.figures,
            "backtest": crashes.compare_backtests,
            "pacing": _competition_pacing.run,
            "safety": crashes.compare_pacing,
        }
        for part in arguments.part or PARTS:
            parts[part]()


if __name__ == "__main__":
    main()
