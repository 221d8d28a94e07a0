"""Align sleeps to a common interval, so that periodic tasks wake the process together.

    0.0       0.5       1.0       1.5
    ├─────────┼─────────┼─────────┤      tasks with periods of 1 s and 0.5 s cause three wake-ups,
    ●         ●         ●         ●      regardless of when each started

In an idle process, waking up costs more CPU time than the periodic work itself.
"""

import trio

ALIGNMENT_S = 0.5
BACKGROUND_SHARE = 0.04
"""The share of the time that a periodic check may take, so that a busy keeper acts first."""


def aligned_deadline(seconds: float) -> float:
    """Return the multiple of `ALIGNMENT_S` that is nearest to `seconds` from now."""
    return round((trio.current_time() + seconds) / ALIGNMENT_S) * ALIGNMENT_S


async def aligned_sleep(seconds: float) -> None:
    """Sleep for about `seconds`, until the nearest multiple of `ALIGNMENT_S`."""
    await trio.sleep_until(aligned_deadline(seconds))
