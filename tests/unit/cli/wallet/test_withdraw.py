"""`keeper wallet withdraw` selects the right balances, and keeps the gas for the rest."""

from dataclasses import replace

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.cli.wallet import withdraw
from keeper.cli.wallet.claims import collectable, margin_balances
from keeper.common.errors import ConfigError
from keeper.network.claims import ClaimKind, KeeperClaim
from keeper.network.margin_requests import MarginRequest
from keeper.node.wallet_token import WalletToken
from keeper.settings import keys
from keeper.standalone.holdings import ROLE_BY_ACCOUNT_NAME, AccountBalances
from keeper.standalone.withdrawal import select_transfers
from keeper.transactions.signing.accounts import account_of


@pytest.mark.parametrize(
    ("token", "chains"), [("ETH", [8453]), ("pol", [137]), ("native", [8453, 137, 31501])]
)
def test_a_symbol_selects_the_gas_token_only_on_its_chains(token, chains):
    weth = ((WalletToken(bytes(20), "WETH", 18), 1),)
    holdings = [AccountBalances("guard", bytes(20), chain, 5, weth) for chain in (8453, 137, 31501)]
    selected = [
        (step.holding.chain, step.token) for step in select_transfers(holdings, token, "all")
    ]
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


OWNER, USDC = b"o" * 20, WalletToken(b"u" * 20, "USDC", 6)
MARGIN = KeeperClaim(ClaimKind.MARGIN, "operator", 1, USDC, 5 * 10**6, "", b"vault")


@pytest.mark.parametrize(
    ("token", "has_claims", "sent"),
    [("", True, [7]), ("", False, [10, 2]), ("native", True, [10, 2])],
)
def test_gas_stays_while_something_remains_to_be_collected(token, has_claims, sent):
    holdings = [AccountBalances("operator", bytes(20), 1, wei, recommended=3) for wei in (10, 2)]
    assert [
        step.units for step in select_transfers(holdings, token, "all", has_claims=has_claims)
    ] == sent


def test_an_open_request_is_replaced_only_for_another_recipient():
    requested = replace(MARGIN, request=MarginRequest(1, b"vault", USDC.address, 1, OWNER, 1, 1))
    assert collectable([requested], OWNER) == []
    assert collectable([requested], b"x" * 20) == [requested]


def test_the_collateral_of_open_positions_is_not_requested():
    assert (
        collectable([MARGIN, KeeperClaim(ClaimKind.POSITIONS, "operator", 2, USDC, 0, "")], OWNER)
        == []
    )


def test_an_amount_must_fit_one_margin_balance():
    assert [claim.units for claim in margin_balances([MARGIN], "usdc", "1.5")] == [1_500_000]
    with pytest.raises(ConfigError, match="only 5 USDC"):
        margin_balances([MARGIN], "", "6")
    with pytest.raises(ConfigError, match="exactly one balance"):
        margin_balances([MARGIN, replace(MARGIN, chain=2)], "", "1")
