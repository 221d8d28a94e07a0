"""The default home, `keeper init` on a fresh volume, `keeper mode`, and typed amounts."""

import re
import socket
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace
from structlog.testing import capture_logs
from typer.testing import CliRunner

from keeper.cli.common import reload as command_side
from keeper.cli.common.amounts import parse_units
from keeper.cli.main import app
from keeper.common.errors import ConfigError
from keeper.node import reload, startup
from keeper.node.doctor import home as doctor
from keeper.node.policy_runtime.control import PolicyControl
from keeper.node.supervisor import locked
from keeper.settings import config, keys
from keeper.settings.promotion import name_policy
from keeper.standalone.node import StandaloneNode
from tests.support import conditions
from tests.support.timeouts import fail_after
from tests.unit.cli.home_commands import INIT, keeper


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("KEEPER_HOME", raising=False)
    monkeypatch.chdir(tmp_path)
    keeper(*INIT)
    return tmp_path / ".flowkeeper"


def test_the_current_directory_wins_over_the_default_home(home, tmp_path, monkeypatch):
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(parents=True)
    keeper(*INIT, str(volume), "--mode", "dry")
    assert keeper("mode", "--json")["mode"] == "shadow"
    with pytest.raises(ConfigError, match="no keeper here"):
        keeper("mode", "--home", ".")
    monkeypatch.chdir(volume)
    assert keeper("mode", "--json")["mode"] == "dry"
    assert not config.load(home).bridges, "one chain needs no bridge"


def test_the_mode_is_the_only_change_to_the_file(home):
    before = (home / "keeper.toml").read_text()
    assert command_side.NOT_RUNNING in keeper("mode", "LIVE")
    assert (home / "keeper.toml").read_text() == before.replace('mode = "shadow"', 'mode = "live"')
    with pytest.raises(ConfigError, match="not a mode"):
        keeper("mode", "fast")


def test_a_keeper_that_does_not_reload_needs_a_restart(home, monkeypatch):
    monkeypatch.setattr(command_side, "TIMEOUT_S", 0)
    with locked(home):
        assert keeper("mode", "live", "--json") == {"mode": "live", "restart_needed": True}


async def test_a_running_keeper_takes_the_new_mode(home, monkeypatch):
    monkeypatch.setattr(reload, "POLL_S", 0.01)
    started, modes = trio.open_memory_channel(2)

    async def run(settings):
        reload.report_start()
        await started.send(settings.node.mode)
        await trio.sleep_forever()

    with locked(home):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reload.run_reloading, config.load(home), run)
            assert await modes.receive() == "shadow"
            assert command_side.APPLIED in await trio.to_thread.run_sync(keeper, "mode", "live")
            assert await modes.receive() == "live"
            nursery.cancel_scope.cancel()


VENUE = '[venues.aave]\nkind = "aave_v3"\nchain = 7\ncoin = "WETH"\n' + "".join(
    f'{key} = "0x{"11" * 20}"\n' for key in ("pool", "data", "oracle")
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "cause"),
    [("[nod]", "nod"), (VENUE, "no chain 7"), ("", "cannot listen")],
    ids=["unknown section", "unknown chain", "port in use"],
)
async def test_a_keeper_continues_after_a_reload_that_fails(home, monkeypatch, text, cause):
    monkeypatch.setattr(reload, "POLL_S", 0.01)
    monkeypatch.setattr(command_side, "TIMEOUT_S", 120)
    monkeypatch.setattr(startup, "TIMEOUT_S", 0)
    monkeypatch.setenv("KEEPER_PASSWORD", "secret")
    path, running = home / "keeper.toml", config.load(home)
    own_keys, alerts = keys.load_from_config(running), []

    async def run(settings):
        is_new = settings.node.mode == "dry"
        http = replace(settings.http, port=taken.getsockname()[1] if is_new else 0)
        node = StandaloneNode(replace(settings, http=http), own_keys)
        async with trio.open_nursery() as nursery:
            await nursery.start(node.run)
            while True:
                alerts[:] = conditions.alerts(node.policies)
                up.set()
                await trio.sleep(0.01)

    with locked(home), socket.create_server(("127.0.0.1", 0)) as taken, fail_after(120):
        async with trio.open_nursery() as nursery:
            up = trio.Event()
            nursery.start_soon(reload.run_reloading, running, run)
            await up.wait()
            path.write_text(path.read_text().replace('mode = "shadow"', 'mode = "dry"') + text)
            with pytest.raises(ConfigError, match=f"has refused it: .*{cause}"):
                await trio.to_thread.run_sync(command_side.apply, running)
            while not alerts:  # noqa: ASYNC110
                await trio.sleep(0.01)
            assert cause in alerts[0].cause
            nursery.cancel_scope.cancel()


async def test_a_late_failure_restores_the_settings_but_no_higher_mode(home, autojump_clock):
    before = config.load(home)
    before = replace(before, node=replace(before.node, mode="live"), policy={"liquidation": {}})
    runs = []

    async def run(settings):
        runs.append((settings.node.mode, settings.policy == before.policy))
        reload.report_start()
        if len(runs) == 1:
            reload.request(home)
        await trio.sleep(60)
        raise ConfigError("the endpoint serves another chain") if len(runs) == 2 else OSError

    with pytest.raises(ExceptionGroup):
        await reload.run_reloading(before, run)
    assert runs == [("live", True), ("shadow", False), ("shadow", True)]


async def test_a_reload_with_a_misspelt_policy_is_refused(home, monkeypatch, autojump_clock):
    monkeypatch.setattr(reload, "venues_of", lambda *_: [SimpleNamespace(liquidate=True)])
    policies = []

    async def run(settings):
        reload.report_start()
        policies.append(settings.policies.get("liquidation"))
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reload.run_reloading, config.load(home), run)
        for name in ("closer", "closr"):
            name_policy(home, "liquidation", name)
            request = reload.request(home)
            await trio.sleep(10 * reload.POLL_S)
        assert policies[1:] == ["closer"]
        assert "no policy 'closr'" in request.read_text()
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "to", "warns"),
    [
        ("protection", "shadow", True),
        ("protection", "off", False),
        ("liquidation", "shadow", False),
    ],
)
def test_promote_warns_of_a_kind_that_a_standalone_keeper_does_not_run(home, kind, to, warns):
    change = keeper("policy", "promote", kind, "--home", str(home), "--to", to, "--json")
    assert ("join a network" in change.get("warning", "")) == warns


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "message"),
    [
        (
            "promote liquidation",
            r"liquidation does not load with the settings in \[policy.liquidation\]",
        ),
        (
            "swap liquidation",
            r"liquidation does not load with the settings in \[policy.liquidation\]",
        ),
        ("promote pacing@step_ppm=1", "step_ppm has two values: 1 .* keeper.toml"),
    ],
)
def test_a_policy_that_cannot_use_the_homes_settings_is_refused(home, command, message):
    file = home / "keeper.toml"
    file.write_text(before := file.read_text() + "\n[policy.liquidation]\nstep_ppm = 2\n")
    done = CliRunner().invoke(app, ["policy", *command.split(), "--home", str(home)])
    assert re.search(message, str(done.exception))
    assert file.read_text() == before


def test_amounts_are_read_exactly_or_refused():
    texts = ("1", "1,250.50", ".000001", " 2_000 ", "1.50000000")
    assert [parse_units(text, 6, "") for text in texts] == [
        10**6,
        1_250_500_000,
        1,
        2 * 10**9,
        1_500_000,
    ]
    for text in ("", "0", "-1", "1,5", "0,500", "1e3", "0.0000001", "nan", "9" * 99):
        with pytest.raises(ConfigError, match="not an amount"):
            parse_units(text, 6, "")


@pytest.mark.slow
def test_a_keeper_starts_with_a_setting_that_has_two_values_and_names_it(home):
    name_policy(home, "liquidation", "closer@bid_share_ppm=1")
    with (home / "keeper.toml").open("a") as file:
        file.write("\n[policy.liquidation]\nbid_share_ppm = 2\n")
    settings = config.load(home)
    with capture_logs() as events:
        spec = PolicyControl().configured_spec(settings, "liquidation")
    assert spec.config == {"bid_share_ppm": 2}
    assert "bid_share_ppm has two values" in events[0]["error"]
    assert "bid_share_ppm has two values" in str(doctor.policies(settings))
