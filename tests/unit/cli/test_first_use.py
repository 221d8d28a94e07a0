"""The mistakes of a new user get a message with the cause and a remedy that works."""

import re
import runpy
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from keeper.cli.audit.snapshot.app import _with_unit
from keeper.cli.common import passwords
from keeper.cli.devnet import app as devnet
from keeper.cli.venue import app as venue
from keeper.common.errors import ConfigError
from keeper.settings import keys
from keeper.venues import deployments
from keeper.venues.chain_names import chain_id
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.commands import invoke

RPC = "--rpc=base=http://127.0.0.1:1"
OWNER = "0x" + "11" * 20


def refused(*arguments: object) -> str:
    error = invoke(*arguments).exception
    assert isinstance(error, ConfigError)
    return str(error)


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    assert invoke("init", tmp_path / "home", "--standalone", "--quick-keys", RPC).exit_code == 0
    return tmp_path / "home"


def test_a_mistyped_chain_gets_a_suggestion(tmp_path: Path) -> None:
    text = refused("init", tmp_path, "--standalone", "--rpc=bsae=http://127.0.0.1:1")
    assert text.startswith("'bsae' is not a known chain (--rpc); did you mean base?")


def test_the_chains_of_known_venues_have_names() -> None:
    names = ("ethereum", "bnb", "linea", "gnosis", "plasma", "spark", "prime")
    assert list(map(chain_id, names)) == [1, 56, 59144, 100, 9745, None, None]


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("aave_v3", "name the protocol and its chain: aave_v3@base"),
        ("morpho", "name the protocol and its chain: morpho_blue@base"),
        ("aave@base", "is not a known deployment (--venue); did you mean aave_v3@base?"),
        ("spark@ethereum", "did you mean aave_v3@spark?"),
    ],
)
def test_an_incomplete_venue_gets_its_full_name(home: Path, name: str, remedy: str) -> None:
    assert remedy in refused("guard", "add", OWNER, "--venue", name, "--home", home)


def test_a_wrong_token_names_the_key_that_replaces_it(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    row, parse = deployments.section_of("aave_v3@base"), Mock(wraps=venue.venues_of)
    error = ValueError(f"WETH, {row['tokens']['WETH']}, is not a reserve of this pool")
    monkeypatch.setattr(venue, "session_of", lambda _: AsyncMock())
    monkeypatch.setattr(venue, "on_chain", lambda _settings, _chain, work: work(None))
    monkeypatch.setattr(venue, "open_venue", AsyncMock(side_effect=error))
    monkeypatch.setattr(venue, "venues_of", parse)
    add = "venue", "add", "aave_v3@base", "--home", home
    assert refused(*add).endswith("--set tokens.WETH=0x…")
    refused(*add, "--set", f"tokens.WETH={OWNER}")
    parse.assert_called_with({"base": row | {"tokens": {"WETH": OWNER}}}, "aave_v3@base")


def test_an_unreadable_configuration_gets_a_specific_remedy(home: Path) -> None:
    file = home / "keeper.toml"
    assert "--home takes the directory" in refused("status", "--home", file)
    assert "~/.flowkeeper" in refused("status", "--home", home / "keys")
    file.write_text("[node]\nmode = live\n")
    assert refused("mode", "--home", home).endswith('write mode = "…"')
    file.write_text("[chains.1]\nrpc = [https://rpc.example/secret]\n")
    text = refused("mode", "--home", home)
    assert text.endswith('write rpc = ["…"]')
    assert "secret" not in text


def test_without_a_terminal_the_password_is_piped_or_configured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("KEEPER_PASSWORD", raising=False)
    monkeypatch.setattr(passwords, "_has_terminal", lambda: False)
    command = ("init", tmp_path / "home", "--standalone", "--quick-keys", RPC)
    assert refused(*command).endswith("set KEEPER_PASSWORD or give --password-file")
    assert invoke(*command, input="piped\npiped\n").exit_code == 0
    assert len(keys.load(tmp_path / "home" / "keys", "piped").operator) == 32


def test_the_documented_script_changes_the_password(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = Path(__file__).parents[3] / "docs/how-to/manage-keys.md"
    (script,) = re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)
    (home / "script.py").write_text(script)
    (home / "keys" / "group-1.bin").write_bytes(b"public")
    answers = iter(("word", "new", "new"))
    monkeypatch.setattr("getpass.getpass", lambda _: next(answers))
    monkeypatch.setattr("p2p.frost.keyfile.encrypt.__defaults__", (TEST_KDF_COST,))
    monkeypatch.chdir(home)
    runpy.run_path("script.py")
    assert keys.load(home / "keys.new", "new") == keys.load(home / "keys", "word")
    assert (home / "keys.new" / "group-1.bin").read_bytes() == b"public"


def test_the_help_describes_every_scenario() -> None:
    text = " ".join(invoke("devnet", "up", "--help").stdout.split())
    for name, scenario in devnet.SCENARIOS.items():
        assert f"{name}: {scenario.summary}" in text
    assert "did you mean guard?" in refused("devnet", "up", "--scenario", "gaurd")


@pytest.mark.parametrize("command", ["status", "down", "shock --move -5%", "advance --by 1h"])
def test_devnet_commands_take_the_directory_in_both_forms(tmp_path: Path, command: str) -> None:
    words = ("devnet", *command.split())
    assert refused(*words, "--dir", tmp_path) == refused(*words, tmp_path)
    assert (
        invoke(*words).exit_code == invoke(*words, tmp_path, "--dir", tmp_path / "b").exit_code == 2
    )


@pytest.mark.slow
@pytest.mark.parametrize("command", ["guard backtest", "policy backtest"])
def test_a_backtest_needs_a_file_or_a_scenario(command: str) -> None:
    done = invoke(*command.split())
    assert done.exit_code == 2
    assert "--scenario sample" in done.stderr


def test_proven_amounts_have_units() -> None:
    assert _with_unit("equity", -1_665_175_268) == ("equity", "-1,665.175268 USD")
    assert _with_unit("imr_uusd", 5) == ("initial margin", "0.000005 USD")
    assert _with_unit("healthPpm", 1_250_000) == ("health", "1.250000")
