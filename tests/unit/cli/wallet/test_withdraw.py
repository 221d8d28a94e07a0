"""`keeper wallet withdraw` finds the gas token by its symbol, and names an own recipient."""

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.cli.wallet import withdraw
from keeper.node.holdings import ROLE_BY_ACCOUNT_NAME, AccountBalances, WalletToken
from keeper.settings import keys
from keeper.transactions.accounts import account_of


@pytest.mark.parametrize(
    ("token", "chains"), [("ETH", [8453]), ("pol", [137]), ("native", [8453, 137, 31501])]
)
def test_a_symbol_selects_the_gas_token_only_on_its_chains(token, chains):
    weth = ((WalletToken(bytes(20), "WETH", 18), 1),)
    holdings = [AccountBalances("guard", bytes(20), chain, 5, weth) for chain in (8453, 137, 31501)]
    selected = [(step.holding.chain, step.token) for step in withdraw.plan(holdings, token, "all")]
    assert selected == [(chain, withdraw.NATIVE) for chain in chains]


@pytest.mark.parametrize("options", [[], ["--account", "guard"]])
def test_the_guards_own_address_is_named_as_the_cause(tmp_path, monkeypatch, options):
    env = {"KEEPER_HOME": str(tmp_path / "home"), "KEEPER_PASSWORD": "secret"}
    init = ["init", "--standalone", "--quick-keys", "--rpc=base=http://127.0.0.1:1"]
    assert CliRunner().invoke(app, init, env=env).exit_code == 0
    guard = account_of(keys.load(tmp_path / "home/keys", "secret"), ROLE_BY_ACCOUNT_NAME["guard"])

    async def only_the_guard_has_funds(_session, _settings, accounts, *__):
        return [AccountBalances(name, at, 8453, int(at == guard)) for name, at in accounts.items()]

    monkeypatch.setattr(withdraw, "read_holdings", only_the_guard_has_funds)
    done = CliRunner().invoke(app, ["wallet", "withdraw", "0x" + guard.hex(), *options], env=env)
    assert "the recipient is this keeper's own guard account" in str(done.exception)
