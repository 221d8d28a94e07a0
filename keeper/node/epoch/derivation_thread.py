"""Derivations that take long, made beside the event loop: votes, links and timers go on meanwhile.

application ── ask ─▶ made? ─ yes ─▶ the result, once
                        └ no ─▶ None; a thread makes it, the newest question first ─▶ `done`
                                                                       └▶ it is asked again

What was asked first is of a view that may have failed since: behind it, no later view would be
derived in its time.
"""

from collections.abc import Awaitable, Callable

import trio

from keeper.snapshot.application import Derived
from keeper.snapshot.derive import Lacking

HELD = 8
"""Results, and questions, that wait: a view has one, and its rivals another."""


class DerivationThread:
    """Implements `keeper.snapshot.application.DerivationWorker`.

    Derivations share what they keep of their parents, so only one is made at a time.
    """

    def __init__(self) -> None:
        self._asked: dict[bytes, Callable[[], Derived]] = {}
        self._made: dict[bytes, Derived | Exception] = {}
        self._at = b""
        """The question that is worked on."""
        self._wake = trio.Event()

    def ask(self, key: bytes, work: Callable[[], Derived]) -> Derived | None:
        """Return what was made under a key, or None: it will be, unless newer ones push it out."""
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
                made: Derived | Exception
                self._at = key
                try:
                    made = await trio.to_thread.run_sync(work)
                except Exception as error:  # noqa: BLE001 - of a peer's payload: whoever asks judges it
                    made = error
                self._at = b""
                if isinstance(made, Lacking) and made.blocks:
                    continue  # a block that is indexed brings the question again
                self._made[key] = made
                if len(self._made) > HELD:
                    del self._made[next(iter(self._made))]
                await done()
