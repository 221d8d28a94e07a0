"""The devnet scenarios end to end, with real chains and public commands.

The main job has real processes and real time. The others have them in their `long` variant, and
otherwise run in one process on virtual time.
"""

import json
import os
import re
import signal
from pathlib import Path
from typing import Any

import pytest

from keeper.settings.rules import RULE_SET
from keeper.web.client import request
from tests.integration.devnet.scenario_runs import (
    LIMIT_S,
    MARK,
    REAL,
    VIRTUAL,
    check_liquidations,
    left_behind,
    up,
)
from tests.support import preloaded
from tests.support.shared_data import ROOT, shared_path
from tests.support.shell import Shell

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.usefixtures("anvil_binary")]
on_both_clocks = pytest.mark.parametrize(
    "program",
    [pytest.param(VIRTUAL, id="virtual"), pytest.param(REAL, id="real", marks=pytest.mark.long)],
)


def passed(tmp_path: Path, *arguments: str, program: str = REAL) -> dict[str, Any]:
    """Return the report of a devnet whose assertions all hold, and that leaves no process."""
    status, report = up(tmp_path / "net", *arguments, program=program)
    assert (status, report["failed"]) == (0, [])
    assert left_behind(tmp_path / "net") == []
    return report


@pytest.mark.fresh_processes
async def test_the_tutorial_shows_that_collateral_secures_positions_on_another_chain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = (ROOT / "docs/how-to/inspect-a-devnet.md").read_text(encoding="utf-8")
    commands = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL)).splitlines()
    start, activate, status, auctions, show, shock, committee, prove, verify, *_others = commands
    assert activate == "source .venv/bin/activate"
    # The script installs the packages, which the tests have already, and then runs this command.
    start = start.replace("scripts/devnet", "keeper devnet up") + " --report report.json"
    monkeypatch.setenv(MARK, str(tmp_path / "net"))
    shell = Shell(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(preloaded.FOLDER), prepend=os.pathsep)
    forked = Shell(tmp_path)  # for commands whose module `shell` has started in a fresh process
    async with shell.terminal(start, "running in", LIMIT_S) as (devnet, output):
        assert "every assertion holds" in output, output
        check_liquidations(report := json.loads((tmp_path / "report.json").read_text()))
        assert report["orders_ended"]["quoted"] > 10 * report["orders_ended"]["other"]
        assert "member" in await forked.types(status)
        assert "Awards" in await shell.types(auctions)
        assert "Snapshot" in await shell.types(show)
        assert "The price has moved" in await forked.types(shock)

        key = re.findall(r"group_key +(0x\w{64})", await shell.types(committee))[-1]
        dashboard = re.findall(r"dashboard of keeper-0: (http://127.0.0.1:\d+)", output)[0]
        safe = "/positions?first=30"  # sorted by health, so the shock does not close this one
        answer = await request("GET", dashboard, path=safe, timeout_s=LIMIT_S)
        account = answer.json()["rows"][0]["id"]
        written = await forked.types(prove.replace("0xACCOUNT", account))
        proof = re.findall(r"\w+\.watch\.proof\.json", written)[0]
        verified = await forked.types(verify.replace("FILE", proof).replace("0xKEY", key))
        assert account in verified

        devnet.send_signal(signal.SIGINT)
        assert await devnet.wait() == 0
    assert left_behind(tmp_path / "net") == []


@pytest.mark.long
def test_the_liquidations_succeed_behind_rpc_providers(tmp_path: Path) -> None:
    check_liquidations(passed(tmp_path, "--rpc-profile", "mainnet", "--faster", "300"))


@pytest.mark.long
def test_without_a_shock_nothing_is_liquidated_under_another_seed(tmp_path: Path) -> None:
    report = passed(tmp_path, "--scenario", "calm", "--seed", "2", "--traders", "20")
    assert report["tasks_executed"] == report["liquidatable"] == 0


@pytest.mark.long
def test_seven_keepers_under_a_third_seed(tmp_path: Path) -> None:
    report = passed(tmp_path, "-n", "7", "--seed", "3", "--traders", "30")
    assert report["keepers"] == 7
    assert report["liquidated"] == report["liquidatable"] > 0


@on_both_clocks
def test_collateral_moves_by_flows_over_three_chains(tmp_path: Path, program: str) -> None:
    report = passed(tmp_path, "--scenario", "flows", "--tick", "1s", program=program)
    assert [route["makers"] for route in report["routes"]] == [["near"], ["over", "on"], ["far"]]
    assert report["liquidated"] == ["twin"]
    assert report["order"]["delivered"] == 1


@on_both_clocks
def test_a_standalone_keeper_saves_an_account_and_earns_behind_providers(
    tmp_path: Path, program: str
) -> None:
    report = passed(tmp_path, "--scenario", "guard", "--rpc-profile", "mainnet", program=program)
    assert (report["guarded_saved"], report["guarded_liquidated"]) == (1, 0)
    assert report["unguarded_liquidated"] > 0
    assert report["profit_realised"] > 0


@on_both_clocks
def test_answers_to_margin_calls_count_before_they_are_final(tmp_path: Path, program: str) -> None:
    if program == VIRTUAL:
        prices, size = tmp_path / "minute.csv", ["--finality=40s", "--keepers=1", "--traders=6"]
        prices.write_text("price\n3000\n2840\n")
    else:
        prices, size = shared_path("data/coinbase_ETH_USD_2024-08-05.jsonl.xz"), ["--finality=2m"]
    arguments = "--scenario=trader", f"--prices={prices}", *size
    report = passed(tmp_path, *arguments, program=program)
    assert report["answered"] == 4 * report["passive_liquidated"] == 2 * report["traders"] // 3
    assert report["stops_filled"] == report["stops_reached"] == report["traders"] // 6
    assert report["answered_too_late"] < report["answered"]


@on_both_clocks
def test_a_guarded_loan_survives_a_crash_night_and_its_twin_does_not(
    tmp_path: Path, program: str
) -> None:
    prices = shared_path("data/coinbase_ETH_USD_2024-08-05.jsonl.xz")
    report = passed(tmp_path, "--scenario", "crash-night", "--prices", str(prices), program=program)
    assert (report["guarded_liquidated"], report["unguarded_liquidated"]) == (0, 1)
    assert 0 < report["false_green_s"] <= 30
    assert report["transfers"] > 0


@on_both_clocks
def test_a_standby_keeper_saves_a_loan_without_holding_its_owners_funds(
    tmp_path: Path, program: str
) -> None:
    report = passed(tmp_path, "--scenario", "protect", program=program)
    assert (report["guarded_liquidated"], report["unguarded_liquidated"]) == (0, 1)
    assert (report["keeper_custody_usd"], report["repaid_twice"]) == (0, 0)
    assert (report["keepers_killed"], report["transfers"]) == (1, 1)
    assert report["keeper_fees_usd"] > 0


@pytest.mark.long
def test_an_upgrade_preserves_every_position_and_balance(tmp_path: Path) -> None:
    report = passed(tmp_path, "--scenario", "upgrade")
    assert (report["rule_sets"], report["keepers_upgraded"]) == ([7, RULE_SET], 4)
    assert report["split_views_per_s"] <= 1
    assert (report["positions_kept"], report["positions_changed"]) == (61, 0)
    assert report["requests_in_flight"]["loans"] > 1
    assert report["owned_otherwise"] == report["left_in_old_vaults"] == 0
    assert report["owned_alike"] > 24
    assert report["equities_while_moving"] == 1
    assert report["liquidated"] == report["claims_paid"] > 0
    assert report["withdrawn_uusd"]["got"] > 0


@pytest.mark.long
def test_a_basis_stays_neutral_and_its_twin_without_the_policy_is_liquidated(
    tmp_path: Path,
) -> None:
    report = passed(tmp_path, "--scenario", "neutral")
    assert report["inside_ppm"] >= 990_000
    assert report["views"] > 100
    assert report["liquidated"] == ["twin"]
    assert report["most_open_usd"]["twin"] > 2 * report["most_open_usd"]["keeper"]
