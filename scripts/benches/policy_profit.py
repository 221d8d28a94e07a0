"""The profit of the built-in policies on real market days.

The rivals are simulated, and a real chain's costs are left out. No day exhausts the funds of
`protection`, so the figures do not show the risk of a low `crash_ppm`.
"""

import sys
from pathlib import Path

import pytest

import policies
from policies.backtest.report import format_percent, format_usd
from policies.backtest.trial import Settings
from policies.data.datasets import DAYS
from scripts.benches._figure import figure
from tests.support.shared_data import shared_path

SEEDS = 3
DUTY_FUNDS_UUSD = 100_000 * 10**6
CRASHES_PPM = (1_000_000, 150_000, 20_000)
"""The falls that the protection policy's funds cover. The first is its default."""


def duties(day: str, data: Path) -> None:
    """Print the protection policy's profit and misses on a day, for each fall that it covers."""
    results = policies.run(
        day,
        *(f"protection@crash_ppm={fall}" for fall in CRASHES_PPM),
        settings=Settings(funds=DUTY_FUNDS_UUSD, chain="base"),
        data=data,
    )
    for fall, (score,) in zip(CRASHES_PPM, results.scores, strict=True):
        print(
            f"| {day} | {fall // 10_000} % | {score.duties} | {score.executed} |"
            f" {score.no_shows} | {format_usd(score.net)} |"
        )
    name, (default,) = f"{day}_protection".replace("-", "_"), results.scores[0]
    figure(name, default.net / 1e6, "USD")
    figure(f"{name}_misses", default.no_shows, "misses", "0", not default.no_shows)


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
        duties(day, data)


if __name__ == "__main__":
    try:
        main()
    except pytest.skip.Exception as why:
        print(f"skipped: {why}", file=sys.stderr)
