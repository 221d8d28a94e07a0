"""Renew a venue's facts that rarely change, without delaying the reading that finds them due."""

import math
from typing import Any

import structlog
import trio

from keeper.common.observed import Observed

log = structlog.get_logger(__name__)

WAIT_S = 0.5
"""How long a reading waits for renewals, so that it uses the new facts of a fast venue."""
MAX_RUNNING = 8
"""More requests at once could exceed a rate limit. A further renewal stays due."""


class Renewals:
    """Runs renewals in tasks of their own. Without `run`, as in a command, the caller runs them."""

    def __init__(self) -> None:
        self._nursery: trio.Nursery | None = None
        self._started: dict[Observed[Any], float] = {}

    async def run(self) -> None:
        """Let `refresh` start tasks, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    async def refresh[T](
        self,
        fact: Observed[T],
        every_s: float,
        *,
        wait_s: float = WAIT_S,
        first_wait_s: float = math.inf,
    ) -> T | None:
        """Start a renewal that is due, wait for it briefly, and return the fact's value.

        `first_wait_s` replaces `wait_s` for a fact that was never requested, or is in doubt.
        """
        if not fact.schedule.is_due(every_s):
            return fact.value
        wait_s = first_wait_s if fact.schedule.idle_s == math.inf else wait_s
        if wait_s == math.inf or self._nursery is None:
            return await fact.refresh(every_s)
        if fact not in self._started and len(self._started) < MAX_RUNNING:
            self._started[fact], ended = trio.current_time(), trio.Event()
            self._nursery.start_soon(self._run_one, fact, every_s, ended)
            with trio.move_on_at(min(self._started.values()) + wait_s):
                await ended.wait()
        return fact.value

    async def _run_one(self, fact: Observed[Any], every_s: float, ended: trio.Event) -> None:
        try:
            await fact.refresh(every_s)
        except Exception as error:  # one renewal's failure must not end the guard
            log.warning("renewal_failed", error=repr(error), exc_info=True)
            fact.schedule.fail("internal error")
        finally:
            del self._started[fact]
            ended.set()
