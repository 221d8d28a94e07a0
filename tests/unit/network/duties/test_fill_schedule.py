"""A fill on a quiet feed does not wait for the next sampled head."""

import pytest

from keeper.network.duties.due_calls.call import KINDS, DueCall
from keeper.network.duties.due_calls.schedule import CallSchedule


@pytest.mark.parametrize(("age_s", "members"), [(20, 0), (40, 1), (52, 1), (60, 0)])
def test_one_member_simulates_a_fill_again_while_it_is_about_to_become_due(age_s, members):
    call = DueCall(1, bytes(20), "fill", (bytes(32), bytes(32)), first=2, urgent=True)
    schedules = [CallSchedule(KINDS["fill"], member, 4) for member in range(4)]
    for schedule in schedules:
        schedule.update([call], 0)
        schedule.simulated(call, "head", age_s - 2, succeeds=False, passes=True)
    assert sum(len(schedule.to_simulate("head", age_s)) for schedule in schedules) == members
