"""Run a blocking command inside the harness's event loop.

The command is a greenlet, which switches to the loop wherever it would start a loop of its own.
No virtual time passes while it works. Unlike a thread, it is copied when a case is forked.
"""

import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, Future
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import outcome
import trio
from greenlet import getcurrent, greenlet

RUNNING: list[Any] = []
"""The commands that have not ended."""
_INLINE_THREADING = SimpleNamespace(
    current_thread=threading.current_thread,
    main_thread=threading.main_thread,
    Thread=lambda target: SimpleNamespace(start=target, join=lambda: None),
)


class InlineExecutor(Executor):
    def submit(self, work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Future[Any]:
        future = Future[Any]()
        future.set_result(work(*arguments, **options))
        return future


def in_loop(work: Callable[..., Awaitable[Any]], *arguments: Any) -> Any:
    """Suspend the calling command, and return the result of some work in the event loop."""
    return getcurrent().parent.switch(work, arguments).unwrap()


async def _serve(blocking: Any, work: Callable[[], Any]) -> Any:
    """Run work in a greenlet, and await whatever it passes to `in_loop`. Return its outcome."""
    result = blocking.switch(work)
    while not blocking.dead:
        function, arguments = result
        result = blocking.switch(await outcome.acapture(function, *arguments))
    return result


async def as_thread(work: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
    """Stand in for `trio.to_thread.run_sync`, for work that needs the event loop meanwhile."""
    await trio.lowlevel.checkpoint()
    return (await _serve(greenlet(outcome.capture), partial(work, *arguments))).unwrap()


async def run_blocking(work: Callable[[], Any]) -> Any:
    """Return the result of a command, whose `trio.run` calls happen in this event loop."""
    RUNNING.append(command := greenlet(outcome.capture))
    with (
        patch("trio.run", in_loop),
        patch("keeper.web.client.ThreadPoolExecutor", lambda _: InlineExecutor()),
        patch("policies.sandbox.session.threading", _INLINE_THREADING),
    ):
        result = await _serve(command, work)
    RUNNING.remove(command)
    return result.unwrap()
