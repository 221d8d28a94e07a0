"""Every command that the dashboard, an alert or a notification suggests parses as written."""

import ast
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer

import keeper
from keeper.cli.main import app

PACKAGE = Path(keeper.__file__).parent
SOURCES = (
    "cli/status_text.py",
    "guard/dashboard/*.py",
    "liquidator/dashboard.py",
    "network/status/*.py",
    "node/dashboard/*.py",
    "node/monitoring/*.py",
    "standalone/dashboard.py",
    "web/page/*.*",
)
COMMAND = re.compile(r"""(?:^|[`"]|: |<code>)(keeper [a-z][^`"<\n]*)""")
"""A command is a whole string, is quoted, or follows a colon."""
FIELD_VALUES = {
    "owner": "0x" + "12" * 20,
    "account.venue": "aave_v3@base",
    "loan.owner.hex()": "12" * 20,
    "status.account.venue": "aave_v3@base",
    "limit": "15000",
    "amount": "5000",
    "chain": "42161",
    "following": "6",
    "group.id.hex()": "12" * 32,
    "trip.rule": "negative",
    "quote(name)": "ETH-USD",
    "quote(control.version.source)": "'/my policies/mine.py:Mine'",
}
"""A value for each expression that a command's f-string contains."""


def strings(node: ast.AST) -> Iterator[str]:
    """Yield the strings of some code, except its docstrings."""
    match node:
        case ast.Expr(value=ast.Constant()):
            pass
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr(values=parts):
            yield "".join(
                part.value if isinstance(part, ast.Constant) else f"{{{ast.unparse(part.value)}}}"
                for part in parts
            )
        case _:
            for child in ast.iter_child_nodes(node):
                yield from strings(child)


def suggested_commands() -> list[str]:
    commands = set()
    for path in (path for pattern in SOURCES for path in PACKAGE.glob(pattern)):
        source = path.read_text(encoding="utf-8")
        for text in strings(ast.parse(source)) if path.suffix == ".py" else [source]:
            commands.update(COMMAND.findall(text))
    return sorted(commands)


def parse(line: str) -> None:
    """Parse a command line without running it. A usage error is raised."""
    name, *arguments = shlex.split(line)
    command, context = typer.main.get_command(app), None
    while hasattr(command, "get_command") and arguments and not arguments[0].startswith("-"):
        context = command.context_class(command, context, name, **command.context_settings)
        name, command, arguments = command.resolve_command(context, arguments)
    context = command.make_context(name, arguments, context)
    assert not hasattr(command, "get_command") or command.invoke_without_command


@pytest.mark.parametrize("command", suggested_commands())
def test_a_suggested_command_parses(command):
    line = re.sub(r"\{(.*?)\}", lambda field: FIELD_VALUES[field[1]], command)
    line = line.replace("DATE", "2027-03-01")
    if line.endswith(" --help"):
        with pytest.raises(typer.Exit):
            parse(line)
    else:
        parse(line)


@pytest.mark.slow
def test_the_search_finds_each_form_of_suggestion():
    assert {
        "keeper doctor",
        "keeper audit breaker explain {trip.rule}",
        "keeper bridge transfers",
    } <= set(suggested_commands())


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("keeper policy check", "policy"),
        ("keeper guard order 0x01 --debt USDC", "collateral"),
        ("keeper status --verbosely", "No such option"),
        ("keeper guard unknown", "No such command"),
    ],
)
def test_an_incomplete_command_does_not_parse(line, error):
    with pytest.raises(Exception, match=error) as raised:
        parse(line)
    assert raised.value.exit_code == 2
