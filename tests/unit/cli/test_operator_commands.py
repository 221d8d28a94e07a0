"""Operator commands accept pasted addresses, protect secrets and print tables to pipes."""

import stat
from pathlib import Path
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from keeper.cli import main
from keeper.cli.main import app
from keeper.cli.network import peers
from keeper.cli.network.bond import parse_address_option
from keeper.common.errors import ConfigError
from keeper.flows.certified_state import account_id
from keeper.guard.setup.options import parse_millionths
from keeper.settings import config
from keeper.settings.promotion import promote_home
from tests.support.models.clearing import NETWORK
from tests.unit.cli.operator_config import FILE

RIGHT = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed"


def test_a_typo_in_a_checksummed_address_is_detected() -> None:
    for fine in (RIGHT, RIGHT.lower(), RIGHT.removeprefix("0x").lower()):
        assert parse_address_option(fine, "--admin").hex() == RIGHT.lower()[2:]
    typo = RIGHT.replace("5aAeb6", "5aAe6b")
    with pytest.raises(ConfigError, match="has a typo"):
        parse_address_option(typo, "--admin")
    assert account_id(NETWORK, RIGHT, 1) == NETWORK.account(bytes.fromhex(RIGHT[2:]), 1)
    with pytest.raises(ConfigError, match="has a typo"):  # coins would go to another's account
        account_id(NETWORK, typo, 1)


def test_a_decimal_comma_is_never_accepted_or_dropped() -> None:
    for text in ("1,250.5", "1_250.5", "$1250.5"):
        assert parse_millionths(text, "--max", "1", "10000") == 1_250_500_000
    for text in ("1,5", "1,50", "0,500", "1,2,3", "12,34.5"):
        with pytest.raises(ConfigError, match="is not a number in range"):
            parse_millionths(text, "--target", "0", "10000")


@pytest.mark.parametrize("policies", ["", "[policies]  # mine\nliquidation = 'x'\n", "[policies]"])
def test_a_promotion_keeps_the_file_whole_and_private(tmp_path: Path, policies: str) -> None:
    path = tmp_path / "keeper.toml"
    path.write_text(FILE + policies)
    path.chmod(0o600)
    done = promote_home(tmp_path, "liquidation", "liquidation", "shadow", lambda: "")
    assert done["mode"] == "shadow"
    settings = config.load(tmp_path)
    assert (settings.node.mode, settings.policies) == ("shadow", {"liquidation": "liquidation"})
    assert "# mine" in path.read_text()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_a_policy_is_promoted_separately(tmp_path: Path) -> None:
    def moved(kind: str, policy: str, to: str) -> tuple[str, str, dict[str, str]]:
        done = promote_home(tmp_path, kind, policy, to, lambda: "")
        settings = config.load(tmp_path)
        return (
            done["was"],
            settings.node.mode,
            {k: v["mode"] for k, v in settings.policy_modes.items()},
        )

    (tmp_path / "keeper.toml").write_text(FILE.replace("off", "live"))
    assert moved("liquidation", "closer", "shadow") == ("live", "live", {"liquidation": "shadow"})
    both = {"liquidation": "shadow", "routing": "shadow"}
    assert moved("routing", "routing", "shadow") == ("off", "live", both)
    assert moved("routing", "routing", "dry")[2] == both | {"routing": "dry"}
    assert config.load(tmp_path).modes_text == (
        "live mode, liquidation in shadow mode, routing in dry mode"
    )
    with pytest.raises(ConfigError, match="shadow to live skips dry"):
        moved("liquidation", "closer", "live")

    # Raising the node's mode for one policy leaves the other policies' modes unchanged.
    (tmp_path / "keeper.toml").write_text(FILE.replace("off", "shadow"))
    assert moved("routing", "routing", "shadow") == ("off", "shadow", both)
    assert moved("routing", "routing", "dry") == ("shadow", "dry", both | {"routing": "dry"})
    # The node's mode is the upper limit for all policies.
    text = (tmp_path / "keeper.toml").read_text().replace("mode = 'dry'", "mode = 'off'")
    (tmp_path / "keeper.toml").write_text(text)
    assert config.load(tmp_path).mode_of("routing") == "off"


def test_an_unknown_mode_is_named(tmp_path: Path) -> None:
    (tmp_path / "keeper.toml").write_text(FILE + "[modes]\nrouting = 'wet'\n")
    with pytest.raises(ConfigError, match=r"modes\.routing: 'wet' is not one of off, shadow"):
        config.load(tmp_path)


@pytest.mark.slow
def test_a_policy_is_checked_with_the_settings_it_will_run_with(tmp_path: Path) -> None:
    """Settings left by an earlier policy would keep this one from starting."""
    text = FILE.replace("off", "shadow") + '[policies]\nliquidation = "closer"\n'
    (tmp_path / "keeper.toml").write_text(text + "[policy.liquidation]\nshare_ppm = 1\n")
    arguments = ["policy", "promote", "closer", "--home", str(tmp_path), "--to", "dry"]
    done = CliRunner().invoke(app, arguments)
    assert "does not load with the settings in [policy.liquidation]" in str(done.exception)
    assert "unknown field `share_ppm`" in str(done.exception)


def test_a_password_is_the_same_however_it_is_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "notepad").write_bytes(b"\xef\xbb\xbfopen sesame\r\n")
    assert config.configured_password(tmp_path / "notepad") == "open sesame"
    monkeypatch.setenv("KEEPER_PASSWORD", "open sesame\r\n")
    assert config.configured_password(None) == "open sesame"
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(tmp_path))
    (tmp_path / config.SYSTEMD_CREDENTIAL).write_text("from systemd\n")
    assert config.configured_password(None) == "from systemd"
    assert config.configured_password(tmp_path / "notepad") == "open sesame"
    monkeypatch.setattr("os.access", lambda *_: False)  # the tests may run as root
    assert config.configured_password(tmp_path / "notepad") == "from systemd"


def test_a_terminal_user_is_asked_for_the_password_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("KEEPER_PASSWORD", raising=False)
    monkeypatch.delenv("CREDENTIALS_DIRECTORY", raising=False)
    prompts: list[str] = []
    monkeypatch.setattr(config, "getpass", lambda text: prompts.append(text) or "open sesame")
    for there in (False, True):
        home = tmp_path / str(there)  # the answer is remembered for each home
        home.mkdir()
        (home / "keeper.toml").write_text(FILE)
        monkeypatch.setattr(config.sys, "stdin", SimpleNamespace(isatty=lambda there=there: there))
        if there:
            assert [config.load(home).password() for _ in range(2)] == ["open sesame"] * 2
        else:
            with pytest.raises(ConfigError, match="no password to open the keys"):
                config.load(home).password()
    assert prompts == [f"Password for {home / 'keys'}: "]


def test_peer_ids_stay_distinct_in_a_narrow_terminal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "keeper.toml").write_text(FILE)
    rows = [
        {"peer": f"12D3KooW{'x' * 36}{end}", "role": "committee", "connected": True,
         "standing": "good", "score": 0.0, "drops": {}}
        for end in ("aaaaaaaa", "bbbbbbbb")
    ]  # fmt: skip
    monkeypatch.setattr(peers, "ask_keeper", lambda *_: {"peers": rows})
    for columns in ("80", ""):
        if columns:
            monkeypatch.setenv("COLUMNS", columns)
        else:
            monkeypatch.delenv("COLUMNS")
        out = CliRunner().invoke(app, ["network", "peers", "--home", str(tmp_path)]).output
        assert "aaaaaaaa" in out
        assert "bbbbbbbb" in out


def test_an_interrupted_command_gives_no_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    def stopped() -> None:
        raise BaseExceptionGroup("", [BaseExceptionGroup("", [KeyboardInterrupt()])])

    monkeypatch.setattr(main, "app", stopped)
    with pytest.raises(SystemExit, match="130"):
        main.main()
