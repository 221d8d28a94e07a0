"""`keeper policy compare` runs policies in the same worlds, which differ from each other."""

import json
import re
import shlex
import tomllib
from pathlib import Path

import pytest

import policies
from keeper.devnet.scenarios.arena.market import STRATEGIES
from policies.api import Kind, LiquidationPolicy
from policies.backtest.crash_worlds import ARENA_RIVALS, CrashWorlds
from policies.backtest.trial import load
from policies.backtest.world import WorldOptions
from policies.data.datasets import save_day
from policies.sandbox.discovery import spec_of
from policies.sandbox.process import PolicyFault
from tests.support.commands import keeper

FRAGILE = """
from policies.api import LiquidationPolicy

class Fragile(LiquidationPolicy):
    def bid(self, quote, view):
        return quote.profit // (len(view.rival_bonds) - 4)
"""


class Absent(LiquidationPolicy):
    def bid(self, quote, view):
        return None


def test_a_policy_that_bids_is_better_than_one_that_never_does() -> None:
    done = []
    result = policies.compare(
        Absent, "pacing", worlds=12, accounts=60, prices="sample", against="closer",
        progress=lambda *runs: done.append(runs),
    )  # fmt: skip
    assert result.winner == "pacing"
    assert result.table["profit"][:12] == [0] * 12
    assert len(set(result.table["profit"][12:])) == 12
    assert re.search(r"hold only for this crash \(ETH.*\) and these rivals", str(result))
    assert (done[0], done[-1]) == ((0, 24), (24, 24))


def test_a_fault_is_shown_and_the_printed_command_repeats_a_world(tmp_path: Path) -> None:
    (tmp_path / "fragile.py").write_text(FRAGILE)
    options = (
        "--worlds",
        "4",
        "--accounts",
        "80",
        "--prices",
        "sample",
        "--keep",
        str(tmp_path),
        "--json",
        "--rivals",
        "mixed",
    )
    page = ("--html", str(tmp_path / "verdict.html"))
    failing = json.loads(
        keeper("policy", "compare", f"{tmp_path}/fragile.py:Fragile", "closer", *options)
    )
    arena = [world["seed"] for world in failing["worlds"] if "arena" in world["about"]]
    assert arena
    assert set(arena) <= {fault["seed"] for fault in failing["policies"][0]["faults"]}
    assert failing["winner"] is None
    result = json.loads(keeper("policy", "compare", "pacing", "closer", *options, *page))
    assert result["policies"][1] == failing["policies"][1], "the worlds are the same"
    assert "<circle" in (tmp_path / "verdict.html").read_text()
    command = shlex.split(result["remarks"][-1].partition(": keeper ")[2])
    repeated = json.loads(keeper(*command, "--json"))
    at = repeated["settings"]["seed"] - 1
    assert [row["total"] for row in repeated["policies"]] == [
        row["by_world"][at] for row in result["policies"]
    ]
    assert any(row["total"] for row in repeated["policies"])


def test_each_world_has_its_own_prices_accounts_and_rivals(tmp_path: Path) -> None:
    options, drawn = WorldOptions(rivals="mixed", accounts=20), []
    worlds = CrashWorlds(options, Kind.LIQUIDATION, range(12), (), tmp_path)
    for run in worlds.runs_of(spec_of("pacing"), {"kind": Kind.LIQUIDATION}):
        start, ticks = load(run.record)
        names = tuple(rival.name for rival in run.settings.against)
        drawn.append((start.accounts, min(tick.prices for tick in ticks), names))
    accounts, lows, rivals = map(set, zip(*drawn, strict=True))
    assert len(accounts) == len(lows) == 12
    assert rivals > {("closer", "closer"), tuple(rival.name for rival in ARENA_RIVALS)}


def test_the_arenas_rivals_are_its_keepers() -> None:
    for rival, strategy in zip(ARENA_RIVALS, STRATEGIES, strict=True):
        settings = tomllib.loads(strategy.sections)["policy"]["liquidation"]
        assert (rival.target, rival.config) == (spec_of(strategy.policy).target, settings)
        assert spec_of(rival.name).config == settings


@pytest.mark.parametrize("policy", ["deleverage", "protection"])
def test_other_kinds_are_compared_on_a_price_file(policy: str, tmp_path: Path) -> None:
    save_day("sample", tmp_path / "eth.csv")
    result = policies.compare(policy, "observer", worlds=1, prices=tmp_path / "eth.csv", at_once=1)
    assert "ETH-USD falls by 12 %" in result.worlds[0].about
    assert result.differences[0].mean > 0


@pytest.mark.parametrize(
    ("names", "options", "message"),
    [
        (["closer"], {}, "2 to 8 policies"),
        (["closer", "closer"], {}, "named twice"),
        (["closer", "filling"], {}, "cannot be compared"),
        (["hedging", "observer"], {}, "cannot rank hedging"),
        (["closer", "pacing"], {"worlds": 0}, "1 to 5,000"),
        (["closer", "pacing"], {"prices": "none.csv"}, "no file none.csv"),
        (["closer", "pacing"], {"prices": "."}, "is no price file"),
    ],
)
def test_bad_input_is_refused(names, options, message) -> None:
    with pytest.raises(ValueError, match=message):
        policies.compare(*names, **options)


def test_a_misspelt_setting_ends_the_comparison() -> None:
    with pytest.raises(PolicyFault, match=r"closer@shar=1: .*shar"):
        policies.compare("closer@shar=1", "pacing", worlds=3, accounts=20)
