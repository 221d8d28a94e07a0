"""Commands do not mistake the keeper of another home, on the same port, for their own."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.cli import doctor, main
from keeper.cli.common.keeper_api import PortTakenError, ask_keeper
from keeper.node.doctor.finding import Grade
from keeper.node.supervisor import locked
from keeper.settings import config
from keeper.settings import home as home_folder
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.models.clearing import NETWORK
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler


@pytest.fixture
def status() -> dict[str, object]:
    return {"version": "0.2.0", "health": {"ready": True, "reasons": []}, "peers": []}


@pytest.fixture
def home(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: dict[str, object]
) -> Iterator[Path]:
    """A home whose HTTP port answers every request with `status`."""

    class Page(QuietHandler):
        def do_GET(self) -> None:
            self.reply(200, json.dumps(status).encode())

    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    monkeypatch.setenv("KEEPER_HOME", str(tmp_path / "default" / "home"))
    (tmp_path / "network.json").write_text(json.dumps(NETWORK.to_json()))
    with LoopbackServer(Page) as server:
        home_folder.create(
            tmp_path / "home", tmp_path / "network.json",
            {chain.id: ("http://127.0.0.1:1",) for chain in NETWORK.chains}, "word",
            mode="shadow", p2p_port=4001, http_port=server.server_port, work=TEST_KDF_COST,
        )  # fmt: skip
        yield tmp_path / "home"


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "status",
        "status --json",
        "top --once",
        "network peers",
        f"audit snapshot prove 0x{'11' * 20}",
        f"portfolio 0x{'11' * 20} --venue flowkeeper",
    ],
)
def test_a_command_refuses_the_answer_of_another_keeper(home: Path, command: str) -> None:
    done = CliRunner().invoke(main.app, [*command.split(), f"--home={home}"])
    assert isinstance(done.exception, PortTakenError)
    assert f"no keeper is running in {home}" in str(done.exception)
    assert done.stdout == ""


@pytest.mark.slow
def test_doctor_fails_and_names_the_other_keeper(home: Path) -> None:
    findings = {finding.check: finding for finding in doctor.examine(home, offline=True)}
    assert findings["running"].grade is findings["http_port"].grade is Grade.FAILURE
    assert "the keeper of another home" in findings["running"].message


def test_the_answer_counts_only_while_the_home_is_locked(home: Path, status: object) -> None:
    with locked(home):
        assert ask_keeper(config.load(home)) == status
    with pytest.raises(PortTakenError):
        ask_keeper(config.load(home))


def test_init_warns_of_a_shared_port_and_a_dead_endpoint(home: Path) -> None:
    port, second = config.load(home).http.port, home.with_name("second")
    options = ["--standalone", "--quick-keys", "--rpc=base=http://127.0.0.1:1"]
    done = CliRunner().invoke(main.app, ["init", str(second), *options, f"--http-port={port}"])
    assert done.exit_code == 0
    assert f"the home {home} also has HTTP port {port}" in done.stderr
    assert "no endpoint of base (8453) answers" in done.stderr
    assert f"keeper venue add VENUE --home {second}" in done.stdout


def test_the_advice_to_start_a_keeper_names_its_home(home: Path) -> None:
    second = home.with_name("my keeper")
    options = ["--standalone", "--quick-keys", "--rpc=base=http://127.0.0.1:1", "--http-port=1"]
    assert CliRunner().invoke(main.app, ["init", str(second), *options]).exit_code == 0
    done = CliRunner().invoke(main.app, ["status", f"--home={second}"])
    assert str(done.exception).endswith(f"start it with `keeper run --home '{second}'`")


def test_init_names_an_existing_keeper_and_the_option_of_a_bad_url(home: Path) -> None:
    def error(folder: Path) -> str:
        arguments = ["init", str(folder), "--standalone", "--rpc=base=127.0.0.1:1"]
        return str(CliRunner().invoke(main.app, arguments).exception)

    assert f"a keeper exists there ({home})" in error(home)
    assert "`keeper init DIR`" in error(home)
    assert "the path of a socket (--rpc)" in error(home.with_name("second"))


def test_risk_reads_the_tick_file_of_the_home_by_default(home: Path) -> None:
    done = CliRunner().invoke(main.app, ["audit", "risk", f"--home={home}"])
    assert str(home / "tick") in str(done.exception)
