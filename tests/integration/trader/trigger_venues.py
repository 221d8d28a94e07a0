"""Two real venues with triggers, and the client and commands that set them."""

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.trader import Client
from tests.support.chains.trader_chains import HUB, KEY, OTHER_VENUE, VENUE, running_chains
from tests.support.chains.trader_venues import served

E8 = 10**8


@pytest.fixture(scope="module")
def folder(anvil_binary, tmp_path_factory):
    directory = tmp_path_factory.mktemp("net")
    chains = HUB, VENUE, OTHER_VENUE
    with running_chains(anvil_binary, directory, chains, ("ETH-USD", "BTC-USD")):
        yield directory


@pytest.fixture
def said():
    return []


@pytest.fixture
def net(folder, tmp_path, monkeypatch, said):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with served(folder, Client(folder, KEY, timeout=60, progress=said.append), 2_000) as both:
        yield both


@pytest.fixture
def run(folder):
    def command(line):
        files = ["--network", str(folder), "--key", str(folder / "key")]
        return CliRunner().invoke(app, ["trade", *line.split(), *files], catch_exceptions=False)

    return command


def stored(client):
    triggers = (one for position in client.show().positions for one in position.triggers)
    return {(one.chain, one.kind): one.price_e8 // E8 for one in triggers}


def change(client, **terms):
    return client.execute(client.plan_triggers("ETH-USD", **terms))
