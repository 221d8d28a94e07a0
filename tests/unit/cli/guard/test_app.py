"""The guard's commands read untidy options, and report a keeper that is not running."""

import json

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError
from keeper.guard.doctor import grade_account
from keeper.guard.protection import AccountProtection, ProtectionState
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.options import parse_source, settings_of
from keeper.guard.status import AccountStatus
from keeper.node.doctor.finding import Grade
from keeper.settings import keys
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import account_of
from keeper.transactions.signing.addresses import account_addresses


def test_venues_and_assets_are_read_in_any_letter_case(tmp_path):
    rpc = [f"--rpc={name}=http://127.0.0.1:1" for name in ("base", "arbitrum")]
    arguments = ["init", str(tmp_path / "home"), "--standalone", "--quick-keys", *rpc]
    assert CliRunner().invoke(app, arguments, env={"KEEPER_PASSWORD": "secret"}).exit_code == 0
    guard = GuardContext(tmp_path / "home")
    assert guard.propose_venue("Aave_V3@Base") == guard.section("BASE") == "base"
    assert guard.bridged_sources([parse_source("Arbitrum:usdc")]) == (parse_source("42161:USDC"),)
    with pytest.raises(ConfigError, match="no bridge takes"):
        guard.bridged_sources([parse_source("arbitrum:USDC.e")])


def test_a_limit_with_a_thousands_point_is_not_read_as_five_dollars():
    with pytest.raises(ConfigError, match="ambiguous"):
        settings_of(None, None, "5.000")
    assert settings_of("1.250", None, "5,000.50").daily_limit == 5_000_500_000


@pytest.mark.parametrize("state", [ProtectionState.PROTECTED, ProtectionState.RESCUING])
def test_doctor_reports_an_account_without_a_running_keeper_as_unprotected(state):
    account = GuardedAccount(bytes(20), "base", settings_of(None, None, None))
    status = AccountStatus(account, AccountProtection(state, "the funds suffice"))
    stopped = grade_account(status, "", live=True, running=False)
    assert stopped.grade is Grade.WARNING
    assert "is unprotected: no keeper is running" in stopped.message
    assert f"is {state.value}" in grade_account(status, "", live=True, running=True).message


def test_addresses_need_no_password_unless_they_or_the_key_have_changed(tmp_path, monkeypatch):
    monkeypatch.delenv("KEEPER_PASSWORD", raising=False)
    for name in ("home", "other"):
        arguments = ["init", str(tmp_path / name), "--standalone", "--quick-keys"]
        arguments.append("--rpc=base=http://127.0.0.1:1")
        assert CliRunner().invoke(app, arguments, env={"KEEPER_PASSWORD": "secret"}).exit_code == 0
    settings = GuardContext(tmp_path / "home").settings
    own_keys = keys.load(settings.keys, "secret")
    assert account_addresses(settings) == {role: account_of(own_keys, role) for role in SenderRole}
    file = settings.keys / "addresses.json"
    original = file.read_text()
    file.write_text(json.dumps(json.loads(original) | {"settlement": "0x" + "12" * 20}))
    with pytest.raises(ConfigError, match="no password"):
        account_addresses(settings)
    file.write_text(original)
    (tmp_path / "other/keys/operator.key").replace(settings.keys / "operator.key")
    with pytest.raises(ConfigError, match="no password"):
        account_addresses(settings)


def test_the_help_of_add_states_only_defaults_that_apply():
    shown = CliRunner().invoke(app, ["guard", "add", "--help"], env={"COLUMNS": "400"}).output
    assert "[default: 10000]" not in shown
    assert "[default: 0]" not in shown
    assert "a loan's whole debt" in shown
