"""Importing an operator key from a hex file or a wallet's keystore."""

import json
from pathlib import Path

import pytest
from eth_account import Account
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.errors import KeyFileError
from keeper.settings import keys
from p2p.identity import peer_id_text

SECRET = bytes(range(1, 33))


def no_password() -> str:
    raise AssertionError("a plain key needs no password")


@pytest.mark.parametrize(
    "raw",
    [
        SECRET.hex().encode(),
        b"\xef\xbb\xbf0x" + SECRET.hex().encode() + b"\r\n",
        f'"0X{SECRET.hex().upper()}"\n'.encode("utf-16"),
    ],
)
def test_a_plain_key_is_read_as_editors_save_it(tmp_path: Path, raw: bytes) -> None:
    (tmp_path / "key").write_bytes(raw)
    assert keys.read_secret(tmp_path / "key", no_password) == SECRET


def test_init_imports_a_wallet_keystore(tmp_path: Path) -> None:
    store = Account.encrypt(SECRET, "of the wallet", kdf="scrypt", iterations=2)
    path = tmp_path / "UTC--2026.json"
    path.write_text(json.dumps(store))
    assert keys.read_secret(path, lambda: "of the wallet") == SECRET
    with pytest.raises(KeyFileError, match="invalid format or wrong password"):
        keys.read_secret(path, lambda: "another")
    options = [
        "--standalone",
        "--quick-keys",
        "--rpc=1=http://127.0.0.1:1",
        "--operator-key",
        str(path),
    ]
    done = CliRunner().invoke(
        app,
        ["init", str(tmp_path / "home"), *options, "--json"],
        input="of the wallet\n",
        env={"KEEPER_PASSWORD": "of the home"},
    )
    assert done.exit_code == 0, done.output
    assert keys.load(tmp_path / "home" / "keys", "of the home").operator == SECRET


@pytest.mark.parametrize("text", ["", "0x12", "g" * 64, "0" * 64, "{}", '{"crypto": 1}', "[" * 99])
def test_an_invalid_key_is_rejected_without_quoting_it(tmp_path: Path, text: str) -> None:
    (tmp_path / "key").write_text(text)
    with pytest.raises(KeyFileError, match="cannot read the key") as caught:
        keys.read_secret(tmp_path / "key", lambda: "x")
    assert len(text) < 2 or text not in str(caught.value)


def test_a_keystore_that_would_take_all_memory_is_refused(tmp_path: Path) -> None:
    store = Account.encrypt(SECRET, "x", kdf="scrypt", iterations=2)
    store["crypto"]["kdfparams"]["n"] = 1 << 40
    (tmp_path / "key").write_text(json.dumps(store))
    with pytest.raises(KeyFileError):
        keys.read_secret(tmp_path / "key", lambda: "x")


def test_an_operator_key_always_gives_the_same_peer_id(tmp_path: Path) -> None:
    created = keys.create(tmp_path, "password", TEST_KDF_COST, SECRET)
    assert peer_id_text(created.peer_id) == "12D3KooWRdCBNaGaMTWmGn4NJmnUTsjevp8dfi6EKUdtPsPRzsJk"
