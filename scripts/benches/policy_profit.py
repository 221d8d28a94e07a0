"""The profit of the built-in policies on real market days, with three simulations each.

The table in docs/reference/benchmarks.md comes from this output.
"""

import sys

import pytest

import policies
from policies.backtest.report import format_percent, format_usd
from policies.data.datasets import DAYS
from scripts.benches._figure import figure
from tests.support.shared_data import shared_path

SEEDS = 3


def main() -> None:
    """Print a line per day and policy, and whether the closer earns twice as much."""
    data = shared_path("data")
    for day in (name for name, scenario in DAYS.items() if scenario.files):
        results = policies.run(day, "closer", "liquidation", rivals="crowd", seeds=SEEDS, data=data)
        means = []
        for scores in results.scores:
            net = sum(score.net for score in scores) // SEEDS
            won = sum(score.win_ppm for score in scores) // SEEDS
            worst = max(score.worst_bad_debt for score in scores)
            means.append(net)
            name = f"{day}_{scores[0].policy}".replace("-", "_")
            figure(name, net / 1e6, "USD")
            print(
                f"| {day} | {scores[0].policy} | {format_usd(net)} |"
                f" {format_percent(won)} | {format_usd(worst)} |"
            )
        ratio = means[0] / means[1]
        figure(f"{day}_ratio".replace("-", "_"), ratio, "times", ">= 1.8", ratio >= 1.8)


if __name__ == "__main__":
    try:
        main()
    except pytest.skip.Exception as why:
        print(f"skipped: {why}", file=sys.stderr)
