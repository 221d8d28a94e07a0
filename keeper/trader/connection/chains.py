"""Give the blocking client the keeper's endpoints: their failover, rate limits and transports.

They run under trio in a thread of their own, so a caller may itself be inside an event loop.
"""

import os
import threading
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any

import trio

from keeper.chain.evm.client import connect
from keeper.chain.rpc import Request, Rpc, endpoint_down
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.transactions.sessions.session import Session, open_session

_Loop = tuple[trio.lowlevel.TrioToken, trio.Nursery, Session]


class _InvalidUrl:
    """An endpoint that fails each request, so that the chain's other endpoints are used."""

    name = "an endpoint"

    def __init__(self, error: ConfigError) -> None:
        self._cause = str(error)

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        raise endpoint_down(self.name, self._cause)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        raise endpoint_down(self.name, self._cause)

    async def run(self) -> None:
        """Do nothing, because there is no connection."""

    aclose = run


def _endpoint(url: str) -> Rpc:
    try:
        return connect(url)
    except ConfigError as error:
        return _InvalidUrl(error)


class BlockingSession:
    """A session whose thread starts with the first call, and ends when this object is collected."""

    def __init__(self, urls: Mapping[ChainId, Sequence[str]]) -> None:
        self._urls = urls
        self._loops: dict[int, _Loop] = {}
        """By process id, because a forked process does not inherit the thread."""

    def run[T](self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Return the result of `work`. A `KeyboardInterrupt` cancels it."""
        token, nursery, session = self._loops.get(os.getpid()) or self._start()
        result, scope = Future[T](), trio.CancelScope()

        async def task() -> None:
            with scope:
                try:
                    result.set_result(await work(session))
                except Exception as error:  # noqa: BLE001 the caller's thread raises it
                    result.set_exception(error)

        token.run_sync_soon(nursery.start_soon, task)
        try:
            return result.result()
        finally:
            token.run_sync_soon(scope.cancel)

    def _start(self) -> _Loop:
        endpoints = {chain: list(map(_endpoint, urls)) for chain, urls in self._urls.items()}
        started = Future[_Loop]()

        async def serve() -> None:
            async with open_session(endpoints) as session, trio.open_nursery() as nursery:
                started.set_result((trio.lowlevel.current_trio_token(), nursery, session))
                await trio.sleep_forever()

        threading.Thread(target=trio.run, args=(serve,), daemon=True).start()
        token, nursery, _ = loop = self._loops[os.getpid()] = started.result()
        weakref.finalize(self, token.run_sync_soon, nursery.cancel_scope.cancel).atexit = False
        return loop
