"""`keeper policy backtest` and `compare` judge routing and filling policies on orders."""

import csv
import json

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app

POLICIES = """
from policies.api import FillingPolicy, RoutingPolicy

class Moves(RoutingPolicy):
    max_security, refill_ppm = 3, 1_000_000

    def targets(self, view):
        return {(order.destination, order.asked): order.asked_amount for order in view.orders}

class Any(FillingPolicy):
    def bid(self, quote, view):
        return 0

class Broken(FillingPolicy):
    def bid(self, quote, view):
        return 1 // 0
"""
WEEK_S = 7 * 86_400


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.py").write_text(POLICIES)
    rows = (f"{1_713_000_000 + week * WEEK_S},base,ethereum,{60_000 + week}\n" for week in range(6))
    (tmp_path / "orders.csv").write_text("time,from,to,amount\n" + "".join(rows))


def keeper(line, status=0):
    result = CliRunner().invoke(app, ["policy", *line.split()])
    assert (result.exit_code == 0) == (status == 0), result.output
    return result.stdout if status == 0 else f"{result.output} {result.exception}"


def test_a_policy_runs_beside_the_built_in_one_and_no_routing(tmp_path):
    line = "backtest --orders orders.csv --policy mine.py:Moves --html r.html --export r.csv --json"
    mine, built_in, idle = json.loads(keeper(line))["policies"]
    assert (built_in["policy"], idle["policy"]) == ("routing@max_security=3", "no routing")
    # The default limits move 40,000 USD in time, which suffices for every other order.
    assert (mine["filled"], round(mine["filled_ppm"], -3)) == (3, 500_000)
    assert idle["missed"]["funds lay on another chain"]["orders"] == 6
    assert "moves earns most" in (tmp_path / "r.html").read_text()
    rows = list(csv.DictReader((tmp_path / "r.csv").read_text().splitlines()))
    assert {(row["origin"], row["destination"]) for row in rows} == {("8453", "1")}
    assert all(row["reason"] for row in rows)


def test_doing_nothing_is_named_where_transfers_cost_more_than_fees():
    line = (
        "backtest --orders orders.csv --fee-ppm 0.001% --policy mine.py:Moves --filling mine.py:Any"
    )
    assert "Doing nothing is best" in keeper(line)


def test_a_routing_policy_without_prices_runs_on_invented_orders():
    output = keeper("backtest --policy mine.py:Moves --to 2024-01-02")
    assert output.startswith("invented orders")
    assert "3 rivals" in output.splitlines()[0]
    assert " --" not in output


def test_filling_policies_are_compared_against_rivals():
    result = json.loads(
        keeper("compare filling filling@least_profit_ppm=50 mine.py:Any --worlds 2 --json")
    )
    usual, keen, lazy = (sum(one["by_world"]) for one in result["policies"])
    assert keen > usual > 0
    assert keen > lazy


def test_a_home_is_judged_with_its_own_policies(tmp_path):
    (home := tmp_path / "home").mkdir()
    (home / "own.py").write_text(POLICIES)
    (home / "keeper.toml").write_text(
        "[policies]\nrouting = 'own.py:Moves'\nfilling = 'own.py:Any'\n"
        "[bridges.usdc]\nkind = 'cctp'\nchains = { 1 = {}, 8453 = {} }\n"
    )
    result = json.loads(keeper("backtest --home home --to 2024-01-02 --json"))
    assert result["policies"][0]["policy"] == "moves"
    assert "on Ethereum, Base; filling with `any`; CCTP" in result["world"]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("backtest --orders orders.csv --bond 1", "takes no --bond"),
        ("backtest --orders orders.csv --policy mine.py:Any --filling filling", "omit it"),
        ("backtest --policy filling --scenario sample", "is judged on orders"),
        ("backtest --policy filling --against closer", "takes a filling policy"),
        ("backtest --orders orders.csv --filling closer", "takes a filling policy"),
        ("backtest --orders orders.csv --filling mine.py:Broken", "filling policy broken failed"),
        ("backtest --orders orders.csv --export orders.csv", "would overwrite an input"),
        ("compare closer pacing --orders orders.csv", "are for routing and filling policies"),
    ],
)
def test_what_cannot_apply_is_refused(line, message):
    assert message in " ".join(keeper(line, status=1).split())


def test_a_comparison_carries_the_balances_over_from_week_to_week(tmp_path):
    rows = (f"{1_713_000_000 + day * 86_400},base,arbitrum,{5_000 + day}\n" for day in range(112))
    (tmp_path / "orders.csv").write_text("time,from,to,amount\n" + "".join(rows))
    result = json.loads(keeper("compare observer mine.py:Moves --orders orders.csv --json"))
    mine, _, idle = json.loads(
        keeper("backtest --orders orders.csv --policy mine.py:Moves --json")
    )["policies"]
    assert result["winner"] == "moves"
    assert [sum(one["by_world"]) for one in result["policies"]] == [idle["net"], mine["net"]]
    later = json.loads(keeper("compare observer mine.py:Moves --orders orders.csv --seed 7 --json"))
    assert [world["about"] for world in later["worlds"]] == [
        world["about"] for world in result["worlds"][6:]
    ]


def test_settings_from_a_file_apply_to_the_built_in_policy(tmp_path):
    (tmp_path / "it.json").write_text('{"order_value": 100000000000}')
    line = "backtest --orders orders.csv --policy routing@max_security=3 --config it.json --json"
    mine, built_in, _ = json.loads(keeper(line))["policies"]
    assert mine["policy"] != built_in["policy"]
    assert mine["filled"] > built_in["filled"]
