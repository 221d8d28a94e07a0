"""Amounts as people type them are accepted where they have one meaning."""

from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from keeper.cli.common.amounts import exact_units
from keeper.cli.main import app
from keeper.cli.network.bond import parse_wei
from keeper.cli.trade.bitcoin import parse_coins
from keeper.common.errors import ConfigError
from keeper.common.units import symbol
from keeper.settings.network import Token
from keeper.trader import Client
from keeper.trader.connection.errors import RefusedError
from keeper.trader.vault import balances as vault
from keeper.trader.vault import cash_out
from tests.support.models.statements import statement_of


def withdrawn(monkeypatch, amount, asset="USDC", balances=()):
    client = Client.__new__(Client)
    client._check = True
    client.connection = SimpleNamespace(
        account=bytes(32),
        signer=object(),
        owner=b"\x11" * 20,
        chain=lambda number: SimpleNamespace(id=number),
        token=lambda _chain, name: Token(symbol(name), bytes(20), 6),
        read=lambda _chain, index, *_: (balances[index],),
    )
    monkeypatch.setattr(vault, "vaults", lambda *_: range(len(balances)))
    monkeypatch.setattr(
        cash_out,
        "read_statement",
        lambda *_, **__: SimpleNamespace(legs=(), traded=(), sealed=statement_of([]).sealed),
    )
    monkeypatch.setattr(vault, "request_withdrawal", lambda *arguments, check: arguments[3])
    return client.withdraw(amount, asset, chain=1, to="0x" + "11" * 20, wait=False)


def test_a_dollar_sign_is_accepted_for_dollar_tokens_only(monkeypatch):
    assert withdrawn(monkeypatch, "$1,000") == 1_000_000_000
    with pytest.raises(ConfigError, match="not an amount"):
        withdrawn(monkeypatch, "$100", "ETH")


def test_the_amount_all_withdraws_from_the_only_vault_with_a_balance(monkeypatch):
    assert withdrawn(monkeypatch, "all", balances=(0, 7)) == 7
    with pytest.raises(RefusedError, match="no USDC"):
        withdrawn(monkeypatch, "all", balances=(0,))
    with pytest.raises(RefusedError, match="several vaults"):
        withdrawn(monkeypatch, "all", balances=(1, 7))


def test_the_faucet_accepts_thousands_separators(tmp_path):
    for text in ("5,00", "0", "1.5", "-1", str(10**13)):
        assert CliRunner().invoke(app, ["devnet", "fund", "--amount", text]).exit_code == 2
    for amount in ([], ["--amount", "5,000"]):
        result = CliRunner().invoke(app, ["devnet", "fund", "--dir", str(tmp_path), *amount])
        assert "either an address" in str(result.exception)


@pytest.mark.parametrize("size", ["-1", "-0.5"])
def test_a_negative_size_names_the_flag_for_a_short(size):
    result = CliRunner().invoke(app, ["trade", "account", "order", "ETH-USD", size])
    assert result.exit_code == 2
    assert "--short" in result.output


@pytest.mark.parametrize(
    ("text", "units"),
    [(" 2.5 ", 250), ("1_0", 1000), ("1e-2", 1), ("-1", -100), ("0", 0), ("1,500", 150_000)]
    + [(text, None) for text in ("0.001", "1,50", "nan", "inf", "", "1e99999", "1e9999999")],
)
def test_a_decimal_is_converted_exactly_or_not_at_all(text, units):
    assert exact_units(text, 2) == units


@pytest.mark.parametrize("parse", [parse_wei, parse_coins])
def test_a_comma_that_may_be_decimal_is_refused_for_ether_and_bitcoin(parse):
    with pytest.raises(ConfigError, match="not a valid amount"):
        parse("1,500")
    assert parse("1,500.0") == parse("1500")
