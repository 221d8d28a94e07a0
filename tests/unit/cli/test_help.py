"""`keeper --help` groups the commands by audience and shows help texts unchanged."""

import typer
from typer.testing import CliRunner

from keeper.cli import main
from keeper.cli.commands import SECTIONS


def test_the_guard_and_the_devnet_come_first():
    text = CliRunner().invoke(main.app, ["--help"]).stdout
    places = [text.index(f"─ {section} ─") for section in SECTIONS]
    assert places == sorted(places)
    assert places[0] < text.index("│ guard ") < text.index("│ devnet ") < places[1]


def test_text_in_square_brackets_is_shown(monkeypatch):
    app = typer.Typer()

    @app.command()
    def show(venue: str = typer.Option("", help="A section of [venues].")):
        """Show one venue."""

    monkeypatch.setattr("keeper.cli.top.app", app)
    assert "A section of [venues]." in CliRunner().invoke(main.app, ["top", "--help"]).stdout
