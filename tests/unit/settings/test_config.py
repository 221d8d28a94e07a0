"""`keeper.toml`: round trips, validation errors and the generated reference page."""

from pathlib import Path

import pytest

from keeper.bridges.sections import SECTIONS, BridgeSection
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.settings import config, template
from keeper.venues.kinds import BUILT_IN, kind_of
from keeper.venues.settings import CommonSettings
from tests.support.generated.configuration_page import reference

PAGE = Path(__file__).resolve().parents[3] / "docs" / "reference/configuration.md"
ENDPOINTS = {
    ChainId(1): ("http://127.0.0.1:1", "wss://x.example/#A=Bearer key"),
    ChainId(2): ("/run/geth",),
}
TEXT = template.render(
    mode="dry", password_file="~/word", p2p_port=4, bootstrap=("/ip4/1.2.3.4/tcp/5",),
    http_port=9640, endpoints=ENDPOINTS,
)  # fmt: skip


def read(folder: Path, text: str) -> config.Config:
    (folder / "keeper.toml").write_text(text)
    return config.load(folder)


def test_a_rendered_file_is_read_back(tmp_path: Path) -> None:
    settings = read(tmp_path, TEXT)
    assert (settings.node.mode, settings.endpoints) == ("dry", ENDPOINTS)
    assert settings.password_file == Path.home() / "word"
    assert settings.policies == {"liquidation": "pacing"}
    assert template.file_text(settings) == TEXT


def test_a_missing_chain_error_names_the_section_to_add(tmp_path: Path) -> None:
    endpoints = read(tmp_path, TEXT).endpoints
    with pytest.raises(ConfigError, match=r"chain 5 \(.*keeper.toml\); add \[chains.5\]"):
        endpoints[ChainId(5)]
    assert endpoints.get(ChainId(5)) is None


def test_commented_out_values_equal_the_defaults(tmp_path: Path) -> None:
    uncommented = [line.removeprefix("# ") if " = " in line else line for line in TEXT.splitlines()]
    assert read(tmp_path, "\n".join(uncommented)) == read(tmp_path, TEXT)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("port = 9640", "port = 96400", "http.port: at most 65535 is allowed, not 96400"),
        ("port = 9640", "prot = 9640", r"unknown key 'prot' in \[http\], did you mean 'port'\?"),
        ('["/run/geth"]', "['/run/geth']\ncion = ''", r"\[chains.2\], did you mean 'coin'"),
        ("port = 9640", 'port = "9640"', "http.port: expected `int`, got `str`"),
        ("port = 9640", "", "http.port is missing"),
        ("port = 9640", "port = 1\ntypo = 1", r"unknown key 'typo' in \[http\]"),
        ('mode = "dry"', 'mode = "Live"', "'Live' is not one of off, shadow, dry, live"),
        ("[policies]", '[light_client.1.forks]\n"1,0" = ""\n[policies]', "must be an epoch"),
        ("[chains.2]", "[chains.two]", "named by a numeric chain id"),
        ('["/run/geth"]', "['/run/geth']\ncoin = ''", "'' is not a symbol"),
        ("[policies]", "[policy]\nleast = 1\n[policies]", "policy.least: expected `table`"),
        ("[policies]", "[[light_client]]\n[policies]", "light_client: expected `table`"),
        ('["/run/geth"]', "[]", "chains.2.rpc: at least 1"),
        ('["/run/geth"]', '["http://h:1 /key"]', "'http://…' is not a URL"),
        ('["/run/geth"]', "[\"'http://h/key'\"]", "is not a URL"),
        ('["/run/geth"]', '["ftp://me:pass@h/key"]', "'ftp://h' is not a URL"),
        ("[policies]", "[policies]\nobserver = 'x'", r"unknown key 'observer' in \[policies\]"),
        ("[policies]", "[polices]", r"unknown section \[polices\], did you mean 'policies'"),
        ("[policies]", "[home]", r"unknown section \[home\]"),
    ],
)
def test_an_invalid_setting_is_named_in_the_error(
    tmp_path: Path, old: str, new: str, message: str
) -> None:
    assert old in TEXT
    with pytest.raises(ConfigError, match=message):
        read(tmp_path, TEXT.replace(old, new))


STANDALONE = """[node]
mode = "live"
[http]
port = 1
[chains.1]
rpc = ["http://127.0.0.1:1"]
[signer]
url = "http://127.0.0.1:9000"
accounts = { urgent = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed" }
"""
"""The address is an example of ERC-55."""


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("[http]", '[p2p]\nlisten = "/ip4/127.0.0.1/tcp/4"\n[http]', "signs votes and bids too"),
        ("0x5aAeb", "0x5AAeb", "has a typo"),
        ("urgent =", "fast =", "'fast' is not one of urgent, settlement, housekeeping"),
        ("http://127.0.0.1:9000", "127.0.0.1:9000", "not a signer URL"),
        ('url = "http://127.0.0.1:9000"', "", "not a signer URL"),
    ],
)
def test_an_invalid_signer_section_is_named_in_the_error(
    tmp_path: Path, old: str, new: str, message: str
) -> None:
    assert read(tmp_path, STANDALONE).signer.accounts["urgent"][:2] == b"\x5a\xae"
    with pytest.raises(ConfigError, match=message):
        read(tmp_path, STANDALONE.replace(old, new, 1))


def test_the_reference_page_matches_the_declared_settings(request: pytest.FixtureRequest) -> None:
    venues = {name: kind_of(name).section for name in BUILT_IN}
    text = reference({"venues": (CommonSettings, venues), "bridges": (BridgeSection, SECTIONS)})
    if request.config.getoption("--update"):
        PAGE.write_text(text)
    assert PAGE.read_text() == text, "run pytest with --update"
