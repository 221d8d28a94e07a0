"""`keeper trade solvency`, from a node's margins to a reader and an auditor."""

import json
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.cli.trade import solvency as standing
from keeper.contracts import selector
from keeper.flows.standing import margin_table
from keeper.flows.standing.margin_table import json_parts
from tests.support import commands
from tests.support.models.sealed_accounts import GROUP_KEY, NETWORK, VIEW, sheet, trader

KEY = f"0x{GROUP_KEY:064x}"

READER = ("--reader", "A Lender")


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(standing.config, "load", lambda home: type("Home", (), {"http": HTTP}))
    table = sheet(60)
    monkeypatch.setattr(margin_table, "ROWS_PER_PART", 7)
    text = "".join(json_parts(table.sealed, table.rows, table.owners))
    monkeypatch.setattr(standing, "ask_keeper", lambda *_: json.loads(text))


class HTTP:
    host, port = "127.0.0.1", 1


@pytest.fixture
def dated(monkeypatch: pytest.MonkeyPatch) -> tuple[str, ...]:
    """The options that verify a statement without a challenge, two hours after its view."""
    clock = SimpleNamespace(id=NETWORK, genesis_time_ms=1_800_000_000_000, tick_ms=1_000)
    monkeypatch.setattr(standing.descriptor, "load", lambda path: clock)
    monkeypatch.setattr("time.time", lambda: 1_800_000_000 + VIEW + 7_200)
    return "--group-key", KEY, "--network", "n.json", *READER


run = partial(commands.invoke, app=standing.app)


def ask(folder: Path, *more: object) -> Any:
    claim = ("--equity", 250_000, "--health", 1.3, "--reader", "A Lender", *more)
    return run("ask", folder, *claim, "--json")


@pytest.mark.usefixtures("node")
def test_a_statement_is_requested_proven_verified_and_opened(tmp_path: Path, dated) -> None:
    folder, out, signed = tmp_path / "s", tmp_path / "file.json", tmp_path / "signature"
    request = ask(folder)
    assert json.loads(request.stdout)["stand so well"] == 20
    assert (folder / "sign.json").stat().st_mode & 0o077 == 0
    typed = json.loads((folder / "sign.json").read_text())
    result = Account.sign_message(encode_typed_data(full_message=typed), trader(7).secret)
    signed.write_text("0x" + result.signature.hex().removeprefix("0x") + "\r\n")
    proved = run("prove", folder, "--out", out, "--signature", signed, "--json")
    assert json.loads(proved.stdout)["one of"] == 20, proved.output
    checked = run("verify", out, *dated, "--json")
    assert (checked.exit_code, json.loads(checked.stdout)["valid"]) == (0, True)
    opened = json.loads(run("open", out, "--signature", signed, "--json").stdout)
    account = next(a for a, o in sheet(60).owners.items() if o.key == trader(7).public_key.format())
    assert opened["account"] == "0x" + account.hex()
    shown = run("open", out, "--signature", signed).stdout
    assert all(text in shown for text in ("$", "A Lender", "does not check the seal"))
    other = run("verify", out, "--group-key", "0x" + "11" * 32)
    assert other.exit_code == 1
    assert "another key" in other.stderr


@pytest.mark.slow
@pytest.mark.usefixtures("node")
def test_bad_input_is_named(tmp_path: Path) -> None:
    assert "not a health factor" in ask(tmp_path / "s", "--health", "inf").stderr
    for arguments, says in (
        (("--equity", 251_000), "round equity"),
        (("--health", 1.33), "round health"),
        (("--reader", ""), "name the reader"),
    ):
        result = ask(tmp_path / "s", *arguments)
        assert says in str(result.exception)
    (tmp_path / "none").write_text("hello")
    assert "not a statement" in str(run("verify", tmp_path / "none", "--group-key", KEY).exception)
    result = run("prove", tmp_path, "--out", tmp_path / "f", "--browser")
    assert "cannot read sign.json and margins.json" in str(result.exception)


def proven(folder: Path, *more: object) -> Path:
    assert ask(folder, *more).exit_code == 0
    typed = json.loads((folder / "sign.json").read_text())
    result = Account.sign_message(encode_typed_data(full_message=typed), trader(7).secret)
    (folder / "signature").write_text(result.signature.hex())
    run("prove", folder, "--out", folder / "file.json", "--signature", folder / "signature")
    return folder / "file.json"


@pytest.mark.slow
@pytest.mark.usefixtures("node")
def test_the_reader_checks_holder_challenge_and_age(tmp_path, monkeypatch) -> None:
    clock = SimpleNamespace(id=NETWORK, genesis_time_ms=1_800_000_000_000, tick_ms=1_000)
    monkeypatch.setattr(standing.descriptor, "load", lambda path: clock)
    monkeypatch.setattr("time.time", lambda: 1_800_000_000 + VIEW + 7_200)
    file = proven(tmp_path, "--holder", "A Fund", "--challenge", "7f3a")

    def verify(*options):
        done = run("verify", file, "--group-key", KEY, "--network", "n.json", *options, "--json")
        result = json.loads(done.stdout)
        assert done.exit_code == (not result["valid"])
        return result

    result = verify("--holder", "A Fund", "--challenge", "7f3a", "--max-age", "2h")
    assert (result["valid"], result["date"], result["lacks"]) == (
        True,
        "2027-01-15T09:23:20+00:00",
        [],
    )
    assert "older than" in verify("--max-age", "119m")["fault"]
    assert "its challenge is '7f3a'" in verify("--challenge", "other")["fault"]
    assert "its reader is" in verify("--reader", "Another Lender")["fault"]
    assert "may be a copy" in verify("--holder", "A Fund")["fault"]
    assert "give the --challenge" in run("verify", file, "--group-key", KEY, *READER).stderr
    assert verify(*READER)["valid"]
    monkeypatch.setattr("time.time", lambda: 1_800_000_000 + VIEW + 86_401)
    assert "older than" in verify(*READER)["fault"]
    assert verify("--challenge", "7f3a")["valid"]
    clock.id = bytes(32)
    assert "another network" in verify()["fault"]


@pytest.mark.usefixtures("node")
def test_a_statement_without_holder_verifies_with_warnings(tmp_path: Path, dated) -> None:
    file = proven(tmp_path)
    result = json.loads(run("verify", file, *dated, "--json").stdout)
    assert (result["valid"], result["lacks"]) == (True, ["holder", "challenge"])
    assert "names no holder" in run("verify", file, *dated).stderr
    assert run("verify", file, *dated, "--holder", "A Fund").exit_code == 1


@pytest.mark.usefixtures("node")
def test_an_undated_statement_without_a_challenge_is_refused(tmp_path: Path) -> None:
    refused = run("verify", proven(tmp_path), "--group-key", KEY, *READER)
    assert refused.exit_code == 1
    assert "may be an old statement" in refused.stderr


@pytest.mark.usefixtures("node")
def test_untidy_amounts_signatures_and_keys(tmp_path) -> None:
    file, signed = proven(tmp_path), tmp_path / "signature"
    signed.write_text("0X" + signed.read_text().removeprefix("0x").upper())
    assert run("open", file, "--signature", signed).exit_code == 0
    signed.write_text("11" * 32)
    for command in (("open", file), ("prove", tmp_path, "--out", tmp_path / "other")):
        assert "a signature has 65 bytes" in str(run(*command, "--signature", signed).exception)
    fault = json.loads(run("verify", file, "--group-key", KEY[:-1], "--json").stdout)["fault"]
    assert "has 63 hex digits" in fault


@pytest.mark.usefixtures("node")
def test_a_claim_that_too_few_meet_is_reported_before_signing(tmp_path) -> None:
    claim = ("ask", tmp_path, "--health", 1.3, "--reader", "A Lender", "--equity")
    assert "0 accounts meet this claim" in run(*claim, 5_000_000).stderr
    assert not run(*claim, 250_000).stderr


@pytest.mark.usefixtures("node")
def test_a_second_request_keeps_the_earlier_statement(tmp_path: Path) -> None:
    folder, signed = tmp_path / "s", tmp_path / "signature"
    assert "earlier" not in ask(folder).stdout
    typed = json.loads((folder / "sign.json").read_text())
    result = Account.sign_message(encode_typed_data(full_message=typed), trader(7).secret)
    signed.write_text(result.signature.hex())
    moved = [json.loads(ask(folder).stdout)["earlier statement moved to"] for _ in range(2)]
    assert moved == [str(folder / "earlier-1"), str(folder / "earlier-2")]
    assert json.loads((folder / "sign.json").read_text()) != typed
    proved = run("prove", moved[0], "--out", tmp_path / "file.json", "--signature", signed)
    assert proved.exit_code == 0, proved.output


@pytest.mark.slow
@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("network", "active", "key", "fault"),
    [
        (NETWORK, True, GROUP_KEY, None),
        (NETWORK, True, 7, "another key"),
        (NETWORK, False, GROUP_KEY, "expired or revoked"),
        (bytes(32), True, GROUP_KEY, "another network"),
    ],
)
def test_without_a_group_key_the_hub_provides_it(
    tmp_path, monkeypatch, network, active, key, fault
) -> None:
    results = {selector("Committee", "is_active"): active, selector("Committee", "group_key"): key}

    def respond(_connection, _chain, _to, data, _block):
        return int(results[data[:4]]).to_bytes(32)

    hub = SimpleNamespace(contract={"Committee": b"\xab" * 20}.get)
    loaded = SimpleNamespace(id=network, hub=1, chain={1: hub}.get), {1: ("http://127.0.0.1:1",)}
    monkeypatch.setattr("keeper.trader.connection.network_file.load_network", lambda *_: loaded)
    monkeypatch.setattr("keeper.trader.connection.session.Connection.call", respond)
    monkeypatch.setattr(standing, "_check_date", lambda *_: ("today", None))
    file = proven(tmp_path)
    result = json.loads(run("verify", file, "--network", tmp_path, *READER, "--json").stdout)
    assert result["valid"] if fault is None else fault in result["fault"]
    assert "no key to trust" in str(run("verify", file).exception)


@pytest.mark.usefixtures("node")
def test_the_reader_sees_what_was_not_checked(tmp_path) -> None:
    file = proven(tmp_path, "--holder", "A Fund", "--challenge", "one")
    arguments = ("verify", file, "--group-key", KEY, "--challenge", "one")
    result = json.loads(run(*arguments, "--json").stdout)
    assert (result["not checked"], result["lacks"]) == (["reader", "holder", "max-age"], ["date"])
    shown = run(*arguments)
    assert "without --reader, --holder, --max-age" in shown.stderr
    assert "locks no funds" in shown.stdout
    assert "None" not in shown.stdout


@pytest.mark.usefixtures("node")
def test_an_accent_matches_in_either_unicode_form(tmp_path) -> None:
    file = proven(tmp_path, "--holder", "Soci\u00e9t\u00e9", "--challenge", "one")
    arguments = ("verify", file, "--group-key", KEY, "--challenge", "one", "--holder")
    assert run(*arguments, "Socie\u0301te\u0301").exit_code == 0
    assert "its holder is" in run(*arguments, "Societe").stderr
