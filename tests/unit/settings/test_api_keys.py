"""An exchange's API key is encrypted in its home, and plain files still open."""

import pytest

from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.errors import ConfigError, KeyFileError
from keeper.settings import config, keys
from keeper.settings.api_keys import encrypt_api_keys, read_api_key

PLAIN = 'api_key = "the-key"\nsecret = "the-secret"\n'
KEY = {"api_key": "the-key", "secret": "the-secret"}


def start_with(folder, file, text=PLAIN):
    """Do what a keeper does when it starts with an API key file, and return its operator key."""
    operator = keys.create(folder / "keys", "word", TEST_KDF_COST).operator
    settings = (
        f'[node]\nmode = "live"\n[http]\nport = 1\n[exchanges.binance]\napi_key_file = "{file}"\n'
    )
    (folder / "keeper.toml").write_text(settings)
    (folder / file).touch(0o600)
    (folder / file).write_text(text)
    encrypt_api_keys(config.load(folder), operator)
    return operator


def test_a_key_in_the_home_is_encrypted_and_opens_only_with_the_password(tmp_path, monkeypatch):
    operator, file = start_with(tmp_path, "binance.toml"), tmp_path / "binance.toml"
    encrypted = file.read_text()
    assert "the-" not in encrypted
    assert read_api_key(file, lambda: operator) == KEY
    encrypt_api_keys(config.load(tmp_path), operator)
    assert file.read_text() == encrypted
    monkeypatch.delenv("KEEPER_PASSWORD", raising=False)
    with pytest.raises(ConfigError, match="no password"):
        read_api_key(file)
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    assert read_api_key(file) == KEY
    with pytest.raises(KeyFileError, match="another home"):
        read_api_key(file, lambda: b"\1" * 32)


@pytest.mark.parametrize("is_link", [False, True])
def test_a_key_outside_the_home_stays_as_it_is(tmp_path, is_link):
    (tmp_path / "home").mkdir()
    (tmp_path / "home/link.toml").symlink_to(tmp_path / "shared.toml")
    start_with(tmp_path / "home", "link.toml" if is_link else "../shared.toml")
    assert (tmp_path / "shared.toml").read_text() == PLAIN
    assert read_api_key(tmp_path / "shared.toml") == KEY


def test_a_file_with_a_mistake_stays_for_its_owner_to_correct(tmp_path):
    start_with(tmp_path, "binance.toml", text := PLAIN.replace("secret =", "secrett ="))
    assert (tmp_path / "binance.toml").read_text() == text
    with pytest.raises(KeyFileError, match="not an API key file"):
        read_api_key(tmp_path / "binance.toml")
