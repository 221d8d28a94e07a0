"""Derive large snapshots in a worker thread so that consensus is not blocked.

application ── ask ─▶ ready? ─ yes ─▶ the result, once
                        └ no ─▶ None; the thread derives it ─▶ `done` ─▶ the application asks again

The newest request runs first. An older one may belong to a view that has already failed, and would
make every later view miss its deadline.

The application is `SnapshotApplication`, which builds and validates the proposals of consensus.
"""

from collections.abc import Awaitable, Callable

import trio

from keeper.snapshot.application import DerivationResult
from keeper.snapshot.types import MissingInputs

MAX_ENTRIES = 8
"""The limit of stored results and of queued requests: one per view, plus competing proposals."""


class DerivationThread:
    """Implements `keeper.snapshot.application.DerivationWorker`.

    A derivation reuses cached data of its parent snapshot, so only one runs at a time.
    """

    def __init__(self) -> None:
        self._queued: dict[bytes, Callable[[], DerivationResult]] = {}
        self._results: dict[bytes, DerivationResult | Exception] = {}
        self._running = b""
        """The key of the running derivation."""
        self._wake = trio.Event()

    @property
    def is_busy(self) -> bool:
        """Whether a derivation is running."""
        return bool(self._running)

    def submit(self, key: bytes, work: Callable[[], DerivationResult]) -> DerivationResult | None:
        """Return the result for a key, or queue it and return None. Newer requests may evict it."""
        result = self._results.pop(key, None)
        if isinstance(result, Exception):
            raise result
        if result is not None:
            return result
        if key != self._running:
            self._queued.pop(key, None)
            self._queued[key] = work
            if len(self._queued) > MAX_ENTRIES:
                del self._queued[next(iter(self._queued))]
            self._wake.set()
        return None

    async def run(self, done: Callable[[], Awaitable[None]]) -> None:
        """Work until cancelled; `done` is called after each result."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            while self._queued:
                key, work = self._queued.popitem()
                result: DerivationResult | Exception
                self._running = key
                try:
                    result = await trio.to_thread.run_sync(work)
                except Exception as error:  # noqa: BLE001 - from a peer's payload: the caller handles it
                    result = error
                self._running = b""
                if isinstance(result, MissingInputs) and result.blocks:
                    continue  # the caller asks again once the missing chain blocks are indexed
                self._results[key] = result
                if len(self._results) > MAX_ENTRIES:
                    del self._results[next(iter(self._results))]
                await done()
