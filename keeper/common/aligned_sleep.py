"""Sleeps that end together: what ticks alike wakes a keeper once.

    0.0       0.5       1.0       1.5
    ├─────────┼─────────┼─────────┤      one rests a second, another half of one: three wake-ups,
    ●         ●         ●         ●      wherever in time they began

To wake costs an idle process more than the little that there is to do then.
"""

import trio

BEAT_S = 0.5


async def rest(seconds: float) -> None:
    """Sleep for so long, up to half a beat more or less, until a beat."""
    beats = round((trio.current_time() + seconds) / BEAT_S)
    await trio.sleep_until(beats * BEAT_S)
