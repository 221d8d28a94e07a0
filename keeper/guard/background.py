"""Run the guard's work that must delay no reading."""

from collections.abc import Awaitable, Callable

import trio

from keeper.common.schedule import Backoff, keep_running

TICK_S = 2.0
"""How often a background job checks whether it is due. The check makes no request."""
RECHECK = Backoff(10, 900, share=1 / 4)
"""For the check of an unusable route or order. It ends a passing fault soon, and keeps a lasting
one cheap."""


async def repeat(name: str, job: Callable[[], Awaitable[object]]) -> None:
    """Run a job every `TICK_S` until cancelled. The first reading comes before it."""

    async def step() -> float:
        await job()
        return TICK_S

    await trio.sleep(TICK_S)
    await keep_running(name, step, event="guard_waits")
