"""Measure what the best searched way of ordering gains in a day, at real days' volatility.

A gain within two standard errors counts as none.
"""

import argparse
import json
import lzma
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from tests.support.campaign.order_strategies import Floats, Search, Situation
from tests.support.figures import at_most, figure
from tests.support.shared_data import ROOT

CRASH_DAYS = "*_ETH_USD_????-??-??.jsonl.xz"
MONTHS = "coinbase_ETH_USD_2024-03_to_2024-08.jsonl.xz"
RANGE_PER_SIGMA = 1.665
"""The root mean square of a random walk's range, in standard deviations."""


def volatility_of(files: Sequence[Path]) -> Floats:
    """Return the volatility of a second in each minute of some files of candles."""
    parts = []
    for file in files:
        with lzma.open(file, "rt") as lines:
            rows = [json.loads(line)[2:5] for line in lines if line.strip()]
        high, low, close = np.log(np.array(rows)).T
        parts.append(np.maximum(abs(np.diff(close)), (high - low)[1:] / RANGE_PER_SIGMA) / 60**0.5)
    return np.concatenate(parts)


def main() -> None:
    """Search on five crash days, and on every sixth of 184 days."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, default=ROOT.parent / "shared" / "data")
    parser.add_argument("--seed", type=int, default=7)
    options = parser.parse_args()
    if not (options.data / MONTHS).exists():
        parser.error(f"{options.data} has no {MONTHS}")
    months = volatility_of([options.data / MONTHS])
    for days, volatility in (
        ("ordinary days", months[np.arange(len(months)) // 1_440 % 6 == 0]),
        ("crash days", volatility_of(sorted(options.data.glob(CRASH_DAYS)))),
    ):
        search = Search(volatility, options.seed)
        for situation in Situation:
            name, gain = f"the best gain on {days} if {situation}", search.best_gain(situation)
            if situation is Situation.UNSENT_ON_VERSION_6:
                figure(name, round(gain.usd), "USD a day")
            else:
                at_most(name, round(gain.usd), "USD a day", round(2 * gain.error_usd))


if __name__ == "__main__":
    main()
