"""Amounts as people type them are accepted where they have one meaning."""

import pytest
from typer.testing import CliRunner

from keeper.cli.common.amounts import exact_units
from keeper.cli.main import app
from keeper.cli.network.bond import parse_wei
from keeper.cli.trade.bitcoin import parse_coins
from keeper.common.errors import ConfigError
from keeper.common.units import symbol
from keeper.settings.network import Token
from keeper.trader.account.arguments import token_units


def test_a_dollar_sign_is_accepted_for_dollar_tokens_only():
    assert token_units("$1,000", Token(symbol("USDC"), bytes(20), 6)) == 1_000_000_000
    with pytest.raises(ConfigError, match="not an amount"):
        token_units("$100", Token(symbol("ETH"), bytes(20), 6))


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
