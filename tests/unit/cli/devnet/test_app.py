"""`keeper devnet up` checks its options, and keeps the logs of a failed run."""

import json
import os
import signal
import sys
import tempfile

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.devnet import app as devnet
from keeper.cli.devnet import scenarios
from keeper.cli.main import app
from keeper.common.errors import ConfigError
from keeper.devnet import control
from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.scenarios.standalone import basis_trade, guard
from keeper.settings.network import ChainSpec


def up(*arguments):
    return CliRunner().invoke(app, ["devnet", "up", *arguments])


@pytest.fixture
def guard_runs(monkeypatch, tmp_path):
    """Replace the scenario `guard`; return its report and the arguments of each run."""
    report, runs = {"ok": True, "failed": []}, []

    async def run(*arguments):
        runs.append(arguments)
        with pytest.raises(ConfigError, match="a devnet is running"), control.running(arguments[0]):
            pass
        return report

    monkeypatch.setattr(guard, "run", run)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return report, runs


@pytest.mark.parametrize("ok", [True, False])
def test_a_temporary_directory_is_kept_only_after_a_failure(guard_runs, ok):
    report, runs = guard_runs
    report["ok"] = ok
    result = up("--scenario", "guard")
    assert result.exit_code == (0 if ok else 1)
    assert runs[0][0].exists() is not ok
    assert ("logs are kept in" in result.output) is not ok


def test_the_guard_scenario_gets_two_provider_profiles(guard_runs):
    assert up("--scenario", "guard", "--rpc-profile", "mainnet", "--chains", "3").exit_code == 0
    assert len(guard_runs[1][0][3]) == 2


@pytest.mark.parametrize(
    ("scenario", "option", "name"),
    [
        ("basis", "--keep", "--keep"),
        ("founding", "--rpc-profile=mainnet", "--rpc-profile"),
        ("guard", "--light-client", "--light-client"),
    ],
)
def test_an_option_that_the_scenario_would_ignore_is_refused(scenario, option, name):
    error = str(up("--scenario", scenario, option).exception)
    assert f"does not support {name}" in error


def test_an_old_keeper_needs_the_scenario_upgrade_and_a_program(tmp_path):
    assert "another --scenario: upgrade" in str(up("--old-keeper", str(tmp_path)).exception)
    refused = up("--scenario", "upgrade", "--old-keeper", str(tmp_path)).exception
    assert "is not a program" in str(refused)


def test_an_invalid_price_change_names_the_option_that_was_given(monkeypatch):
    assert up("--shock", "up").exception.where == "--shock"
    monkeypatch.setattr("keeper.devnet.control.read", lambda folder: None)
    result = CliRunner().invoke(devnet.app, ["shock", "net", "--move", "up"])
    assert result.exception.where == "--move"


def test_a_replayed_series_is_short_and_ends_at_its_largest_move(monkeypatch):
    monkeypatch.setattr(scenarios, "read_series", list)
    for length in range(1, 400):
        for extreme in (1, 2_000):
            sampled = scenarios.fall_or_rise([*range(500, 500 + length), extreme, 490, 510])
            assert len(sampled) <= scenarios.MAX_SERIES
            assert (sampled[0], sampled[-1]) == (500, extreme)


def test_a_failure_in_a_keepers_log_fails_the_scenario(monkeypatch, tmp_path):
    entries = [
        {"event": "hedge"},
        *[{"event": "component_failed", "component": "relayer"}] * 2,
        *({"event": "not_conserved", "view": view, "what": "1 USDC"} for view in (7, 8)),
    ]

    async def run(folder, *_):
        (folder / "keeper-1").mkdir()
        lines = ["plain text", "5", *map(json.dumps, entries), '{"event": "cut']
        (folder / "keeper-1" / "keeper.log").write_text("\n".join(lines))
        return {"ok": True, "failed": []}

    monkeypatch.setattr(basis_trade, "run", run)
    file = tmp_path / "report.json"
    assert up("--scenario=basis", f"--dir={tmp_path / 'net'}", f"--report={file}").exit_code == 1
    assert json.loads(file.read_text())["failed"] == [
        "keeper-1: the component relayer failed",
        "keeper-1: value is not conserved in view 7: 1 USDC",
    ]


def test_the_basis_scenario_starts_nothing_without_ccxt(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "ccxt", None)
    monkeypatch.delattr(basis_trade, "start_venues")
    refusal = str(up("--scenario=basis", f"--dir={tmp_path / 'net'}").exception)
    assert "needs the package ccxt" in refusal
    assert "the extra `exchanges`, as docs/how-to/install.md" in refusal
    assert not (tmp_path / "net").exists()


def test_a_kept_guard_devnet_prints_its_report_before_it_waits(monkeypatch, tmp_path):
    async def run(*arguments):
        report = {"ok": True, "failed": [], "latency": 14}
        with trio.CancelScope() as ctrl_c:
            ctrl_c.cancel()
            await arguments[-1](report)
        return report

    monkeypatch.setattr(guard, "run", run)
    result = up("--scenario=guard", "--keep", f"--dir={tmp_path / 'net'}")
    title, figure, last = result.output.splitlines()
    assert (result.exit_code, title.strip()) == (0, "Report")
    assert figure.split() == ["Slowest", "bridge", "transfer", "14", "s"]
    assert last.endswith("every assertion holds; the devnet runs until Ctrl-C")


@pytest.fixture
def guard_devnet(tmp_path):
    """Yield the directory of a devnet that has a standalone keeper."""
    keeper = KeeperProcess(0, tmp_path / "keeper-0", 1, 0)
    with control.running(tmp_path):
        control.write_chains(tmp_path, {}, [ChainSpec(31501, ())], keepers=[keeper])
        yield str(tmp_path)


def test_down_stops_a_guard_devnet(guard_devnet, monkeypatch):
    signals = []
    monkeypatch.setattr(os, "kill", lambda *arguments: signals.append(arguments))
    assert CliRunner().invoke(app, ["devnet", "down", guard_devnet]).exit_code == 0
    assert signals == [(os.getpid(), signal.SIGTERM)]


def test_status_shows_why_a_standalone_keeper_is_not_ready(guard_devnet, monkeypatch):
    status = {"health": {"ready": False, "reasons": [["gas", "no gas"]]}}
    monkeypatch.setattr("keeper.cli.devnet.control.fetch", lambda *_, **__: status)
    output = CliRunner().invoke(app, ["devnet", "status", guard_devnet]).output
    assert "no gas" in output
    assert "sealed" not in output


@pytest.mark.parametrize(
    ("command", "options"),
    [("devnet shock", ["--move=-5%"]), ("devnet advance", ["--by=1d"]), ("network join", [])],
)
def test_a_guard_devnet_names_the_command_that_it_does_not_support(guard_devnet, command, options):
    error = CliRunner().invoke(app, [*command.split(), guard_devnet, *options]).exception
    assert f"the scenario guard does not support `keeper {command}`" in str(error)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--scenario=arena", "--traders=2001"), "more than 2,000 traders"),
        (("--scenario=guard", "--bond=1"), "does not support --bond"),
        (("--bond=0.001",), "takes no bond of 0.001"),
        (("--bond=much",), "not a valid amount"),
        (("--scenario=standby", "--finality=2m"), "does not support --finality"),
        (("--scenario=trader", "--finality=2m"), "replays a real day"),
        (("--scenario=trader", "--traders=2"), "needs 3 to 100"),
        (("--finality=2m", "--rpc-profile=base"), "cannot be combined"),
    ],
)
def test_a_size_that_a_scenario_cannot_play_is_refused(arguments, message):
    assert message in str(up(*arguments).exception)
