"""Run several blocking commands at once inside the event loop; see faults/blocking.py."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import patch

import outcome
import trio
from greenlet import getcurrent, greenlet

from keeper.common.errors import LocalError
from keeper.common.units import ChainId
from keeper.transactions.sessions.session import Session
from tests.support.faults import clock
from tests.support.faults.blocking import in_loop
from tests.support.in_process import attempt, keeper_requests_in_loop


class _Command(greenlet):  # type: ignore[misc]
    nursery: trio.Nursery


def _session(urls: Mapping[ChainId, Sequence[str]]) -> SimpleNamespace:
    session = Session(getcurrent().nursery, urls, lambda _: None)
    return SimpleNamespace(run=lambda work: in_loop(work, session))


def _sleep(seconds: float) -> None:
    if isinstance(getcurrent(), _Command):
        in_loop(trio.sleep, seconds)
    else:
        clock.block(seconds)


@contextmanager
def commands_in_loop() -> Iterator[None]:
    """Let `run` work inside the context."""
    with (
        patch("keeper.trader.connection.session.BlockingSession", _session),
        patch("time.sleep", _sleep),
        keeper_requests_in_loop(),
    ):
        yield


async def run[T](work: Callable[[], T], wakes_at: Callable[[], float] = float) -> T:
    """Return a command's result. Its pauses last until `wakes_at`, as on a closed laptop."""
    async with trio.open_nursery() as nursery:
        command = _Command(outcome.capture)
        command.nursery = nursery
        result = command.switch(work)
        while not command.dead:
            function, arguments = result
            returned = await outcome.acapture(function, *arguments)
            if function is trio.sleep:
                with trio.CancelScope(shield=True):
                    await trio.sleep_until(wakes_at())
            result = command.switch(returned)
        nursery.cancel_scope.cancel()
    value: T = result.unwrap()
    return value


async def keeper(line: str) -> str:
    """Run a `keeper` command, and return its output. A refusal is raised, as by the client."""
    ended = await attempt(line, run)
    if ended.status and (refusal := ended.notes.partition("error: ")[2]):
        raise LocalError(refusal.strip())
    assert not ended.status, f"keeper {line}\n{ended.text}"
    return ended.output
