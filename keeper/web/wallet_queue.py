"""Follow the requests that a page passes to a browser wallet.

    open ── the wallet answers ──▶ pending ── its check passes ──▶ done
      ▲                               │
      └───── its check refuses ───────┘

The command keeps the progress, so the page can be reloaded. A request is done when its check finds
its effect on the chain, even without an answer: a reload loses the answer, and a Safe returns no
transaction hash.
"""

import math
import secrets
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import trio

from keeper.common.errors import LocalError, RemoteFault
from keeper.common.formatting import sentence

PENDING_POLL_S, OPEN_POLL_S = 1.0, 10.0
"""How often the chain is read just after the wallet has answered a request, and otherwise."""
Check = Callable[[bytes | None], Awaitable[bool]]
"""Returns whether a request is done, given the wallet's answer if there is one.

It raises `ValueError` to refuse the answer.
"""


def poll_interval_s(answered_at: float) -> float:
    """Return the pause before a request is checked again. It grows while the request waits."""
    return min(max(PENDING_POLL_S, (trio.current_time() - answered_at) / 2), OPEN_POLL_S)


class WalletStep:
    """The progress of one request. `batch` is the wallet's id of the batch that contains it."""

    def __init__(self, check: Check) -> None:
        self._check, self.done, self.error, self.batch = check, False, "", ""
        self.answer: bytes | None = None
        self.is_asked = False
        """A wallet has the request, and may send it although a reloaded page gets no answer."""
        self._answered, self._answered_at = trio.Event(), -math.inf

    def json(self) -> dict[str, str]:
        """Return the progress for the page."""
        if self.batch and not self.done:
            return {"state": "pending", "error": self.error, "batch": self.batch}
        if self.is_asked and not self.done:
            return {"state": "asked", "error": self.error}
        state = "done" if self.done else "open" if self.answer is None else "pending"
        return {"state": state, "error": self.error}

    def note(self, answer: bytes | None, batch: str = "") -> None:
        """Record the wallet's answer, and have the request checked at once."""
        if not self.done:
            self.answer, self.batch, self.error, self.is_asked = answer, batch, "", False
            self._answered_at = trio.current_time()
            self._answered.set()

    async def follow(self, on_failure: Callable[[str], None] = lambda _: None) -> None:
        """Check the request until it is done. `on_failure` gets the cause of each failed check."""
        while not self.done:
            answer, self._answered = self.answer, trio.Event()
            try:
                if await self._check(answer):
                    self.done, self.answer, self.error = True, answer, ""
                    break
                self.error = self.error if self.answer is None else ""
            except RemoteFault as fault:
                self.error = sentence(f"the chain cannot be read: {fault}")
                on_failure(self.error)
            except LocalError as error:  # the answer is kept, for example until the disk has room
                self.error = sentence(str(error))
                on_failure(self.error)
            except ValueError as error:
                if not self._answered.is_set():
                    self.answer, self.error = None, sentence(str(error))
            with trio.move_on_after(poll_interval_s(self._answered_at)):
                await self._answered.wait()


class WalletQueue:
    """The requests of a page that stays open: one for each waiting caller of `ask`.

    A tab takes a request before it asks the wallet, so no other tab or reload asks again.
    """

    def __init__(self) -> None:
        self._steps: dict[str, WalletStep] = {}
        self._untaken: dict[str, Mapping[str, Any]] = {}

    async def ask(self, request: Mapping[str, Any], check: Check) -> None:
        """Offer a request to the page's tabs, and wait until its check passes."""
        name = secrets.token_hex(8)
        self._steps[name], self._untaken[name] = WalletStep(check), request
        try:
            await self._steps[name].follow()
        finally:
            del self._steps[name]
            self._untaken.pop(name, None)

    def json(self) -> list[dict[str, Any]]:
        """Return the requests that no tab has taken."""
        return [{**request, "id": name} for name, request in self._untaken.items()]

    def take(self, name: str) -> bool:
        """Return whether the caller is the first to take a request."""
        if self._untaken.pop(name, None) is None:
            return False
        self._steps[name].note(None)
        return True

    def answer(self, name: str, answer: bytes) -> None:
        """Record the wallet's answer, unless the request has ended."""
        if name in self._steps:
            self._steps[name].note(answer)
