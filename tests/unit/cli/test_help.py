"""`keeper --help` groups the commands by audience and shows help texts unchanged."""

import re

import pytest
import typer
from typer.testing import CliRunner

from keeper.cli import main
from keeper.cli.commands import COMMANDS, SECTIONS
from tests.support.generated.reference_pages import below


def test_the_help_lists_at_most_22_names_in_the_order_of_the_readme():
    text = CliRunner().invoke(main.app, ["--help"]).stdout
    listing = text[text.index(f"\n{next(iter(SECTIONS))}:\n") :]
    names = re.findall(r"^  ([a-z]+) ", listing, re.MULTILINE)
    assert names == list(COMMANDS)
    assert len(names) <= 22
    uses = ["run", "devnet", "policy", "trade", "guard", "venue"]
    assert [name for name in names if name in uses] == uses


def test_text_in_square_brackets_is_shown(monkeypatch):
    app = typer.Typer()

    @app.command()
    def show(venue: str = typer.Option("", help="A section of [venues].")):
        """Show one venue."""

    monkeypatch.setattr("keeper.cli.top.app", app)
    assert "A section of [venues]." in CliRunner().invoke(main.app, ["top", "--help"]).stdout


@pytest.mark.slow
def test_no_option_name_or_summary_is_truncated_at_80_columns():
    root = typer.main.get_command(main.app)
    for name, command in below(root, "keeper"):
        context = typer.Context(command, terminal_width=80)
        text = command.get_help(context)
        options = [param for param in command.params if param.param_type_name == "option"]
        for flag in (flag for param in options if not param.hidden for flag in param.opts):
            assert flag in text, name
        assert "..." not in text.partition("\nCommands:\n")[2], name


def test_a_mistyped_command_gets_a_suggestion():
    done = CliRunner().invoke(main.app, ["Gaurd"])
    assert done.exit_code == 2
    assert done.stderr.splitlines()[-1] == "Error: No such command 'Gaurd'. Did you mean 'guard'?"


def test_a_suggestion_names_the_whole_path():
    for words, path in (
        (["acount"], "trade account"),
        (["bond"], "network bond"),
        (["network", "deplo"], "deploy"),
    ):
        assert f"Did you mean {path!r}?" in CliRunner().invoke(main.app, words).stderr


def test_init_without_a_network_names_the_standalone_flag(tmp_path):
    done = CliRunner().invoke(main.app, ["init", str(tmp_path), "--rpc", "base=http://127.0.0.1:1"])
    assert done.exit_code == 2
    assert "give --standalone" in done.stderr
    assert not any(tmp_path.iterdir())


@pytest.mark.slow
def test_help_shows_placeholders_instead_of_python_types():
    text = " ".join(CliRunner().invoke(main.app, ["init", "--help"]).stdout.split())
    assert "--http-port HTTP_PORT " in text
    assert "point|comma" in CliRunner().invoke(main.app, ["policy", "backtest", "--help"]).stdout
    for name, command in below(typer.main.get_command(main.app), "keeper"):
        text = " ".join(command.get_help(typer.Context(command)).split())
        assert "<list[" not in text, name
        assert "[default: no-" not in text, name
