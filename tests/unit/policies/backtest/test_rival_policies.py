"""Policies meet in the same auctions, and a failing setting is a row of a sweep."""

import csv
import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

import policies
from keeper.cli.policy.app import app
from policies.api import LiquidationPolicy
from policies.closer import Closer
from policies.data.sources import Opening
from policies.sandbox.process import PolicyFault

SHORT = {"opening": Opening(accounts=60, step_s=300), "unlimited_bond": True}
SEARCH = {**SHORT, "test_worlds": 0}
MINE = """
import os
from policies.closer import Closer

class Mine(Closer):
    def __init__(self, config):
        super().__init__(config)
        self.least = config.min_profit

    def decide(self, view, state):
        print("a rival's output is discarded")
        if view.tasks and self.least == 7:
            raise ArithmeticError("seven")
        if view.tasks and self.least == 8:
            os._exit(3)
        return super().decide(view, state)
"""


@pytest.fixture
def mine(tmp_path: Path) -> str:
    (tmp_path / "mine.py").write_text(MINE)
    return f"{tmp_path / 'mine.py'}:Mine"


@pytest.mark.slow
def test_a_policy_earns_far_less_against_the_built_in_one_and_is_told_so() -> None:
    alone = policies.run("sample", Closer, rivals="one", **SHORT)
    contested = policies.run("sample", Closer, against="closer", **SHORT)
    ((easy,),), ((hard,),) = alone.scores, contested.scores
    assert 0 < 5 * hard.net < easy.net
    assert "rival closer" in contested.closes["by"]
    assert 0 < hard.rewards == hard.total - hard.net
    assert "weaker than a real network's" in str(alone)
    assert (alone.as_json()["caveats"], contested.caveats) == ([alone.caveats[0]], ())


@pytest.mark.slow
@pytest.mark.parametrize("in_process", [False, True])
def test_a_rival_in_its_own_sandbox_bids_like_the_same_built_in_one(mine, in_process) -> None:
    file, built_in = (
        policies.run("sample", "closer", against=rival, in_process=here, **SHORT).scores[0][0]
        for rival, here in (
            (f"{mine}@bid_share_ppm=990000", in_process),
            ("closer@bid_share_ppm=990000", True),
        )
    )
    assert file.table() == built_in.table()
    assert file.lost > file.executed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rival", "error", "message"),
    [
        ("{mine}@min_profit=7", PolicyFault, "the rival mine.* failed: .*seven"),
        ("{mine}@min_profit=8", PolicyFault, "the rival mine.* failed: its process ended"),
        ("{mine}@nonsense=1", (ValueError, LookupError), "nonsense"),
        ("closer@bid_share_ppm=-1", ValueError, "the rival closer.* failed: .*bid_share_ppm"),
        ("filling", ValueError, "not for filling policies"),
    ],
)
def test_a_failing_rival_is_named(mine, rival, error, message) -> None:
    with pytest.raises(error, match=message):
        policies.run("sample", Closer, against=rival.format(mine=mine), **SHORT)


@pytest.mark.slow
def test_a_sweep_against_a_policy_is_not_flat_and_ranks_with_rewards() -> None:
    shares = {"bid_share_ppm": [800_000, 950_000, 990_000]}
    easy = policies.sweep("sample", Closer, shares, rivals="one", **SEARCH)
    assert (len({row["net"] for row in easy.rows}), easy.goal) == (1, "net")
    hard = policies.sweep("sample", Closer, shares, against=["closer"], **SEARCH)
    totals = [row["total"] for row in hard.best()]
    assert totals == sorted(set(totals), reverse=True)
    assert hard.best()[-1]["bid_share_ppm"] == 800_000


@pytest.mark.slow
def test_failing_settings_are_rows_of_a_sweep(mine, tmp_path: Path) -> None:
    record, out, page = (str(tmp_path / name) for name in ("day.fkrec", "rows.csv", "page.html"))
    runner, prices = CliRunner(), str(tmp_path / "prices.csv")
    runner.invoke(app, ["days", "--save", "sample", "--out", prices])
    runner.invoke(app, ["convert", prices, record, "--accounts", "30", "--step-s", "300"])
    command = ["sweep", record, "--policy", mine, "--test-worlds", "0", "--set"]
    done = runner.invoke(
        app, [*command, "min_profit=7,8,x,0", "--out", out, "--html", page, "--json"]
    )
    result = json.loads(done.stdout)
    assert [row["min_profit"] for row in result["best"]] == [0]
    assert [row["min_profit"] for row in result["failed"]] == [7, 8, "x"]
    rows = list(csv.DictReader(Path(out).read_text().splitlines()))
    assert [bool(row["net"]) for row in rows] == [False, False, False, True]
    assert "seven" in rows[0]["fault"]
    assert "seven" in Path(page).read_text()
    assert "seven" in runner.invoke(app, [*command, "min_profit=7,0"]).stdout
    done = runner.invoke(app, [*command, "min_profit=7"])
    assert "every setting failed: with min_profit=7" in str(done.exception)


@pytest.mark.slow
def test_an_exception_of_a_class_is_a_row_and_leaves_the_walk_forward_test() -> None:
    class Fragile(Closer):
        def __init__(self, config) -> None:
            super().__init__(config)
            self.fails = config.min_profit == 7

        def decide(self, view, state):
            if self.fails and view.tasks:
                raise KeyError("fragile")
            return super().decide(view, state)

    found = policies.sweep("sample", Fragile, {"min_profit": [7, 0]}, stretches=3, **SEARCH)
    assert [(row["min_profit"], row["fault"]) for row in found.failed()] == [
        (7, "exception: KeyError: 'fragile'")
    ]
    assert [row["min_profit"] for row in found.forward()] == [0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("rivals", [1, 2])
def test_a_bid_just_below_the_rivals_does_not_pay(rivals) -> None:
    shares = {"bid_share_ppm": [910_000, 990_000]}
    options = SEARCH | {"opening": Opening(accounts=200, step_s=300)}
    found = policies.sweep("sample", Closer, shares, against=["closer"] * rivals, **options)
    assert found.best()[0]["bid_share_ppm"] == 990_000


@pytest.mark.slow
def test_a_policy_learns_its_rivals_bids_from_past_auctions() -> None:
    class Learner(LiquidationPolicy):
        def bid(self, quote, view):
            lost = [past for past in view.auctions if past.own_bid and not past.won]
            assert all(past.rival_bids[0][1] >= past.price >= past.own_bid for past in lost)
            return quote.profit if lost else quote.profit // 2

    closes = policies.run("sample", Learner, against="closer", **SHORT).closes
    assert closes["by"][0] == "rival closer"
    assert closes["result"].count("executed") > closes["result"].count("lost")
