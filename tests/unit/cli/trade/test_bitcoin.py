"""`keeper trade bitcoin`: amounts and addresses as people type them, and mistakes."""

import json
import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from coincurve import PrivateKey
from typer.testing import CliRunner

from keeper.chain.bitcoin.encoding import address, locking_script, pay_to_taproot
from keeper.chain.bitcoin.exit import parse_descriptor
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.vault import EXIT_AFTER
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.cli.common.trader import NetworkOptions
from keeper.cli.trade import bitcoin as coins
from keeper.common.errors import ConfigError
from keeper.contracts.records.committee import KEY_REVOKED
from keeper.devnet.nodes.litecoind import CHAIN, LEDGER
from keeper.flows.deposits import deposit_address
from keeper.settings.network import NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.trader.connection.session import Connection
from tests.support.bitcoin.model import ACCOUNTS, COMMITTEE, KEYS, CoinEnv
from tests.support.bitcoin.model import CHAIN as CHAIN_OF_ENV
from tests.unit.cli.trade.bitcoin_network import HUB, SPEC


def ask(amount: str, to: str) -> None:
    coins.ask.__wrapped__(NetworkOptions(), amount, to, Path("eth.key"))


def register(public: str) -> None:
    coins.register.__wrapped__(NetworkOptions(), public, Path("eth.key"))


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[tuple[object, ...]]:
    """Return what would be sent on the hub."""
    requests: list[tuple[object, ...]] = []
    monkeypatch.setattr(NetworkOptions, "connect", lambda *_: Connection(SPEC, {}, bytes(20), None))
    monkeypatch.setattr(
        coins, "_request_on_hub", lambda *arguments: requests.append(arguments[2:5])
    )
    monkeypatch.setattr(coins, "_account_state", lambda *_: None)
    return requests


@pytest.mark.parametrize(
    ("typed", "units"),
    [("0.5", 50_000_000), (" 1 ", 10**8), ("0.00100000", 100_000), ("1e1", 10**9)],
)
def test_amounts_are_parsed_as_coins(
    sent: list[tuple[object, ...]], typed: str, units: int
) -> None:
    ask(typed, _payee())
    assert sent == [(SPEC.chain(CHAIN).tokens[0].address, units, b"\x99" * 20)]


def _payee() -> str:
    return address(NETWORKS[LEDGER], b"\x00\x14" + b"\x99" * 20)


@pytest.mark.parametrize(
    ("amount", "to", "said"),
    [
        ("0,5", _payee(), "not a valid amount"),
        ("0.000000001", _payee(), "not a valid amount"),
        ("-1", _payee(), "not a valid amount"),
        ("nan", _payee(), "not a valid amount"),
        ("0.0009", _payee(), "too small to cover"),
        ("1", "bc1qw508d6qejxtdg4y5r3zarvary0c5xw7kv8f3t4", "not a litecoin-regtest address"),
        ("1", _payee()[:-1] + "q", "mistyped"),
        ("1", address(NETWORKS[LEDGER], pay_to_taproot(b"\x99" * 32)), "single key"),
    ],
)
def test_invalid_input_is_named(
    sent: list[tuple[object, ...]], amount: str, to: str, said: str
) -> None:
    with pytest.raises(ConfigError, match=said):
        ask(amount, to)
    assert sent == []


def test_an_invalid_key_is_not_registered(sent: list[tuple[object, ...]]) -> None:
    for text in ("", "0x12", "ff" * 32, "zz" * 32):  # the third is no point of the curve
        with pytest.raises(ConfigError, match="not a public key"):
            register(text)
    assert sent == []


def test_a_network_without_a_utxo_chain_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    network = NetworkSpec(bytes(32), 0, 500, HUB.id, (HUB,), rule_set=RULE_SET)
    monkeypatch.setattr(
        NetworkOptions, "connect", lambda *_: Connection(network, {}, bytes(20), None)
    )
    with pytest.raises(ConfigError, match="no such Bitcoin chain"):
        ask("1", _payee())


def test_an_address_is_shown_once_the_ledger_knows_the_owner() -> None:
    env = CoinEnv()
    spec = env.spec
    for account, tables in ((b"\x01" * 32, {CHAIN_OF_ENV: env.table}), (ACCOUNTS[0], {})):
        with pytest.raises(ConfigError, match="have no exit key"):
            deposit_address(SimpleNamespace(spec=env.net, tables=tables), spec, account)  # type: ignore[arg-type]
    state = SimpleNamespace(spec=env.net, tables={CHAIN_OF_ENV: env.table})
    deposit = deposit_address(state, spec, ACCOUNTS[0])  # type: ignore[arg-type]
    assert locking_script(env.network, deposit.address) == env.home(0).locking
    assert parse_descriptor(deposit.recovery_descriptor).locking == env.home(0).locking
    env.key(KEYS[1])
    state.tables = {CHAIN_OF_ENV: env.table}
    later = deposit_address(state, spec, ACCOUNTS[0])  # type: ignore[arg-type]
    assert later.address != deposit.address  # the old one is never shown again


def test_an_address_is_shown_only_from_a_recent_state_and_its_descriptor_is_kept(
    tmp_path, monkeypatch
) -> None:
    env = CoinEnv()
    state = SimpleNamespace(spec=env.net, age_s=900, staleness_warning="")
    monkeypatch.setattr(coins, "load_state", lambda _: state)
    monkeypatch.setattr(coins, "_utxo_chain", lambda *_: env.spec)

    def show():
        state.tables = {CHAIN_OF_ENV: env.table}
        arguments = ["address", "0x" + ACCOUNTS[0].hex(), "--home", str(tmp_path), "--json"]
        return CliRunner().invoke(coins.app, arguments)

    first = json.loads(show().stdout)["line"]
    env.key(KEYS[1])
    second, again = (json.loads(show().stdout)["line"] for _ in range(2))
    assert first != second == again
    assert (tmp_path / coins.DESCRIPTORS_FILE).read_text().split() == [first, second]
    state.staleness_warning = "old"
    assert (show().stdout, "900 s old" in str(show().exception)) == ("", True)


@pytest.mark.slow
def test_an_exit_key_is_encrypted_and_can_be_shown_again(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("keeper.cli.common.passwords._has_terminal", lambda: False)

    def key(password, *flags):
        arguments = ["key", str(tmp_path / "key"), *flags]
        return CliRunner().invoke(coins.app, arguments, input=password + "\n")

    assert "password is empty" in str(key("").exception)
    shown = key("word"), key("word", "--show")
    first, again = (re.findall("0x[0-9a-f]{64}", output.stdout) for output in shown)
    assert first == again != []
    assert "wrong password" in str(key("another", "--show").exception)
    assert "the file exists" in str(key("word").exception)


def test_a_plain_exit_key_still_opens(tmp_path) -> None:
    (tmp_path / "key").write_text("11" * 32 + "\n")
    shown = CliRunner().invoke(coins.app, ["key", str(tmp_path / "key"), "--show"])
    assert PrivateKey(b"\x11" * 32).public_key.format()[1:].hex() in shown.stdout


def test_a_second_exit_key_is_refused(sent, monkeypatch) -> None:
    env = CoinEnv()
    spec = NetworkSpec(bytes(32), 0, 500, HUB.id, (HUB, env.spec), rule_set=RULE_SET)
    state = SimpleNamespace(spec=spec, tables={HUB.id: EMPTY_TABLE, env.spec.id: env.table})
    other = PrivateKey().public_key.format()[1:].hex()
    monkeypatch.setattr(coins, "_account_state", lambda *_: (state, ACCOUNTS[0]))
    with pytest.raises(ConfigError, match="already has the permanent exit key"):
        register(other)
    assert sent == []
    monkeypatch.setattr(coins, "_account_state", lambda *_: (state, b"\x01" * 32))
    register(other)
    assert len(sent) == 1


def test_an_amount_above_the_balance_is_refused(sent, monkeypatch) -> None:
    state = SimpleNamespace(tables={CHAIN: EMPTY_TABLE})
    monkeypatch.setattr(coins, "_account_state", lambda *_: (state, ACCOUNTS[0]))
    monkeypatch.setattr(coins, "balance", lambda *_: 6 * 10**8)
    with pytest.raises(ConfigError, match="has 6 coins, not 50000000"):
        ask("50000000", _payee())
    ask("6", _payee())
    assert len(sent) == 1


def test_a_public_key_is_read_in_any_case_and_with_spaces(sent) -> None:
    key = PrivateKey(b"\x07" * 32).public_key.format()
    for text in (f" 0X{key[1:].hex().upper()} ", f"0x{key.hex()}\n", key[1:].hex()):
        register(text)
    assert [amount for _, amount, _ in sent] == [int.from_bytes(key[1:], "big")] * 3


def test_an_exit_reads_its_arguments_in_upper_case_and_with_spaces(tmp_path, monkeypatch) -> None:
    asked = []

    async def record(exit_path, secret, to, *options):
        asked.append((exit_path.owner, secret, to))
        return {}

    monkeypatch.setattr(coins, "_exit", record)
    owner, file = PrivateKey(b"\xab" * 32).public_key.format()[1:], tmp_path / "exit.key"
    file.write_text(" 0X" + "AB" * 32)
    line = f" tr({owner.hex()},and_v(v:pk({owner.hex()}),older({EXIT_AFTER}))) ".upper()
    coins.exit_(line, f" {_payee().upper()} ", file, "http://127.0.0.1:1", as_json=True)
    assert asked == [(owner, b"\xab" * 32, b"\x00\x14" + b"\x99" * 20)]


def test_no_deposit_address_is_shown_under_a_revoked_key():
    env = CoinEnv()
    hub = env.hub.apply([IndexedLog(COMMITTEE, (KEY_REVOKED, (1).to_bytes(32)), b"")])

    def shown():
        state = SimpleNamespace(spec=env.net, tables={env.net.hub: hub, env.spec.id: env.table})
        return deposit_address(state, env.spec, ACCOUNTS[0])

    with pytest.raises(ConfigError, match="epoch 1 is revoked"):
        shown()
    env.key(KEYS[1])
    assert shown().recovery_descriptor == env.home(0, committee=1).descriptor
