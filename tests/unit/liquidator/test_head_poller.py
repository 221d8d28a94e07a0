"""Polling costs little more than one call per block, and sees a block soon after it appears."""

import time
from types import SimpleNamespace

import pytest
import trio

from keeper.chain.port import BlockRef
from keeper.liquidator.head_poller import HeadPoller


@pytest.mark.slow
@pytest.mark.parametrize(("block_s", "calls_a_day"), [(2, 54_000), (0.25, 45_000), (12, 9_500)])
async def test_polling_stays_within_its_limits_on_calls_and_delay(
    block_s, calls_a_day, autojump_clock
):
    calls, delays = [], {}

    async def head():
        calls.append(trio.current_time())
        number = int(trio.current_time() / block_s)
        await trio.sleep(0.05)
        return SimpleNamespace(ref=BlockRef(1, number, b""), timestamp=int(number * block_s))

    poller = HeadPoller(SimpleNamespace(head=head), 2.0)
    with trio.move_on_after(3_600):
        while True:
            number = (await poller.poll()).ref.number
            delays.setdefault(number, trio.current_time() - number * block_s)
    assert 24 * len(calls) <= calls_a_day
    assert len(delays) >= 3_600 / max(block_s, 2) - 1, "no block is skipped on a slow chain"
    assert sum(delays.values()) / len(delays) < 0.05 + 0.1 * max(block_s, 2)


@pytest.mark.parametrize(("start_s", "wake_s"), [(0.3, 2.5), (1.1, 5.9)])
async def test_polls_of_a_fast_chain_keep_their_times_after_any_start_and_wake(
    start_s, wake_s, autojump_clock, monkeypatch
):
    monkeypatch.setattr(time, "time", lambda: 1_000 + trio.current_time())
    calls = []

    async def head():
        calls.append(trio.current_time())
        await trio.sleep(0.05)
        number = int(trio.current_time() / 0.1)
        return SimpleNamespace(ref=BlockRef(1, number, b""), timestamp=1_000 + number // 10)

    async def wake():
        await trio.sleep_until(wake_s)
        poller.wake()

    poller = HeadPoller(SimpleNamespace(head=head), 2.0, block_s=0.1)
    await trio.sleep(start_s)
    with trio.move_on_at(9):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wake)
            while True:
                await poller.poll()
    assert calls == pytest.approx(sorted([start_s, wake_s, 2, 4, 6, 8]))
    now = trio.current_time()
    arrivals = [poller.arrival_ms(now, simulated_at) for simulated_at in (None, now, now + 1)]
    assert arrivals == pytest.approx([1_009_050, 1_009_100, 1_010_000], abs=1)
