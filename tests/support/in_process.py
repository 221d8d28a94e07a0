"""Run a `keeper` command inside a test's event loop, and end it as its process would end."""

from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout
from functools import partial
from typing import Any, TextIO, cast

from keeper.cli.main import exit_with_error
from tests.support.faults.blocking import run_blocking

USAGE_STATUS = 2


async def run_command(command: Any, words: Sequence[str], stdout: TextIO, stderr: TextIO) -> int:
    """Return the exit status. An error for which `keeper` would print a traceback is raised.

    `command` is `keeper.cli.main.app`, or the result of `typer.main.get_command` for it.
    """
    with redirect_stdout(stdout), redirect_stderr(stderr):
        return cast(int, await run_blocking(partial(exit_status, command, words)))


def exit_status(command: Any, words: Sequence[str]) -> object:
    """Run a command in this thread, and return its exit status."""
    try:
        try:
            command(list(words), prog_name="keeper")
        except BaseException as error:  # noqa: BLE001  an unexpected error is raised again
            exit_with_error(error)
    except SystemExit as end:
        return end.code
    return 0
