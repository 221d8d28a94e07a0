"""A mistyped command prints no API key, destroys no input and gives no ambiguous report."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError

PRICES = "time,price\n2024-08-05 00:00,2000\n2024-08-05 00:01,1990\n2024-08-05 00:02,1980\n"


@pytest.fixture(autouse=True)
def _scratch(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KEEPER_PASSWORD", "word")
    Path("p.csv").write_text(PRICES)


@pytest.mark.parametrize(
    "words",
    [
        ["http://127.0.0.1:1/SECRET"],
        ["http://127.0.0.1:1/?key=SECRET"],
        ["127.0.0.1:1/SECRET"],
        ["base:http://127.0.0.1:1/SECRET"],
        ["bsae=http://user:SECRET@127.0.0.1:1"],
        ["base", "http://127.0.0.1:1/#Authorization=Bearer SECRET"],
        ["base=http://127.0.0.1:1", "arbitrum=http://127.0.0.1:1/SECRET"],
        ["base=http://127.0.0.1:1SECRET"],
        ["base=http://[127.0.0.1/SECRET"],
        ["base=http://127.0.0.1:1/#SECRET"],
    ],
)
def test_a_malformed_endpoint_is_refused_without_its_key(words):
    result = CliRunner().invoke(app, ["init", "home", "--standalone", "--rpc", *words])
    assert isinstance(result.exception, ConfigError) or result.exit_code == 2
    assert "SECRET" not in f"{result.output} {result.exception}"
    assert not Path("home").exists()


@pytest.mark.parametrize(
    "command",
    [
        "backtest p.csv --export p.csv",
        "backtest p.csv --html link.csv",
        "backtest --scenario sample --accounts p.csv --export p.csv",
        "sweep p.csv --set min_profit=0,1 --out p.csv",
        "convert p.csv link.csv",
        "rivals p.csv --out p.csv",
    ],
)
def test_a_result_does_not_overwrite_an_input(command):
    Path("link.csv").symlink_to("p.csv")
    result = CliRunner().invoke(app, ["policy", *command.split()])
    assert "would overwrite an input" in str(result.exception)
    assert Path("p.csv").read_text() == PRICES


@pytest.mark.slow
def test_copies_of_a_policy_are_named_by_their_files():
    for name in "ab":
        Path(f"{name}.py").write_text(
            "from policies.closer import Closer\n"
            "class It(Closer):\n"
            "    def decide(self, view, state):\n"
            "        return [], state\n"
        )
    arguments = ["policy", "backtest", "p.csv", "--policy", "a.py:It", "--vs", "b.py:It"]
    output = CliRunner().invoke(app, arguments).output
    assert "a.py:it decided" in output
    assert "b.py:it decided" in output
