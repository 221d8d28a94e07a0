"""Run a `keeper` command inside a test's event loop, and end it as its process would end."""

import io
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import cache, partial
from types import SimpleNamespace
from typing import Any, NamedTuple, TextIO, cast
from unittest.mock import patch

import outcome
import trio
import typer

from keeper.cli.main import app, exit_with_error
from keeper.common.units import ChainId
from keeper.trader.connection import session as connection
from keeper.transactions.sessions.session import Session
from tests.support.faults.blocking import InlineExecutor, as_thread, in_loop, run_blocking

USAGE_STATUS = 2
Runner = Callable[[Callable[[], Any]], Awaitable[Any]]
"""Runs a blocking command inside the event loop."""


class Ended(NamedTuple):
    """A command's exit status, its standard output, and its standard error."""

    status: int
    output: str
    notes: str

    @property
    def text(self) -> str:
        """All that it has printed."""
        return self.notes + self.output


@cache
def todays_program() -> Any:
    """Return `keeper` as a command, which is slow to build."""
    return typer.main.get_command(app)


async def run_client(command: Callable[[], Any]) -> Any:
    """Return the result of a trader's command, whose requests and sleeps happen in this loop."""

    def blocking_session(urls: Mapping[ChainId, Sequence[str]]) -> SimpleNamespace:
        session = Session(nursery, urls, lambda _: None)
        return SimpleNamespace(run=lambda work: in_loop(work, session))

    clock = SimpleNamespace(monotonic=time.monotonic, sleep=partial(in_loop, trio.sleep))
    with (
        patch.multiple(connection, BlockingSession=blocking_session, time=clock),
        patch("trio.to_thread.run_sync", as_thread),  # `keeper wallet` runs its client in a thread
        patch("trio.from_thread.run", in_loop),
    ):
        async with trio.open_nursery() as nursery:
            result = await outcome.acapture(run_blocking, command)
            nursery.cancel_scope.cancel()
    return result.unwrap()


@contextmanager
def keeper_requests_in_loop() -> Iterator[None]:
    """Let a command's requests to keepers run in this loop, and not in a thread."""
    with (
        patch("keeper.web.client.ThreadPoolExecutor", lambda _: InlineExecutor()),
        patch("trio.run", in_loop),
    ):
        yield


async def attempt(line: str, run: Runner = run_client, program: Any = None) -> Ended:
    """Run a command of today's or another program. Only one can run at a time."""
    output, notes = io.StringIO(), io.StringIO()
    with redirect_stdout(output), redirect_stderr(notes):
        status = await run(partial(exit_status, program or todays_program(), line.split()))
    return Ended(status or 0, output.getvalue(), notes.getvalue())


async def output_of(
    line: str, run: Runner = run_client, program: Any = None, statuses: Sequence[int] = (0,)
) -> str:
    """Return the output of a command that must end with one of some statuses."""
    ended = await attempt(line, run, program)
    assert ended.status in statuses, f"keeper {line}: status {ended.status}\n{ended.text}"
    return ended.output


async def run_command(
    command: Any, words: Sequence[str], stdout: TextIO, stderr: TextIO, run: Runner = run_blocking
) -> int:
    """Return the exit status. An error for which `keeper` would print a traceback is raised.

    `command` is `keeper.cli.main.app`, or the result of `typer.main.get_command` for it.
    """
    with redirect_stdout(stdout), redirect_stderr(stderr):
        return cast(int, await run(partial(exit_status, command, words)))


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
