"""Derive large snapshots in a worker thread so that consensus is not blocked.

application ── ask ─▶ ready? ─ yes ─▶ the result, once
                        └ no ─▶ None; the thread derives it ─▶ `done` ─▶ the application asks again

The newest request runs first. An older one may belong to a view that has already failed, and would
make every later view miss its deadline.
"""

from collections.abc import Awaitable, Callable

import trio

from keeper.snapshot.application import DerivationResult
from keeper.snapshot.derive import MissingInputs

HELD = 8
"""The limit of stored results and of queued requests: one per view, plus competing proposals."""


class DerivationThread:
    """Implements `keeper.snapshot.application.DerivationWorker`.

    Derivations share cached data of their parents, so only one runs at a time.
    """

    def __init__(self) -> None:
        self._asked: dict[bytes, Callable[[], DerivationResult]] = {}
        self._made: dict[bytes, DerivationResult | Exception] = {}
        self._at = b""
        """The key of the running derivation."""
        self._wake = trio.Event()

    def ask(self, key: bytes, work: Callable[[], DerivationResult]) -> DerivationResult | None:
        """Return the result for a key, or queue it and return None. Newer requests may evict it."""
        made = self._made.pop(key, None)
        if isinstance(made, Exception):
            raise made
        if made is not None:
            return made
        if key != self._at:
            self._asked.pop(key, None)
            self._asked[key] = work
            if len(self._asked) > HELD:
                del self._asked[next(iter(self._asked))]
            self._wake.set()
        return None

    async def run(self, done: Callable[[], Awaitable[None]]) -> None:
        """Work until cancelled; `done` is called after each result."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            while self._asked:
                key, work = self._asked.popitem()
                made: DerivationResult | Exception
                self._at = key
                try:
                    made = await trio.to_thread.run_sync(work)
                except Exception as error:  # noqa: BLE001 - from a peer's payload: the caller handles it
                    made = error
                self._at = b""
                if isinstance(made, MissingInputs) and made.blocks:
                    continue  # the request is repeated when the block is indexed
                self._made[key] = made
                if len(self._made) > HELD:
                    del self._made[next(iter(self._made))]
                await done()
