"""`keeper policy` lists every command, and takes a policy's settings after its name."""

import re

import typer
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.cli.policy.app import app as policy_app
from policies.sandbox.discovery import absolute_name, spec_of


def test_the_help_has_every_command_in_one_group():
    groups = CliRunner().invoke(app, ["policy", "--help"]).stdout.partition("Write a policy:")[2]
    listed = re.findall(r"^  (\w+)  ", groups, re.MULTILINE)
    assert sorted(listed) == sorted(typer.main.get_command(policy_app).commands)


def test_a_name_keeps_its_settings_in_another_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "keen.py").touch()
    (tmp_path / "keen.toml").write_text("share_ppm = 9")
    names = [absolute_name(f"keen.py:Keen@{text}") for text in ("share_ppm=9", "keen.toml")]
    monkeypatch.chdir("/")
    for spec in map(spec_of, names):
        assert (spec.target, spec.config) == (f"{tmp_path}/keen.py:Keen", {"share_ppm": 9})
