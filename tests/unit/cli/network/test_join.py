"""`keeper network join` applies its connection options to a new devnet home, or refuses them."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from keeper.cli.network import join
from keeper.devnet import launch
from keeper.devnet.control import Control
from keeper.devnet.nodes.litecoind import CHAIN
from keeper.settings import config
from keeper.settings.sections import LightClientConfig, Root, Version
from tests.unit.cli.trade.bitcoin_network import SPEC

HUB_URL, PROXY = "http://127.0.0.1:1", "http://127.0.0.1:4"
PEER = "/ip4/127.0.0.1/tcp/5/p2p/12D3KooWD3eckifWpRn9wQpMG9R9hX3sD158z7EqHWmweQAJU5SA"


@pytest.fixture
def run_join(tmp_path, monkeypatch):
    (tmp_path / "network.json").write_text(json.dumps(SPEC.to_json()))
    (tmp_path / "password").write_text(join.PASSWORD)
    daemons = ("http://127.0.0.1:2", "http://127.0.0.1:3")
    running = Control(tmp_path, 0, {"1": HUB_URL}, [{"address": PEER}], daemons)
    monkeypatch.setattr(join.control, "read", lambda folder: running)
    monkeypatch.setattr(join, "has_bond", AsyncMock(return_value=True))
    monkeypatch.setattr(join, "run", lambda **options: None)
    return lambda *options: CliRunner().invoke(join.app, [str(tmp_path), *options]).exception


@pytest.mark.slow
def test_rpc_replaces_the_devnets_endpoints_of_one_chain(run_join, tmp_path):
    assert run_join("--rpc", f"{CHAIN}={PROXY}") is None
    assert config.load(tmp_path / "joiner").endpoints == {1: (HUB_URL,), CHAIN: (PROXY,)}
    assert run_join("--rpc", f"{CHAIN}={PROXY}") is None
    assert run_join() is None
    assert "another --rpc" in str(run_join("--rpc", f"1={PROXY}"))


@pytest.mark.slow
def test_rpc_for_an_unknown_chain_creates_no_home(run_join, tmp_path):
    assert "no chain 77" in str(run_join("--rpc", f"77={PROXY}"))
    assert not (tmp_path / "joiner").exists()


@pytest.mark.slow
def test_a_joiner_uses_the_devnets_light_clients(run_join, tmp_path):
    root = Root.parse("0x" + "11" * 32)
    client = LightClientConfig(
        "http://127.0.0.1:6", root, 1, root, {0: Version.parse("0x00000001")}
    )
    sections = launch._light_client_sections(SimpleNamespace(light_clients={1: client}))
    (tmp_path / launch.LIGHT_CLIENTS).write_text(sections)
    assert run_join() is None
    assert config.load(tmp_path / "joiner").light_client == {1: client}


@pytest.mark.slow
def test_a_routing_policy_gets_the_filler_of_its_backtest(run_join, tmp_path):
    assert run_join("--policy", "routing") is None
    joiner = config.load(tmp_path / "joiner")
    assert (joiner.policies["filling"], joiner.mode_of("filling")) == ("filling", "live")
