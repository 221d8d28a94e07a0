"""A backtest and a sweep say how far their figures can be trusted, and how they came about."""

import json
import shlex
import time
import tomllib

import pytest

import policies
from policies.api import USD, LiquidationPolicy, setting
from policies.backtest.trial import Settings
from policies.data.sources import Opening
from tests.support.commands import keeper

CRASH = {"start": "2000-01-01T11:58", "end": "2000-01-01T12:20", "opening": Opening(300, step_s=30)}
SCARCE = Settings(bond=250 * USD)


class Choosy(LiquidationPolicy):
    parity = setting(-1, "Skip the accounts whose first byte has this parity.")

    def bid(self, quote, view):
        return None if quote.task.account[0] % 2 == self.parity else quote.profit


class Slow(LiquidationPolicy, budget_ms=2):
    def bid(self, quote, view):
        until = time.thread_time() + 0.005
        while time.thread_time() < until:
            pass
        return quote.profit


def test_a_sweep_names_a_tie_and_says_that_it_has_no_verdict() -> None:
    found = policies.sweep("sample", Choosy, {"parity": [0, -1, 2]}, test_worlds=0, **CRASH)
    tie, verdict = found.conclusion
    assert tie == "The first 2 rows earned exactly the same."
    assert "not judged in other worlds" in verdict


@pytest.mark.parametrize(
    ("options", "rivals"),
    [
        ("--path fixed --seed 3 --rivals crowd --unlimited-bond", "against quick"),
        ("--bond 0.1 --finality 5m --against closer@min_profit=0", "1 keeper with closer@min"),
    ],
)
def test_a_sweep_ends_with_the_command_that_repeats_its_best_row(options, rivals) -> None:
    sweep = shlex.split(
        "policy sweep --scenario sample --accounts 80 --from 2000-01-01T11:58 --test-worlds 0"
        f" --policy closer@min_profit=1 --set bid_share_ppm=400000,990000 {options} --json"
    )
    found = json.loads(keeper(*sweep))
    best = found["best"][0]
    (repeated,) = json.loads(keeper(*shlex.split(found["command"])[1:], "--json"))["policies"]
    assert repeated["total"] == best["total"] > 0
    assert rivals in found["world"]
    settings = {"min_profit": 1, "bid_share_ppm": best["bid_share_ppm"]}
    assert tomllib.loads(found["toml"]) == {"policy": {"liquidation": settings}}


def test_the_error_of_several_seeds_names_what_they_share() -> None:
    results = policies.run("sample", Choosy, seeds=2, rivals="crowd", **CRASH)
    assert "All seeds share the prices and the accounts" in str(results)


def test_a_backtest_names_the_live_limit_that_a_policy_exceeds() -> None:
    results = policies.run("sample", Slow, Choosy, **CRASH)
    (caveat,) = (text for text in results.caveats if "live limit" in text)
    assert caveat.startswith("slow took up to")
    assert "limit of 2 ms" in caveat


def test_the_report_plots_every_free_bond_and_the_bids() -> None:
    results = policies.run("sample", Choosy, settings=SCARCE, **CRASH)
    (score,) = results.scores[0]
    assert len(score.free_bonds) == 3
    assert {len(series) for series in score.free_bonds.values()} == {len(score.curves["at_ms"])}
    assert min(score.free_bonds["own"]) == SCARCE.bond - score.bond
    assert sum(bid.won for bid in score.bids) == score.executed
    page = results.page()
    assert "<figcaption>Free bonds in the run of choosy" in page
    assert page.count("<circle") >= len(score.bids) > 0
    assert "Free bonds" not in policies.run("sample", Choosy, unlimited_bond=True, **CRASH).page()
