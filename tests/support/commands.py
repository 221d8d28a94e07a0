"""Run a `keeper` command in this process. `in_process.py` runs one on virtual time instead.

A single argument is a command line. Several are its words, which may be paths or numbers.
"""

import json
from functools import partial
from typing import Any

import trio
import typer
from typer.testing import CliRunner, Result

from keeper.cli import main


def invoke(*words: object, app: typer.Typer = main.app, **options: Any) -> Result:
    """Return the result of `keeper`, or of one of its groups. `options` are `CliRunner`'s."""
    arguments = [str(word) for word in words]
    return CliRunner().invoke(
        app, arguments[0].split() if len(words) == 1 else arguments, **options
    )


async def invoke_in_thread(*words: object, **options: Any) -> Result:
    """Do the same beside an event loop, because a command runs its own."""
    return await trio.to_thread.run_sync(partial(invoke, *words, **options))


def keeper(*words: object, **options: Any) -> str:
    """Return the standard output of a command that must succeed."""
    result = invoke(*words, catch_exceptions=False, **options)
    assert result.exit_code == 0, result.output
    return result.stdout


def json_or_error(*words: object, **options: Any) -> Any:
    """Return what a command prints with `--json`, or the message of its error."""
    result = invoke(*words, "--json", **options)
    return str(result.exception) if result.exit_code else json.loads(result.stdout)
