"""Periodic sleeps are aligned, so that tasks wake together."""

import trio
import trio.testing

from keeper.common.timing.aligned_sleep import ALIGNMENT_S, aligned_sleep


async def test_sleeps_end_together_and_keep_their_period(
    autojump_clock: trio.testing.MockClock,
) -> None:
    woke: list[list[float]] = [[], [], []]

    async def work(at: int, seconds: float) -> None:
        await trio.sleep(0.05 * at)
        while True:
            await aligned_sleep(seconds)
            woke[at].append(trio.current_time())
            await trio.sleep(0.001)

    with trio.move_on_after(20.2):
        async with trio.open_nursery() as nursery:
            for at, seconds in enumerate((ALIGNMENT_S, 1.0, 2.0)):
                nursery.start_soon(work, at, seconds)
    assert [len(times) for times in woke] == [40, 20, 10]
    assert set(woke[2]) < set(woke[1]) < set(woke[0])
