"""A trader's commands with only their required options."""

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError
from tests.integration.trader.venue_steps import ETH, net, sizes
from tests.support.chains.trader_chains import HUB, USD, VENUE
from tests.support.chains.trader_venues import client, folder

__all__ = ["client", "folder", "net"]
pytestmark = pytest.mark.anvil


@pytest.fixture
def trade(net, folder, tmp_path, monkeypatch):
    """Run a command of a trader who has deposited $2,000 on the hub."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    files = "--network", str(folder), "--key", str(folder / "key")
    return lambda line: CliRunner().invoke(
        app, ["trade", *line.split(), *files], catch_exceptions=False
    )


def in_wallets(client):
    return sum(row.wallet for row in client.show().balances)


def in_vaults(client):
    return sum(row.deposited for row in client.show().balances)


def test_an_account_trades_and_withdraws(client, trade):
    assert trade(f"account credit 500 --chain {VENUE}").exit_code == 0
    assert trade(f"account order ETH-USD 1 --chain {VENUE}").exit_code == 0
    assert sum(sizes(client).values()) == ETH
    assert trade("intent hold ETH-USD 2 --yes").exit_code == 0
    assert sum(sizes(client).values()) == 2 * ETH
    before = in_wallets(client)
    assert trade(f"account withdraw 100 --chain {HUB}").exit_code == 0
    assert in_wallets(client) == before + 100 * USD


@pytest.mark.parametrize("command", ["deliver", "withdraw"])
def test_a_transfer_locks_little_more_than_it_delivers(client, trade, command):
    before = in_wallets(client) + in_vaults(client)
    assert trade(f"intent {command} 1000 --chain {VENUE} --yes --no-wait").exit_code == 0
    locked = before - in_wallets(client) - in_vaults(client)
    assert 1_000 * USD < locked < 1_010 * USD


def test_a_protection_without_any_means_is_refused(net, trade):
    net[0].order("ETH-USD", 1, chain=VENUE)
    with pytest.raises(ConfigError, match="--budget"):
        trade("intent protect 1.5 --yes")
