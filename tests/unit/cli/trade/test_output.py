"""A trader without a keeper's home can use order files, and reads prices in dollars."""

import json

import pytest
from typer.testing import CliRunner

from keeper.cli.devnet import control as devnet_control
from keeper.cli.main import app


@pytest.fixture
def open_order(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "trader.key").write_text("12" * 32)

    def run(network):
        env = {"KEEPER_TRADER_KEY": "trader.key", "KEEPER_NETWORK": network}
        arguments = ["trade", "intent", "open", "order.json", "--home", str(tmp_path)]
        return str(CliRunner().invoke(app, arguments, env=env).exception)

    return run


def test_an_order_file_uses_the_network_and_key_of_the_environment(open_order):
    assert "elsewhere.json" in open_order("elsewhere.json")


def test_an_order_file_without_a_network_asks_for_one(open_order):
    assert "set KEEPER_NETWORK" in open_order(None)


def test_a_shock_is_shown_in_dollars_and_as_integers_in_json(tmp_path, monkeypatch):
    async def shock(*_):
        return 3_000 * 10**8, 2_640 * 10**8

    monkeypatch.setattr(devnet_control, "_shock", shock)
    monkeypatch.setattr(devnet_control.control, "read", lambda _: None)
    arguments = ["devnet", "shock", str(tmp_path), "--move", "-12%"]
    assert "$2,640.00" in CliRunner().invoke(app, arguments).output
    assert (
        json.loads(CliRunner().invoke(app, [*arguments, "--json"]).output)["to_e8"] == 2_640 * 10**8
    )
