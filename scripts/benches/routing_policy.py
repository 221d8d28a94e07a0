"""Compare the built-in routing policy with a simple even split, on the sample and on crash days.

The goal on every day is at least 99 % of the baseline's profit, and in total at least all of it.
"""

from pathlib import Path

import policies
from scripts.benches._figure import at_least, figure
from tests.support import even_split
from tests.support.shared_data import ROOT

BASELINE = f"{even_split.__file__}:EvenSplit"


def main() -> None:
    """Print both profits and the missed liquidations per day."""
    data = ROOT.parent / "shared" / "data"
    days: list[str | Path] = ["sample", *sorted(data.glob("*_USD_????-??-??.json*.xz"))]
    totals = [0, 0]
    for day in days:
        name = Path(day).name.partition(".")[0].replace("-", "_").lower()
        (routing,), (simple,) = policies.run(day, "routing", BASELINE).scores
        for label, score in (("routing", routing), ("baseline", simple)):
            figure(f"{name}_{label}_net", score.net / 1e6, "USD")
            figure(f"{name}_{label}_missed", score.lost, "liquidations")
        at_least(f"{name}_ratio", routing.net / simple.net, "times", 0.99)
        totals = [totals[0] + routing.net, totals[1] + simple.net]
    at_least("total_ratio", totals[0] / totals[1], "times", 1)


if __name__ == "__main__":
    main()
