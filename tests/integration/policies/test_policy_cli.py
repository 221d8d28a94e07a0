"""`keeper policy`: each subcommand as an operator types it."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from plotly.offline import get_plotlyjs
from typer.testing import CliRunner

from keeper.cli.policy.app import app
from keeper.common.units import ChainId
from keeper.settings import config as configs
from keeper.settings import template
from policies.api import Act
from policies.liquidation import Liquidation
from policies.records.endings import AwardEnded, Ending
from policies.records.format import (
    Awarded,
    Decided,
    ReceiptEntry,
    RecordedBid,
    RecordWriter,
    Sent,
    Viewed,
    state_hash,
    view_hash,
)
from policies.sandbox.host import PolicySpec
from tests.support.policies.views import market_view

SERIES = "timestamp,openTick,lowestTick,highestTick,closeTick\n" + "".join(
    f"2023-08-17 00:{minute:02d}:00,{201_000 + minute * 60},{201_000 + minute * 60 - 20},"
    f"{201_000 + minute * 60 + 90},{201_000 + minute * 60 + 60}\n"
    for minute in range(40)
)


def run(*arguments: str, status: int = 0) -> Any:
    done = CliRunner().invoke(app, [*arguments, "--json"])
    assert done.exit_code == status, done.output + repr(done.exception)
    return json.loads(done.stdout)


def error_of(*arguments: str) -> str:
    return str(CliRunner().invoke(app, arguments).exception)


@pytest.fixture(scope="module")
def record(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("record")
    (folder / "series.csv").write_text(SERIES)
    converted = run(
        "convert", str(folder / "series.csv"), str(folder / "a.fkrec"), "--accounts", "40"
    )
    assert converted["ticks"] == 40 * 6
    return folder / "a.fkrec"


def test_every_subcommand_has_help() -> None:
    listed = CliRunner().invoke(app, ["--help"]).stdout
    for command in ("new", "list", "schema", "check", "backtest", "shadow", "explain", "promote"):
        assert command in listed
        done = CliRunner().invoke(app, [command, "--help"])
        assert done.exit_code == 0
        assert "--json" in done.stdout


def test_list_and_schema() -> None:
    names = {policy["name"] for policy in run("list")}
    assert {"liquidation", "deleverage", "observer"} <= names
    assert run("schema", "liquidation")["kind"] == "liquidation"


@pytest.mark.parametrize("kind", ["liquidation", "filling", "hedging", "protection"])
def test_a_new_package_passes_its_own_checks(tmp_path: Path, kind: str) -> None:
    scaffolded = run("new", "half_close", "--kind", kind, "--folder", str(tmp_path))
    report = run(
        "check", scaffolded["policy"], "--config", str(tmp_path / "half_close" / "config.json")
    )
    assert report["ok"], report


def test_the_new_packages_test_passes_and_its_code_is_tidy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # its author has none of ours
    run("new", "half_close", "--folder", str(tmp_path))
    here = tmp_path / "half_close"
    for command in (
        ["-m", "pytest", "-q", "-p", "no:cacheprovider", "test_half_close.py"],
        ["-m", "ruff", "check", "--isolated", "--select", "F,B", "."],
    ):
        done = subprocess.run(
            [sys.executable, *command], cwd=here, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr


def test_check_fails_with_status_1(tmp_path: Path) -> None:
    bad = tmp_path / "bad.py"
    run("new", "bad", "--folder", str(tmp_path / "x"))
    text = (tmp_path / "x" / "bad" / "bad.py").read_text()
    for old, new in (
        ("from policies.api ", "import time\n\nfrom policies.api "),
        ("return quote.profit * self.share_ppm // PPM", "return str(time.time_ns())"),
    ):
        assert old in text
        text = text.replace(old, new)
    bad.write_text(text)
    report = run("check", f"{bad}:Bad", status=1)
    assert not report["ok"]
    failed = [finding["name"] for finding in report["findings"] if finding["ok"] is False]
    assert "clock or chance" in failed


def test_backtests_agree_to_the_byte_and_write_a_page(record: Path, tmp_path: Path) -> None:
    page = tmp_path / "report.html"
    arguments = ("backtest", str(record), "--vs", "observer")
    first = run(*arguments, "--html", str(page))
    html = page.read_bytes()
    assert run(*arguments, "--html", str(page)) == first
    assert page.read_bytes() == html
    liquidation, idle = first["policies"]
    assert liquidation["executed"] > 0
    assert liquidation["net"] > 0 == idle["net"]
    assert liquidation["net"] == liquidation["gross"] - liquidation["paid"]
    assert liquidation["regret"] < idle["regret"]
    text = page.read_text().replace(get_plotlyjs(), "")
    assert text.count("<svg") == 9
    assert "http" not in text.replace("http-equiv", "")


def test_no_shows_cost_their_lock(record: Path) -> None:
    report = run("backtest", str(record), "--no-show-ppm", "1000000")["policies"][0]
    assert report["executed"] == 0
    assert report["no_shows"] > 0


def test_a_damaged_record_is_refused_with_its_place(record: Path, tmp_path: Path) -> None:
    damaged = bytearray(record.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    (tmp_path / "bent.fkrec").write_bytes(bytes(damaged))
    done = CliRunner().invoke(app, ["backtest", str(tmp_path / "bent.fkrec")])
    assert done.exit_code == 1
    assert "byte" in str(done.exception)


@pytest.fixture(scope="module")
def node_record(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Act]:
    """What a node writes: views, decisions, one bid that won, its transaction and receipt."""
    path = tmp_path_factory.mktemp("node") / "record.fkrec"
    policy, state = Liquidation(), b""
    with RecordWriter(path, {"keeper": "01" * 20}) as record:
        acts = []
        for number in range(1, 6):
            view = market_view(number, accounts=3)
            decisions, state = policy.decide(view, state)
            acts += [decision for decision in decisions if isinstance(decision, Act)]
            record.append(Viewed(view))
            record.append(
                Decided(number, "liquidation", "liquidation", tuple(decisions), state_hash(state))
            )
        act = acts[0]
        record.append(RecordedBid(1, act.task, act.price))
        record.append(Awarded(1, act.task, (b"\x01" * 20,), act.price - 1))
        record.append(Sent(act.task, "liquidate", 31337, b"\x02" * 32))
        record.append(ReceiptEntry(act.task, "liquidate", 31337, b"\x02" * 32, 1, 9, 9, 100, 99))
        record.append(Awarded(1, b"\x09" * 32, (b"\x01" * 20,), 1))
    return path, act


def test_explain_shows_a_tasks_history_and_replays_it(node_record: tuple[Path, Act]) -> None:
    path, act = node_record
    history = run("explain", act.task.hex()[:12], str(path), "--policy", "liquidation")
    assert history["decisions"][0]["why"] == act.why
    assert history["views"][0]["hash"] == "0x" + view_hash(market_view(1, accounts=3)).hex()
    assert history["receipts"][0]["realised"] == 99
    assert (history["replay"]["views"], history["replay"]["different"]) == (5, [])
    other = run("explain", act.task.hex(), str(path), "--policy", "observer")
    assert other["replay"]["different"] == [1, 2, 3, 4, 5]


def test_tasks_and_explain_give_the_outcome_of_a_won_award(node_record: tuple[Path, Act]) -> None:
    path, act = node_record
    commands = ["tasks", str(path)], ["explain", act.task.hex(), str(path)]
    assert "no outcome yet" in CliRunner().invoke(app, commands[1]).stdout
    with RecordWriter(path) as record:
        record.append(AwardEnded(act.task, 1, "", Ending.MISSED, "it expired"))
    for command in commands:
        assert "ended as missed: it expired." in CliRunner().invoke(app, command).stdout
    (row,) = (row for row in run(*commands[0]) if row["won"])
    assert (row["outcome"], row["cause"]) == ("missed", "it expired")
    assert run(*commands[1])["outcomes"] == [
        {"view": 1, "outcome": "missed", "cause": "it expired"}
    ]


def test_replay_compares_byte_for_byte(node_record: tuple[Path, Act]) -> None:
    same = run("replay", str(node_record[0]))
    assert (same["views"], same["different"], same["same"]) == (5, [], True)
    other = run("replay", str(node_record[0]), "--policy", "observer", status=1)
    assert other["different"] == [1, 2, 3, 4, 5]
    assert other["digest"] != same["digest"]
    change = other["changes"][0]
    assert change["then"].startswith("bid ")
    assert change["now"].startswith("skipped: observing")


def test_a_records_tasks_are_listed_and_described(
    node_record: tuple[Path, Act], record: Path
) -> None:
    path, act = node_record
    rows = run("tasks", str(path))
    assert len(rows) == 15
    task_row = next(row for row in rows if row["task"] == "0x" + act.task.hex())
    assert (task_row["price"], task_row["realised"]) == (act.price - 1, 99)
    assert task_row["won"]
    table = CliRunner().invoke(app, ["tasks", str(path)], env={"COLUMNS": "200"}).stdout
    assert "best rival" in table
    output = CliRunner().invoke(app, ["explain", act.task.hex(), str(path)]).stdout
    flattened = " ".join(output.split())
    assert f"View 1: liquidation bid {act.price / 10**6:,.2f} USD: {act.why}" in flattened
    assert "succeeded with 9 gas" in flattened
    for arguments in (["tasks"], ["explain", "0"], ["replay"], ["shadow", "liquidation"]):
        assert "holds prices, not a node's decisions" in error_of(*arguments, str(record))


def test_a_view_is_printed_as_a_policy_sees_it(record: Path) -> None:
    printed_view = run("view", str(record))
    assert printed_view["tasks"]
    assert {price["market"] for price in printed_view["prices"]} == {"ETH-USD", "USDC"}
    assert printed_view["accounts"][0]["legs"][0]["venue"].startswith("0x")
    assert run("view", str(record), "--number", "3")["view"] == 3


def test_a_nodes_record_is_backtested_against_its_recorded_bids(
    node_record: tuple[Path, Act], tmp_path: Path
) -> None:
    page = tmp_path / "report.html"
    arguments = ("backtest", str(node_record[0]), "--vs", "observer", "--html", str(page))
    report = run(*arguments)
    assert run(*arguments) == report, "equal inputs give an equal report"
    liquidation, idle = report["policies"]
    assert report["settings"] is None
    assert [liquidation[key] for key in ("ticks", "tasks", "executed", "lost")] == [5, 15, 1, 0]
    assert liquidation["paid"] == node_record[1].price - 1
    assert liquidation["net"] == liquidation["gross"] - liquidation["paid"] > 0
    assert (idle["executed"], idle["lost"], idle["net"]) == (0, 1, 0)
    assert 0 < liquidation["regret"] < idle["regret"]
    assert "5 views of a node" in page.read_text()
    assert "no views of venue 'aave'" in error_of(
        "backtest", str(node_record[0]), "--venue", "aave"
    )


def test_explain_asks_for_more_digits(node_record: tuple[Path, Act]) -> None:
    assert "more of its digits" in error_of("explain", "", str(node_record[0]))


def test_shadow_compares_with_the_winner(node_record: tuple[Path, Act]) -> None:
    comparison = run("shadow", "liquidation", str(node_record[0]))
    assert [comparison[key] for key in ("views", "awarded", "would_win", "unseen")] == [5, 2, 1, 1]


def home_of(folder: Path, mode: str) -> Path:
    folder.mkdir(parents=True)
    (folder / "keeper.toml").write_text(
        template.render(
            mode=mode,
            password_file="",
            p2p_port=4001,
            bootstrap=(),
            http_port=9640,
            endpoints={ChainId(1): ("http://127.0.0.1:1",)},
        )
    )
    return folder


def test_promote_raises_the_mode_one_step_at_a_time(tmp_path: Path) -> None:
    home = home_of(tmp_path / "home", "off")
    before = (home / "keeper.toml").read_text()
    assert "skips shadow" in error_of("promote", "pacing", "--home", str(home), "--to", "dry")
    assert "which no keeper runs" in error_of(
        "promote", "observer", "--home", str(home), "--to", "shadow"
    )
    assert (home / "keeper.toml").read_text() == before
    for mode in ("shadow", "dry", "live"):
        promotion = run("promote", "pacing", "--home", str(home), "--to", mode)
        assert promotion["mode"] == mode
    loaded = configs.load(home)
    assert loaded.policies["liquidation"] == "pacing"
    assert "# The node's execution mode" in (home / "keeper.toml").read_text()
    assert run("promote", "pacing", "--home", str(home), "--to", "off")["mode"] == "off"
    for mode in ("shadow", "dry"):
        assert run("promote", "routing", "--home", str(home), "--to", mode)["kind"] == "routing"
    assert configs.load(home).policies == {"liquidation": "pacing", "routing": "routing"}


def test_a_policy_that_fails_its_checks_stays_in_shadow_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = home_of(tmp_path / "home", "shadow")
    bad = tmp_path / "bad.py"
    bad.write_text(
        "import itertools\nfrom policies.api import Kind, Manifest, Skip\n"
        "from policies.observer import Observer, ObserverConfig\n"
        "COUNT = itertools.count()\n"
        "class Bad(Observer):\n"
        "    manifest = Manifest(kind=Kind.LIQUIDATION, config=ObserverConfig)\n"
        "    def decide(self, view, state):\n"
        "        return [Skip(t.task, str(next(COUNT))) for t in view.tasks], state\n"
    )
    arguments = ["promote", f"{bad}:Bad", "--home", str(home), "--to"]
    assert "never ran here" in error_of(*arguments, "dry")
    monkeypatch.chdir(tmp_path)
    assert run("promote", "bad.py:Bad", "--home", str(home))["policy"] == f"{bad}:Bad"
    assert "does not pass its checks" in error_of(*arguments, "dry")
    assert configs.load(home).node.mode == "shadow"


def test_a_new_policy_begins_in_shadow_mode(tmp_path: Path) -> None:
    home = home_of(tmp_path / "home", "live")
    assert "liquidation never ran here" in error_of(
        "promote", "liquidation", "--home", str(home), "--to", "live"
    )
    assert configs.load(home).node.mode == "live"
    promotion = run("promote", "liquidation", "--home", str(home))
    assert (promotion["was"], promotion["mode"]) == ("live", "shadow")
    assert promotion["replaces"] == "pacing"
    assert "replaces" not in run("promote", "liquidation", "--home", str(home))
    assert "restart" in promotion["next"]


def test_an_unknown_name_lists_the_known_ones() -> None:
    assert "liquidation" in error_of("check", "nobody")
    assert PolicySpec("x", "y").hash_seed == 0
