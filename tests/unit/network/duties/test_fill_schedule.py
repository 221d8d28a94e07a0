"""A fill on a quiet feed does not wait for the next sampled head."""

import pytest

from keeper.network.duties.due_calls.call import KINDS, DueCall
from keeper.network.duties.due_calls.schedule import CallSchedule


@pytest.mark.parametrize("delay_s", [10, 30])
@pytest.mark.parametrize(("after_s", "members"), [(10, 0), (30, 1), (42, 1), (50, 0)])
def test_one_member_simulates_a_fill_again_while_it_is_about_to_become_due(
    delay_s, after_s, members
):
    age_s = delay_s + after_s
    call = DueCall(1, bytes(20), "fill", (bytes(32), bytes(32)), first=2, urgent=True)
    schedules = [CallSchedule(KINDS["fill"], member, 4, delay_s) for member in range(4)]
    for schedule in schedules:
        schedule.update([call], 0)
        schedule.simulated(call, "head", age_s - 2, succeeds=False, passes=True)
    assert sum(len(schedule.to_simulate("head", age_s)) for schedule in schedules) == members


def test_orders_that_wait_in_a_stopped_market_do_not_delay_a_new_one():
    *waiting, new = (
        DueCall(1, bytes(20), "fill", (number.to_bytes(32), bytes(32)), urgent=True, news=2)
        for number in range(5_000)
    )
    schedule = CallSchedule(KINDS["fill"], 0, 1)
    schedule.update(waiting, 0)
    for call in waiting:
        schedule.simulated(call, "earlier", 70, succeeds=False, passes=True)
    schedule.update([*waiting, new], 600)
    assert {new, waiting[0]} <= set(schedule.to_simulate("head", 600))


@pytest.mark.parametrize(("age_s", "members"), [(10, 0), (30, 2), (72, 2), (80, 0)])
def test_two_members_simulate_the_fill_of_a_trigger_again_from_the_end_of_its_delay(age_s, members):
    call = DueCall(1, bytes(20), "fill", (bytes(32), bytes(32)), urgent=True, value_uusd=1)
    schedules = [CallSchedule(KINDS["fill"], member, 4, 30) for member in range(4)]
    for schedule in schedules:
        schedule.update([call], 0)
        schedule.simulated(call, "head", age_s - 2, succeeds=False, passes=True)
    assert sum(len(schedule.to_simulate("head", age_s)) for schedule in schedules) == members


@pytest.mark.parametrize("function", ["trigger", "fill"])
def test_small_calls_that_are_not_mined_leave_room_for_a_much_larger_one(function):
    kind = KINDS[function]
    schedule, values = CallSchedule(kind, 0, 1), [300] * kind.concurrent + [600, 415_000]
    *small, alike, large = calls = [
        DueCall(1, bytes(20), function, (at,), value_uusd=usd * 10**6)
        for at, usd in enumerate(values)
    ]
    schedule.update(calls, 0)
    for due, sent in ((small, small), ([alike, large], [large])):
        for call in due:
            schedule.simulated(call, 1, 0, succeeds=True, passes=True)
        assert schedule.start(0) == sent
