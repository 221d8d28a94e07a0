"""systemd accepts the generated unit and rates it as sandboxed."""

import shutil
import subprocess
from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError
from keeper.node.systemd import render
from tests.unit.node.live_config import FILE


@pytest.mark.slow
def test_systemd_accepts_the_unit_and_rates_it_as_sandboxed(tmp_path: Path) -> None:
    home = tmp_path / "home"
    home.mkdir()
    (home / "keeper.toml").write_text(FILE)
    (tmp_path / "word").write_text("x")
    arguments = ["--home", str(home), "--units", str(tmp_path), "--password"]
    done = CliRunner().invoke(app, ["service", "install", *arguments, str(tmp_path / "word")])
    assert done.exit_code == 0, done.output
    unit = tmp_path / "flowkeeper.service"
    assert f"LoadCredential=keeper-password:{tmp_path / 'word'}" in unit.read_text()
    if shutil.which("systemd-analyze") is None:
        pytest.skip("no systemd-analyze on the PATH")
    assert "fine" in done.output
    judged = ["systemd-analyze", "security", "--offline=true", "--threshold=25", str(unit)]
    assert subprocess.run(judged, capture_output=True, check=False).returncode == 0
    unit.write_text(unit.read_text().replace("[Service]", "[Service]\nRestart=sometimes"))
    control = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, check=False)
    assert b"restart specifier" in control.stderr


def test_a_policy_that_exhausts_the_memory_does_not_stop_the_service() -> None:
    assert "\nOOMPolicy=continue\n" in render(Path("/srv/home"), "keeper")


@pytest.mark.parametrize("name", ["a b", "a%h", 'a"b', "a\nExecStartPre=/bin/true"])
def test_a_path_that_systemd_would_misread_is_refused(name: str) -> None:
    with pytest.raises(ConfigError, match="cannot be used in a systemd unit"):
        render(Path("/srv") / name, "keeper")


@pytest.mark.slow
def test_a_unit_that_loses_its_password_names_the_option_that_restores_it(tmp_path: Path) -> None:
    (tmp_path / "keeper.toml").write_text(FILE)
    (tmp_path / "flowkeeper.service").write_text(render(tmp_path, "keeper", Path("/etc/word")))
    install = ["service", "install", f"--home={tmp_path}", f"--units={tmp_path}"]
    assert "repeat with --password /etc/word" in CliRunner().invoke(app, install).output
    assert "warning" not in CliRunner().invoke(app, install).output
