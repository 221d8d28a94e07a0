"""Files in common encodings are read, and malformed ones are rejected before parsing."""

import codecs
import json
import secrets
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from keeper.common.errors import ConfigError, KeyFileError
from keeper.common.storage.files import (
    MAX_BYTES,
    MAX_DEPTH,
    parse_json,
    parse_toml,
    read_json,
    read_password,
    read_text,
)
from keeper.common.text import printable
from keeper.common.units import symbol
from keeper.network.deploy import network_plan
from keeper.route.files import read_graph
from keeper.settings import config, network
from p2p.frost.keyfile import TEST_KDF_COST, decrypt, encrypt
from policies.sandbox.discovery import read_settings


@pytest.fixture
def deep() -> Iterator[None]:
    """Let Python recurse further than its stack reaches, as some libraries do."""
    usual = sys.getrecursionlimit()
    sys.setrecursionlimit(10**6)
    yield
    sys.setrecursionlimit(usual)


@pytest.mark.usefixtures("deep")
@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("[" * 100_000, "nested lists"),
        ('{"a": ' * 100_000, "nested lists"),
        ('["]]]]", ' * 100_000, "nested lists"),
        ('["\\"]]]]", ' * 100_000, "nested lists"),
        ("[" * (MAX_DEPTH + 1) + "]" * (MAX_DEPTH + 1), "nested lists"),
        ("]" * 100 + "[" * 100_000, r"it\)$"),
        ('"' + "[" * 100_000, r"it\)$"),
        ('\\"' + "[" * 100_000, r"it\)$"),
        (" " * MAX_BYTES + "5", "bytes"),
        ("[1.5]", "not an integer"),
        ("[Infinity]", "not an integer"),
        ("9" * 5_000, r"it\)$"),
        ("", "the file is empty"),
        ('[\n"a", // one\n"b"]', "line 2 has a comment, which JSON does not allow"),
        ('```json\n{"a": 1}\n```', "line 1 is a Markdown code fence"),
        ('{\n"a": 1,\n}', "line 2 has a trailing comma after the last value"),
    ],
    ids=range(16),
)
def test_a_hostile_file_is_refused(tmp_path: Path, text: str, why: str) -> None:
    (tmp_path / "it").write_text(text)
    with pytest.raises(ConfigError, match=f"cannot be read as JSON.*{why}"):
        read_json(tmp_path / "it")


@pytest.mark.usefixtures("deep")
@pytest.mark.parametrize("read", [network.load, read_graph, read_settings], ids=range(3))
@pytest.mark.parametrize(
    ("text", "why"),
    [
        ('{"tick_ms": Infinity}', "Infinity is not a finite number"),
        ('{"tick_ms": 1e999}', "1e999 is not a finite number"),
        ('{"tick_ms": ' + "[" * 100_000, "nested lists"),
        ("", "the file is empty"),
    ],
    ids=range(4),
)
def test_every_reader_names_the_cause(
    tmp_path: Path, read: Callable[[Path], object], text: str, why: str
) -> None:
    (tmp_path / "it").write_text(text)
    with pytest.raises((ConfigError, ValueError), match=why):
        read(tmp_path / "it")


@pytest.mark.parametrize(
    ("rpc", "token", "why"),
    [
        ('["/ipc"]', '"0x01"', "token USDC needs an address and a feed"),
        ('["/ipc"]', '{address = "0x01", feed = "0x02"}', "token USDC: '0x01' is not an address"),
        ('"https://one.example"', '"0x01"', "chains.1.rpc must be a list of endpoints"),
    ],
    ids=range(3),
)
def test_a_network_plan_error_names_the_invalid_field(
    tmp_path: Path, rpc: str, token: str, why: str
) -> None:
    (tmp_path / "it").write_text(
        'name = "x"\nset = "main"\ntick_ms = 1000\ncommittee_size = 4\nhub = 1\n'
        f"[chains.1]\nrpc = {rpc}\n[chains.1.tokens]\nUSDC = {token}\n"
    )
    with pytest.raises(ConfigError, match=why):
        network_plan.read(tmp_path / "it")


@pytest.mark.parametrize(
    "value",
    [[[]] * 3_000, {"[[{{": "{" * 100, 'a"]\\': ['"', "\\"]}, 5, "é", [1 << 300], None],
)
def test_valid_json_round_trips(tmp_path: Path, value: object) -> None:
    deepest: object = value
    for _ in range(MAX_DEPTH - 2):
        deepest = [deepest]
    for document in (value, deepest):
        for ascii_only in (True, False):
            (tmp_path / "it").write_text(json.dumps(document, ensure_ascii=ascii_only))
            assert read_json(tmp_path / "it") == document
    (tmp_path / "it").write_bytes(b"\xff")
    with pytest.raises(ConfigError):
        read_json(tmp_path / "it")


@pytest.mark.parametrize(
    "raw",
    [
        codecs.BOM_UTF8 + "né 1\n".encode(),
        "né 1\n".encode(),
        codecs.BOM_UTF16_LE + "né 1\n".encode("utf-16-le"),
        codecs.BOM_UTF16_BE + "né 1\n".encode("utf-16-be"),
        "né 1\n".encode("utf-16-le"),
        "né 1\n".encode("utf-16-be"),
        codecs.BOM_UTF32_LE + "né 1\n".encode("utf-32-le"),
        codecs.BOM_UTF32_BE + "né 1\n".encode("utf-32-be"),
    ],
    ids=range(8),
)
def test_text_is_decoded_by_its_byte_order_mark(tmp_path: Path, raw: bytes) -> None:
    (tmp_path / "it").write_bytes(raw)
    assert read_text(tmp_path / "it") == "né 1\n"


@pytest.mark.parametrize(
    ("raw", "why"),
    [
        ("one\ntwo\nmüde\n".encode("cp1252"), "line 3 is not UTF-8 text; save the file as UTF-8"),
        (codecs.BOM_UTF16_LE + b"a\0\n\0\0\xd8a\0", "line 2 is not UTF-16 text"),
        (b"PK\3\4\0\0", "not a text file"),
        (b"5" * 101, "more than 100 bytes"),
    ],
    ids=range(4),
)
def test_undecodable_files_are_rejected_with_the_cause(
    tmp_path: Path, raw: bytes, why: str
) -> None:
    (tmp_path / "it").write_bytes(raw)
    with pytest.raises(ValueError, match=why):
        read_text(tmp_path / "it", 100)


def test_a_password_is_the_first_line_without_bom_or_whitespace(tmp_path: Path) -> None:
    (tmp_path / "it").write_bytes(codecs.BOM_UTF8 + b"correct horse\r\n\r\n")
    assert read_password(tmp_path / "it") == "correct horse"
    (tmp_path / "it").write_bytes(codecs.BOM_UTF8)
    with pytest.raises(ConfigError, match="the password file is empty"):
        read_password(tmp_path / "it")


def test_keys_encrypted_with_a_bom_in_the_password_decrypt_without_it() -> None:
    sealed = encrypt(
        b"plain", codecs.BOM_UTF8 + b"devnet", b"tag", secrets.token_bytes, TEST_KDF_COST
    )
    assert decrypt(sealed, b"devnet") == (b"plain", b"tag")
    with pytest.raises(KeyFileError, match="password is wrong"):
        decrypt(sealed, b"other")


@pytest.mark.parametrize(
    ("raw", "why"),
    [
        ("# müde\n".encode("cp1252"), "line 1 is not UTF-8"),
        (codecs.BOM_UTF16_LE + "[node]\nmod = 1".encode("utf-16-le"), "mod"),
        (codecs.BOM_UTF8 + b"[node]\nmod = 1", "mod"),
    ],
    ids=range(3),
)
def test_config_errors_are_reported_in_any_encoding(tmp_path: Path, raw: bytes, why: str) -> None:
    (tmp_path / "keeper.toml").write_bytes(raw)
    with pytest.raises(ConfigError, match=why):
        config.load(tmp_path)


def test_an_unterminated_string_is_scanned_once():
    # A scan that restarts at every quote would need hours for this input.
    with pytest.raises(ValueError, match="Unterminated string"):
        parse_json("[" + "[]," * 20 + '"' + '\\"' * 1_000_000)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("a = " + "[" * 5_000 + "]" * 5_000, "more than 16 levels"),
        ("a = " + "{b = " * 5_000, "more than 16 levels"),
        ("a" + ".a" * 30_000 + " = 1", "more than 16 parts"),
        ("[a" + '."a=,"' * 30_000 + "]", "more than 16 parts"),
    ],
    ids=range(4),
)
def test_deeply_nested_toml_is_refused(text, why):
    with pytest.raises(ValueError, match=why):
        parse_toml(text)


def test_brackets_and_dots_in_toml_strings_and_comments_do_not_count():
    noise = "[." * 40
    text = (
        f"a = \"{noise}\\\"\" # {noise}\nb = '{noise}'\nc = '''\n{noise}''''\nd = [{'1.5,' * 40}]"
    )
    assert parse_toml(text) == {"a": noise + '"', "b": noise, "c": noise + "'", "d": [1.5] * 40}


def test_control_characters_are_escaped_and_other_text_is_kept():
    assert printable("a\x1b[2J\nb\u202e\ud800") == r"a\x1b[2J\nb\u202e\ud800"
    assert printable("Börse\u00a0€") == "Börse\u00a0€"
    with pytest.raises(ValueError, match="is not a symbol"):
        symbol("\x1b]0;title\x07")


def test_a_blank_first_line_opens_existing_keys_but_encrypts_no_new_ones(tmp_path: Path) -> None:
    (tmp_path / "it").write_text("\ncorrect horse\n")
    assert read_password(tmp_path / "it") == ""
    with pytest.raises(ConfigError, match="the first line of the password file is empty"):
        read_password(tmp_path / "it", for_new_keys=True)
