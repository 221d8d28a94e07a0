"""The three commands share one default world, and a sweep ends with a verdict in other worlds."""

import json
import re
import sys
import tomllib
from pathlib import Path

import pytest
from typer.testing import CliRunner

import policies
from keeper.cli.main import app
from keeper.node.policy_runtime.versions import VersionStore
from keeper.settings import config, template
from keeper.settings.editing import change_settings
from policies.api import LiquidationPolicy, setting
from policies.backtest.crash_worlds import ARENA_RIVALS
from policies.backtest.sweeps.setting_ranges import parse_range
from policies.backtest.world import NETWORK_RIVALS
from tests.support.commands import keeper

NETWORK = "a network with a bond of 1 ETH, against 2 keepers with pacing; the gas of Base."
CRASH = "--scenario sample --accounts 100 --from 2000-01-01T11:58 --to 2000-01-01T12:20"
VERSION = """
from policies.api import LiquidationPolicy

class Mine(LiquidationPolicy):
    def bid(self, quote, view):
        {}
        return quote.profit * SHARE
"""


class Share(LiquidationPolicy):
    percent = setting(50, "Share of the profit to bid.")

    def bid(self, quote, view):
        return quote.profit * self.percent // 100


def backtest(options: str) -> dict:
    return json.loads(keeper(f"policy backtest {CRASH} --json {options}"))


@pytest.mark.parametrize(
    "command",
    [
        f"backtest {CRASH}",
        "compare pacing closer --worlds 2 --accounts 50",
        "sweep --set step_ppm=0,1 --worlds 1 --test-worlds 1 --accounts 50",
    ],
)
def test_the_first_line_names_the_default_world_and_no_note_names_an_option(command) -> None:
    output = keeper(f"policy {command}")
    assert output.splitlines()[0].endswith(f"a random path in each candle; {NETWORK}")
    assert not re.search("--[a-z]", output)


def test_the_default_rivals_run_the_policy_of_a_new_member() -> None:
    assert {rival.name for rival in NETWORK_RIVALS} == {template.MEMBER_POLICY}


@pytest.mark.parametrize("rivals", [(), [rival.name for rival in ARENA_RIVALS]])
def test_the_readmes_policy_wins_and_earns_in_the_default_world_and_in_the_arena(rivals) -> None:
    readme = (Path(__file__).parents[3] / "README.md").read_text()
    module = {}
    exec(re.search(r"```python\n(.*?class Keen.*?)```", readme, re.DOTALL)[1], module)
    results = policies.run("sample", module["Keen"], accounts=200, against=rivals)
    ((score,),) = results.scores
    assert score.executed > score.tasks // 3
    assert score.net > 0


def test_a_users_loans_are_judged_without_a_bond(tmp_path) -> None:
    (tmp_path / "loans.csv").write_text(
        "account,asset,kind,amount\nbob,ETH,collateral,30\nbob,USDC,debt,45000\n"
    )
    results = policies.run("sample", "closer@bid_share_ppm=990000", accounts=tmp_path / "loans.csv")
    assert "without a bond, against 2 keepers with closer" in results.headline
    assert results.scores[0][0].net > 0


def test_a_backtest_takes_a_homes_policy_and_settings(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("KEEPER_PASSWORD", "test")
    keeper(f"init --standalone {tmp_path}")
    settings = {"bid_share_ppm": 990_000, "max_volume": 20_000_000_000}
    change_settings(tmp_path, {"policy": {"liquidation": settings}})
    assert config.load(tmp_path).policies["liquidation"] == "closer"
    at_home = backtest(f"--home {tmp_path} --unlimited-bond")
    named = "closer@bid_share_ppm=990000,max_volume=20000000000"
    spelt_out = backtest(f"--policy {named} --unlimited-bond")
    assert at_home["world"] == spelt_out["world"]
    assert at_home["policies"][0]["total"] == spelt_out["policies"][0]["total"] > 0


STANDALONE = """
[node]
mode = "shadow"
[http]
port = 1
[chains.1]
rpc = ["http://127.0.0.1:1"]
[chains.42161]
rpc = ["http://127.0.0.1:1"]
[policies]
liquidation = "{}"
"""


def test_a_standalone_home_is_judged_on_loans_with_its_highest_gas(tmp_path) -> None:
    (tmp_path / "keeper.toml").write_text(STANDALONE.format("closer@bid_share_ppm=990000"))
    result = backtest(f"--home {tmp_path}")
    assert "; loans without a bond" in result["world"]
    assert "the gas of Ethereum" in result["world"]
    (mine,) = result["policies"]
    assert mine["executed"] > mine["rewards"] == 0


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", "`keeper policy backtest --home . --scenario sample`"),
        ("--scenario sample --accounts perps.csv", "liquidates only loans"),
    ],
)
def test_a_standalone_home_needs_prices_and_loans(options, message, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "keeper.toml").write_text(STANDALONE.format("closer"))
    (tmp_path / "perps.csv").write_text(
        "account,asset,kind,amount\nbob,ETH,perp,3\nbob,USDC,collateral,900\n"
    )
    result = CliRunner().invoke(app, f"policy backtest --home . {options}")
    assert result.exit_code != 0
    assert message in " ".join(f"{result.output} {result.exception}".split())


def test_a_backtest_names_an_edit_that_the_keeper_does_not_run(tmp_path) -> None:
    name = f"{tmp_path / 'mine.py'}:Mine"
    code = "from policies.closer import Closer\nclass Mine(Closer):\n    pass\n"
    (tmp_path / "mine.py").write_text(code)
    (tmp_path / "keeper.toml").write_text(STANDALONE.format(name))
    store = VersionStore(tmp_path)
    store.deploy("liquidation", store.copy(name, name))
    line = f"policy backtest --home {tmp_path} --scenario sample --accounts 10"
    for edit in ("", "# edited\n"):
        (tmp_path / "mine.py").write_text(code + edit)
        result = CliRunner().invoke(app, line)
        assert (result.exit_code, "differs from the code" in result.stderr) == (0, bool(edit))


@pytest.mark.parametrize("is_lazy", [False, True])
def test_two_versions_of_a_policy_keep_their_own_modules(is_lazy, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    line = "from knobs import SHARE"
    for folder, share in (("old", 0.99), ("new", 0.1)):
        Path("v", folder).mkdir(parents=True)
        source = VERSION.format(line) if is_lazy else line + VERSION.format("pass")
        Path("v", folder, "mine.py").write_text(source)
        Path("v", folder, "knobs.py").write_text(f"SHARE = {share}\n")
    options = "--policy v/old/mine.py:Mine --vs v/new/mine.py:Mine"
    sandboxed, here = (backtest(f"{options} {more}")["policies"] for more in ("", "--in-process"))
    assert [row["policy"] for row in here] == ["old/mine.py:mine", "new/mine.py:mine"]
    assert [row["total"] for row in here] == [row["total"] for row in sandboxed]
    assert here[0]["total"] != here[1]["total"]
    assert "knobs" not in sys.modules
    compared = policies.compare("v/old/mine.py:Mine", "v/new/mine.py:Mine", worlds=1, accounts=20)
    assert compared.table["policy"] == ["old/mine.py:mine", "new/mine.py:mine"]


def test_a_sweep_tunes_on_the_worlds_of_compare_and_judges_in_others() -> None:
    world = {"accounts": 60, "worlds": 3}
    found = policies.sweep(None, Share, {"percent": [90, 99]}, test_worlds=10, **world)
    compared = policies.compare("closer@min_profit=0,bid_share_ppm=990000", "pacing", **world)
    assert [row["total"] for row in found.rows[3:]] == compared.outcomes[0].profits
    assert not {world.seed for world in found.verdict.worlds} & {row["seed"] for row in found.rows}
    assert found.conclusion[-1].startswith("tuned share is better than untuned share")


def test_a_guided_search_finds_a_narrow_optimum_and_repeats_itself() -> None:
    class Peaked(LiquidationPolicy):
        x = setting(0, "The closer to 700, the more accounts the policy bids on.")

        def bid(self, quote, view):
            return quote.profit if quote.task.account[0] >= abs(self.x - 700) else None

    def search():
        ranges, times = [parse_range("x=0..1000")], {"start": "2000-01-01T12:00"}
        options = {"accounts": 200, "end": "2000-01-01T12:10", "test_worlds": 0, **times}
        return policies.sweep("sample", Peaked, ranges, guided=24, **options)

    found = search()
    distances = [abs(row["x"] - 700) for row in found.rows]
    assert abs(found.best()[0]["x"] - 700) < 50
    assert sorted(distances[10:])[7] < sorted(distances[:10])[5]
    assert search().rows == found.rows


@pytest.mark.parametrize("values", ["0..100", "90,3,70"])
def test_a_guided_search_begins_with_the_current_settings(values) -> None:
    ranges = [parse_range(f"min_profit={values}"), parse_range("bid_share_ppm=1..9")]
    options = {"guided": 1, "worlds": 1, "accounts": 20, "test_worlds": 0}
    (row,) = policies.sweep(None, "pacing@min_profit=70", ranges, **options).rows
    assert row["min_profit"] == 70
    assert 1 <= row["bid_share_ppm"] <= 9


def test_a_guided_search_without_its_extra_says_so(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "optuna", None)
    with pytest.raises(ValueError, match="install the extra `tuning`"):
        policies.sweep(None, Share, {"percent": [1, 2]}, guided=2)


@pytest.mark.parametrize(
    ("policy", "choice"), [("routing", "reserve_ppm=0,500000"), ("filling", "least_profit=0,10")]
)
def test_a_sweep_on_orders_is_judged_on_the_weeks_that_follow(policy, choice, tmp_path) -> None:
    rows = (f"{1_700_000_000 + day * 86_400},base,arbitrum,5000,10\n" for day in range(0, 28, 3))
    (tmp_path / "orders.csv").write_text("time,origin,destination,amount,fee\n" + "".join(rows))
    line = f"policy sweep --policy {policy} --set {choice} --orders {tmp_path}/orders.csv --json"
    found = json.loads(keeper(f"{line} --against none"))
    assert found["best"][0]["net"] > 0
    assert [world["seed"] for world in found["verdict"]["worlds"]] == [3, 4]
    assert list(tomllib.loads(found["toml"])["policy"]) == [policy]


def test_a_setting_with_the_name_of_a_score_keeps_its_value():
    found = policies.sweep(None, "filling", {"return_ppm": [100, 400]}, worlds=1, test_worlds=0)
    assert sorted(row["setting.return_ppm"] for row in found.best()) == [100, 400]
    assert found.policy.config["return_ppm"] == found.best()[0]["setting.return_ppm"]
