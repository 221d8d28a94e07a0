"""Give the blocking client the keeper's endpoints: their failover, rate limits and transports.

They run under trio in a thread of their own, so a caller may itself be inside an event loop.
"""

import os
import threading
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

import trio

from keeper.chain.evm.client import connect
from keeper.chain.rpc import Request, Rpc, endpoint_down
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.transactions.session import Session, open_session

T = TypeVar("T")
_Loop = tuple[trio.lowlevel.TrioToken, trio.Nursery, Session]


class _Checked:
    """An endpoint that fails unless its URL is valid and it serves the expected chain."""

    def __init__(self, url: str, chain: ChainId) -> None:
        self._chain, self._is_verified = chain, False
        self._rpc: Rpc | None = None
        try:
            self._rpc = connect(url)
            self.name, self._fault = self._rpc.name, ""
        except ConfigError as error:
            self.name, self._fault = "an endpoint", str(error)

    async def _verified(self) -> Rpc:
        if self._rpc is None:
            raise endpoint_down(self.name, self._fault)
        if not self._is_verified:
            served = await self._rpc.call("eth_chainId")
            with suppress(TypeError, ValueError):
                served = int(served, 16)
            if served != self._chain:
                raise endpoint_down(self.name, f"it serves chain {served!r:.40}")
            self._is_verified = True
        return self._rpc

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        return await (await self._verified()).call(method, params)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return await (await self._verified()).batch(requests)

    async def run(self) -> None:
        if self._rpc is not None:
            await self._rpc.run()

    async def aclose(self) -> None:
        if self._rpc is not None:
            await self._rpc.aclose()


def checked(urls: Mapping[ChainId, Sequence[str]]) -> dict[ChainId, list[Rpc]]:
    """Return endpoints that each check their chain id before their first request."""
    return {chain: [_Checked(url, chain) for url in some] for chain, some in urls.items()}


class BlockingSession:
    """A session whose thread starts with the first call, and ends when this object is collected."""

    def __init__(self, urls: Mapping[ChainId, Sequence[str]]) -> None:
        self._urls = urls
        self._loops: dict[int, _Loop] = {}
        """By process id, because a forked process does not inherit the thread."""

    def run(self, work: Callable[[Session], Awaitable[T]]) -> T:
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
        endpoints, started = checked(self._urls), Future[_Loop]()

        async def serve() -> None:
            async with open_session(endpoints) as session, trio.open_nursery() as nursery:
                started.set_result((trio.lowlevel.current_trio_token(), nursery, session))
                await trio.sleep_forever()

        threading.Thread(target=trio.run, args=(serve,), daemon=True).start()
        token, nursery, _ = loop = self._loops[os.getpid()] = started.result()
        weakref.finalize(self, token.run_sync_soon, nursery.cancel_scope.cancel).atexit = False
        return loop
