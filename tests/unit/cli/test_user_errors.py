"""A user's mistake gives a one-line error with the cause, the place and a remedy."""

import json
import stat
import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from keeper.cli import main
from keeper.cli.common.keeper_api import fetch
from keeper.cli.mcp import parse_time
from keeper.cli.network import join
from keeper.cli.run import FlightRecordFiles, start_logging
from keeper.common.errors import ConfigError, LocalError, UnreachableError
from keeper.common.storage.files import replace_file
from keeper.common.units import ChainId, symbol
from keeper.guard.setup.context import GuardContext
from keeper.settings import config
from keeper.settings import home as home_folder
from keeper.settings.keys import address_of
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.models.clearing import NETWORK
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

URL = "http://127.0.0.1:1/key-of-a-provider"


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    (tmp_path / "network.json").write_text(json.dumps(NETWORK.to_json()))
    endpoints = {chain.id: (URL,) for chain in NETWORK.chains}
    file, home = tmp_path / "network.json", tmp_path / "home"
    home_folder.create(
        home,
        file,
        endpoints,
        "word",
        mode="shadow",
        p2p_port=4001,
        http_port=9640,
        work=TEST_KDF_COST,
    )
    return home


def refused(*arguments: object) -> str:
    result = CliRunner().invoke(main.app, [str(argument) for argument in arguments])
    assert isinstance(result.exception, LocalError), result.output or repr(result.exception)
    return str(result.exception)


def test_a_missing_file_gives_no_traceback(
    home: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lost = home / "no" / "folder"
    for arguments in (
        ["network", "committee", "recover", lost],
        ["network", "committee", "card", "--address", "/ip4/203.0.113.7/tcp/4001", "--out", lost],
        ["network", "new", lost, "--chain", "1=" + URL],
        ["backup", "create", lost],
    ):
        at = [] if arguments[1] == "new" else ["--home", home]
        monkeypatch.setattr("sys.argv", ["keeper", *map(str, [*arguments, *at])])
        with pytest.raises(SystemExit, match="1"):
            main.main()
        output = capsys.readouterr().err
        assert "No such file or directory (" + str(lost) in output, arguments


def test_files_that_may_hold_a_provider_key_are_private(home: Path, tmp_path: Path) -> None:
    assert mode(home / "keeper.toml") == 0o600
    plan = tmp_path / "plan.toml"
    CliRunner().invoke(main.app, ["network", "new", str(plan), "--chain", f"1={URL}"])
    assert URL in plan.read_text()
    assert mode(plan) == 0o600
    alone = tmp_path / "alone"
    home_folder.create(
        alone,
        None,
        {ChainId(1): (URL,)},
        "word",
        mode="off",
        p2p_port=None,
        http_port=1,
        work=TEST_KDF_COST,
    )
    (alone / "keeper.toml").chmod(0o640)
    endpoints = {chain.id: (URL,) for chain in NETWORK.chains}
    home_folder.join_network(
        alone, tmp_path / "network.json", endpoints, p2p_port=4001, bootstrap=()
    )
    assert mode(alone / "keeper.toml") == 0o640


def test_an_interrupted_join_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    alone, file = tmp_path / "alone", tmp_path / "network.json"
    file.write_text(json.dumps(NETWORK.to_json()))
    first, *others = (f"{chain.id}={URL}" for chain in NETWORK.chains)
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    init = ["init", str(alone), "--standalone", "--rpc", first, "--quick-keys"]
    assert CliRunner().invoke(main.app, init).exit_code == 0
    rpc = [argument for endpoint in others for argument in ("--rpc", endpoint)]
    arguments = ["network", "join", str(file), "--home", str(alone), *rpc]

    def stop_at_the_network(path: Path, *rest: Any) -> None:
        if path.name == "network.json":
            raise KeyboardInterrupt
        replace_file(path, *rest)

    with monkeypatch.context() as patch:
        patch.setattr("keeper.settings.home.replace_file", stop_at_the_network)
        assert CliRunner().invoke(main.app, arguments).exit_code == 130
    assert CliRunner().invoke(main.app, arguments).exit_code == 0
    settings = config.load(alone)
    assert settings.p2p.listen
    assert settings.endpoints.keys() == {chain.id for chain in NETWORK.chains}
    assert settings.network_file.read_text() == file.read_text()
    assert "in a network already" in refused(*arguments)


def test_a_chain_without_an_endpoint_gives_no_traceback(home: Path) -> None:
    first, file = NETWORK.chains[0].id, home / "keeper.toml"
    file.write_text(file.read_text().replace(f"[chains.{first}]", "[chains.7]"))
    output = refused("network", "vault", "show", "--chain", first, "--home", home)
    assert f"no endpoint for chain {first} ({file}); add [chains.{first}]" in output


def test_committee_setup_validates_its_input_and_uses_the_home(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(home)
    assert "not a TCP multiaddr" in refused(
        "network", "committee", "card", "--home", ".", "--address", "203.0.113.7:4001"
    )
    address = "/ip4/203.0.113.7/tcp/4001"
    card = ["network", "committee", "card", "--home", ".", "--address", f" {address}/p2p/12D3KooW"]
    assert CliRunner().invoke(main.app, card).exit_code == 0
    assert json.loads(Path("card.json").read_text())["listen"] == address
    Path("other.bin").write_bytes(b"\0other")
    assert "cannot recover a share" in refused(
        "network", "committee", "recover", "other.bin", "--home", "."
    )


CCTP = """
[bridges.usdc]
kind = "cctp"
asset = "USDC"
fee_ppm = 200
p95_s = 30
"""
END = """
[bridges.usdc.chains.{chain}]
domain = {domain}
messenger = "0x{domain:040x}"
transmitter = "0x{domain:040x}"
token = "0x{domain:040x}"
"""


@pytest.mark.slow
def test_guard_funds_need_a_bridge_lane(home: Path) -> None:
    first, second = (chain.id for chain in NETWORK.chains)
    with pytest.raises(ConfigError, match="keeper bridge add"):
        GuardContext(home).bridged_sources([(first, symbol("USDC"))])
    ends = END.format(chain=first, domain=3) + END.format(chain=second, domain=6)
    with (home / "keeper.toml").open("a") as file:
        file.write(CCTP + ends)
    GuardContext(home).bridged_sources([(first, symbol("USDC"))])
    with pytest.raises(ConfigError, match=f"no bridge takes USDT .* one of {first}:USDC"):
        GuardContext(home).bridged_sources([(first, symbol("USDT"))])
    with pytest.raises(ConfigError, match="no endpoint"):
        GuardContext(home).bridged_sources([(ChainId(5), symbol("USDC"))])


def test_a_report_without_a_folder_is_refused_before_anything_runs(tmp_path: Path) -> None:
    arguments = ["devnet", "up", "--report", tmp_path / "no" / "report.json"]
    assert "no such folder" in refused(*arguments)
    # the devnet makes its own folder; what is refused next is the price
    assert "is not a valid price change (--shock); use a value from -99% to 1000%" in refused(
        *arguments, "--dir", tmp_path / "no", "--shock", "up"
    )


def test_a_unit_may_be_named_as_systemd_does(home: Path, tmp_path: Path) -> None:
    arguments = [
        "service",
        "install",
        "--home",
        home,
        "--name",
        "mine.service",
        "--units",
        tmp_path,
    ]
    CliRunner().invoke(main.app, [str(argument) for argument in arguments])
    assert (tmp_path / "mine.service").exists()


def test_an_unknown_level_is_named() -> None:
    with pytest.raises(ConfigError, match="no level 'loud'"):
        start_logging("loud", as_json=False, into=None)  # type: ignore[arg-type]


def test_a_restarted_keeper_starts_a_new_record(tmp_path: Path) -> None:
    for names in (["record"], ["record.7"], ["record.7.2"]):
        with ExitStack() as stack:
            record = FlightRecordFiles(tmp_path / "record", stack).open(7)
            assert [Path(record.name).name] == names
    with ExitStack() as stack, pytest.raises(ConfigError, match="no such folder"):
        FlightRecordFiles(tmp_path / "none" / "record", stack)


class Page(QuietHandler):
    """A server that answers every request with 404 and a list of its routes."""

    def do_GET(self) -> None:
        self.reply(404, b"no such page; there are: /livez /readyz\n")


@pytest.fixture
def port() -> Iterator[int]:
    with LoopbackServer(Page) as server:
        yield server.server_port


def test_a_missing_http_route_is_reported(port: int) -> None:
    with pytest.raises(UnreachableError, match="there are: /livez /readyz"):
        fetch("127.0.0.1", port, "/margins")


def test_the_directory_for_proofs_is_created(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("keeper.cli.audit.snapshot.app.ask_keeper", lambda *_: ["proof"])
    monkeypatch.setattr(
        "keeper.cli.audit.snapshot.app.loads", lambda _: SimpleNamespace(tree="state")
    )
    out = home / "new" / "proofs"
    arguments = ["audit", "snapshot", "prove", "0x" + "11" * 20, f"--home={home}", f"--out={out}"]
    assert CliRunner().invoke(main.app, arguments).exception is None
    assert [path.read_text() for path in out.iterdir()] == ["proof"]


def test_a_proof_needs_the_full_account_id(home: Path) -> None:
    output = refused("audit", "snapshot", "prove", "a1b2c3d4e5f6", "--home", home)
    assert "or the 64 digits of an account" in output


def test_a_winter_date_uses_the_winter_utc_offset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
    time.tzset()
    try:
        july = datetime(2026, 7, 1, 12).astimezone()
        assert parse_time("2026-01-05T14:02", july).isoformat() == "2026-01-05T14:02:00+01:00"
    finally:
        monkeypatch.undo()
        time.tzset()


@pytest.mark.slow
def test_a_join_interrupted_before_bonding_still_bonds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    did: list[str] = []
    bonded = [False, False, True]
    keys = SimpleNamespace(address=b"\1" * 20, operator=b"\1" * 32)

    admins: list[str] = []

    def bond(_home: Path, admin: str, _amount: str) -> None:
        admins.append(admin)
        did.append("bond")
        if len(did) == 1:
            raise KeyboardInterrupt

    monkeypatch.setattr(join.control, "read", lambda at: join.control.Control(at, 0, {}, [{}]))
    monkeypatch.setattr(
        join,
        "_create_devnet_home",
        lambda _, home, *options: (home.mkdir(), (home / "keeper.toml").touch()),
    )
    http = SimpleNamespace(host="127.0.0.1", port=1)
    monkeypatch.setattr(join.config, "load", lambda _: SimpleNamespace(http=http, policies={}))
    monkeypatch.setattr(join, "has_bond", AsyncMock(side_effect=bonded))
    monkeypatch.setattr(join, "load", lambda *_: keys)
    monkeypatch.setattr(join.control.Control, "homes", lambda _: [])
    monkeypatch.setattr(join, "fund_newcomer", AsyncMock())
    monkeypatch.setattr(join, "join_bond", AsyncMock(side_effect=bond))
    monkeypatch.setattr(join, "run", lambda **_: did.append("run"))
    for _ in range(3):
        CliRunner().invoke(main.app, ["network", "join", str(tmp_path)])
    assert did == ["bond", "bond", "run", "run"]
    admin_key = tmp_path / "joiner" / join.ADMIN_KEY
    assert mode(admin_key) == 0o600
    assert admins == [admins[0]] * 2
    assert bytes.fromhex(admins[0][2:]) == address_of(join.read_secret(admin_key))


@pytest.mark.slow
def test_a_join_with_a_bond_can_be_repeated_with_the_same_options(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, file = tmp_path / "home", tmp_path / "network.json"
    file.write_text(json.dumps(NETWORK.to_json()))
    first, *others = (f"--rpc={chain.id}={URL}" for chain in NETWORK.chains)
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    monkeypatch.setattr(join, "_post_bond", AsyncMock())
    monkeypatch.setattr(join, "run", lambda **_: None)
    init = ["init", str(home), "--standalone", first, "--quick-keys"]
    assert CliRunner().invoke(main.app, init).exit_code == 0
    arguments = [
        "network",
        "join",
        str(file),
        f"--home={home}",
        "--bond=1",
        "--admin=0x" + "11" * 20,
    ]
    peer = "/ip4/127.0.0.1/tcp/4002/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
    options = [*others, "--address=127.0.0.1", f"--bootstrap={peer}"]
    for _ in range(2):
        assert CliRunner().invoke(main.app, [*arguments, *options]).exception is None
    assert "another --rpc" in refused(*arguments, first + "2")
    assert "another --address" in refused(*arguments, "--address=127.0.0.2")
    assert "another --bootstrap" in refused(
        *arguments, f"--bootstrap={peer.replace('4002', '4003')}"
    )
