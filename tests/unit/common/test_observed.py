"""Values that expire, and work that is repeated."""

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.common.observed import Observed
from keeper.common.reasons import Reason
from keeper.common.schedule import Backoff, Schedule, keep_running
from tests.support.manual_clock import ManualClock, TrioClock


class Service:
    def __init__(self, latency_s=0.0):
        self.asked, self.is_down, self.latency_s = [], False, latency_s

    async def read(self):
        self.asked.append(trio.current_time())
        await trio.sleep(self.latency_s)
        if self.is_down:
            raise RemoteFault("the service", Reason.REVERTED, "down")
        return len(self.asked)


async def test_a_value_outlasts_failed_reads_until_it_expires(autojump_clock):
    service = Service()
    balance = Observed(service.read, 30, Backoff(2, 8))
    assert (balance.value, balance.problem) == (None, "it has not been read yet")
    assert await balance.refresh(10) == 1
    service.is_down, values = True, []
    for _ in range(40):
        await trio.sleep(1)
        values.append(await balance.refresh(10))
    assert values == [1] * 29 + [None] * 11
    assert service.asked == [0, 10, 12, 16, 24, 32, 40]
    assert "down" in balance.problem
    service.is_down = False
    await trio.sleep(8)
    assert (await balance.refresh(10), balance.problem) == (8, "")


@pytest.mark.parametrize("correction_s", [-600, 600])
async def test_a_corrected_system_clock_changes_no_age(correction_s, autojump_clock):
    clock = TrioClock()
    balance = Observed(Service().read, 30, clock=clock)
    await balance.refresh()
    clock.start_s += correction_s
    await trio.sleep(29)
    assert balance.value == 1
    await trio.sleep(1)
    assert (balance.value, balance.problem) == (None, "its last reading is too old")


async def test_concurrent_callers_share_one_read(autojump_clock):
    service, values = Service(latency_s=1), []
    balance = Observed(service.read)

    async def ask():
        values.append(await balance.refresh(10))

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(ask)
    assert values == [1, 1, 1]


async def test_a_read_stays_due_if_it_is_cancelled_or_doubted_while_it_runs(autojump_clock):
    balance = Observed(Service(latency_s=2).read)
    with trio.move_on_after(1):
        await balance.refresh(60)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(balance.refresh, 60)
        await trio.sleep(1)
        balance.doubt()
    assert (balance.value, await balance.refresh(60), await balance.refresh(60)) == (2, 3, 3)


async def test_a_slow_read_fails_at_its_timeout(autojump_clock):
    balance = Observed(Service(latency_s=9).read, timeout_s=5)
    assert (await balance.refresh(), balance.problem) == (None, "the service does not answer")


async def test_a_loop_backs_off_after_any_error_and_then_keeps_its_own_interval(autojump_clock):
    rounds, schedule = [], Schedule(Backoff(1, 4))

    async def step():
        rounds.append((trio.current_time(), schedule.failure))
        if len(rounds) < 5:
            raise ValueError("a bug")
        return 60

    with trio.move_on_after(100):
        await keep_running("work", step, schedule)
    assert rounds == [(0, ""), (1, "a bug"), (3, "a bug"), (7, "a bug"), (11, "a bug"), (71, "")]


@pytest.mark.parametrize("every_s", [1, 50])
def test_a_backoff_with_a_share_follows_the_length_of_the_fault_and_not_the_attempts(every_s):
    clock = ManualClock()
    schedule, pauses = Schedule(Backoff(10, 60, share=0.25), clock), {}
    for clock.elapsed_s in range(0, 301, every_s):
        schedule.finish("down")
        pauses[clock.elapsed_s] = schedule.retry_s
    assert (pauses[0], pauses[100], pauses[300]) == (10, 25, 60)
    schedule.finish()
    assert (schedule.failing_s, schedule.wait_s(7)) == (0, 7)


def test_a_stored_time_becomes_an_age_and_none_is_in_the_future():
    clock = ManualClock()
    past, future = clock.instant_of(clock.unix() - 50), clock.instant_of(clock.unix() + 600)
    clock.elapsed_s += 5
    assert (clock.age_s(past), clock.age_s(future)) == (55, 5)
