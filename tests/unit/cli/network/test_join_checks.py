"""`init` and `join` find the mistakes that would stop a keeper before its bond is posted."""

import json
from unittest.mock import AsyncMock, Mock

import pytest
from typer.testing import CliRunner

from keeper.cli import main
from keeper.cli.network import join
from keeper.node import supervisor
from keeper.node.doctor import home as checks
from keeper.settings import config
from tests.support.models.clearing import NETWORK

PEER = "/ip4/127.0.0.1/tcp/4002/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"
INIT = [
    "init",
    "home",
    "--quick-keys",
    *(f"--rpc={c.id}=http://127.0.0.1:1" for c in NETWORK.chains),
]
JOIN = ["network", "join", "network.json", "--home=home", "--bond=1", "--admin=0x" + "11" * 20]


def error_of(*arguments):
    return str(CliRunner().invoke(main.app, arguments).exception or "")


@pytest.fixture(autouse=True)
def bond(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    (tmp_path / "network.json").write_text(json.dumps(NETWORK.to_json()))
    for name in ("has_bond", "join_bond"):
        monkeypatch.setattr(join, name, AsyncMock(return_value=False))
    monkeypatch.setattr(join, "run", Mock())
    monkeypatch.setattr(checks, "_bind_error", lambda *_: None)
    monkeypatch.setattr(checks, "isolation", Mock())
    return join.join_bond


@pytest.mark.slow
def test_a_pasted_address_is_trimmed(tmp_path, bond):
    assert not error_of(*INIT, "--network=network.json", f"--bootstrap= {PEER} \r")
    file = tmp_path / "home/keeper.toml"
    assert f'"{PEER}"' in file.read_text()
    file.write_text(file.read_text().replace('"/ip4', '" /ip4'))
    p2p = config.load(file.parent).p2p
    assert (p2p.listen, p2p.bootstrap) == ("/ip4/127.0.0.1/tcp/4001", (PEER,))
    assert not error_of(*JOIN, f"--bootstrap={PEER} ")
    bond.assert_called_once()


@pytest.mark.parametrize("peer", ["127.0.0.1:4002", "/ip4/127.0.0.1/tcp/4002", PEER[:-9]])
def test_an_invalid_bootstrap_option_is_not_stored(tmp_path, peer):
    option, message = f"--bootstrap={peer}", f"p2p.bootstrap has {peer!r}"
    assert message in error_of(*INIT, "--network=network.json", option)
    assert not error_of(*INIT, "--standalone")
    assert message in error_of(*JOIN, option)
    assert config.load(tmp_path / "home").standalone


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("tcp/4002", "udp/4002", "p2p.bootstrap has"),
        ("tcp/4001", "tcp/port", "p2p.listen has"),
        ("# announce = []", 'announce = ["host"]', "p2p.announce has"),
        ('"pacing"', '"missing"', "missing"),
    ],
)
@pytest.mark.slow
def test_no_bond_is_posted_with_invalid_settings(tmp_path, bond, old, new, message):
    assert not error_of(*INIT, "--network=network.json", f"--bootstrap={PEER}")
    file = tmp_path / "home/keeper.toml"
    file.write_text(file.read_text().replace(old, new))
    error = error_of(*JOIN)
    assert all(part in error for part in ("no bond was posted", message, "keeper.toml"))
    bond.assert_not_called()


@pytest.mark.slow
def test_no_bond_is_posted_if_the_keeper_cannot_run(tmp_path, monkeypatch, bond):
    assert not error_of(*INIT, "--network=network.json")
    assert "--log-level" in error_of(*JOIN, "--log-level=loud")
    with supervisor.locked(tmp_path / "home"):
        assert "another keeper process" in error_of(*JOIN)
    monkeypatch.setattr(checks, "_bind_error", lambda *_: OSError(98, "in use"))
    assert "cannot listen on" in error_of(*JOIN)
    bond.assert_not_called()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tuned", "policy"), [("", "pacing"), ("[policy.liquidation]\nmin_profit = 5\n", "closer")]
)
def test_an_untuned_standalone_keeper_joins_with_a_members_policy(tmp_path, bond, tuned, policy):
    assert not error_of(*INIT, "--standalone")
    file = tmp_path / "home/keeper.toml"
    file.write_text(f"{file.read_text()}\n{tuned}")
    assert config.load(file.parent).policies["liquidation"] == "closer"
    error_of(*JOIN, f"--bootstrap={PEER}")
    joined = config.load(file.parent)
    assert (joined.standalone, joined.policies["liquidation"]) == (False, policy)
