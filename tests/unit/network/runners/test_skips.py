"""A policy that keeps skipping is overdue work, unless it rightly has nothing to do."""

import inspect

import pytest
import trio

from keeper.common.failed_attempts import REPEAT_S
from keeper.network.runners.skips import DECLINED_S, HINDERED_S, MAX_CAUSES, PAUSE_S, RepeatedSkips
from policies import deleverage, filling, liquidation
from policies.api import Act, Skip, Wide
from policies.lib import bids, offers, skip_causes, view_index

CHAIN = 7
NO_BOND = "needs a bond lock of 5000000 µUSD, 7 is free"
TOO_LOW = "profit 900 µUSD (bonus 1, gas 2, slash 3) is too low for 0 and minimum profit 5"


def overdue(skips):
    return [work.cause for work in skips.pending() if work.expected_s == 0]


async def skip(skips, why, times, every_s, *, same_task=False):
    for number in range(times):
        task = b"task" if same_task else b"%d" % number
        await trio.sleep(every_s)
        skips.record([Skip(task, why)], {task: CHAIN})


async def test_one_task_that_stays_hindered_is_overdue_until_it_is_gone(autojump_clock):
    skips = RepeatedSkips("bid")
    await skip(skips, NO_BOND, 10, HINDERED_S / 10, same_task=True)
    assert not overdue(skips)
    await skip(skips, NO_BOND, 1, HINDERED_S / 10, same_task=True)
    assert overdue(skips) == [f"{NO_BOND}; add to the bond"]
    await trio.sleep(PAUSE_S)
    assert not list(skips.pending())


@pytest.mark.parametrize("acts", [False, True])
async def test_brief_tasks_are_overdue_from_the_third_until_the_policy_acts(autojump_clock, acts):
    skips = RepeatedSkips("bid")
    await skip(skips, NO_BOND, 2, HINDERED_S)
    assert not overdue(skips)
    await skip(skips, NO_BOND, 3, HINDERED_S)
    await trio.sleep(2 * PAUSE_S)
    assert overdue(skips)
    if acts:
        skips.record([Act(b"next", 0, Wide(1), 0, "")], {b"next": CHAIN})
    else:
        await trio.sleep(REPEAT_S)
    assert not overdue(skips)


@pytest.mark.parametrize(("why", "ending"), [(TOO_LOW, "see min_profit"), ("I wait", "I wait")])
async def test_a_policy_that_declines_everything_for_an_hour_is_overdue(
    autojump_clock, why, ending
):
    skips = RepeatedSkips("bid")
    await skip(skips, why, 12, DECLINED_S / 12)
    assert not overdue(skips)
    await skip(skips, why, 1, DECLINED_S / 12)
    (cause,) = overdue(skips)
    assert cause.endswith(ending)


@pytest.mark.parametrize(
    "why", ["the account is healthy", "it would lose 5 µUSD", TOO_LOW.replace("900", "-900")]
)
async def test_needless_or_losing_work_is_never_pending(autojump_clock, why):
    skips = RepeatedSkips("bid")
    await skip(skips, why, 200, 50)
    assert not list(skips.pending())


async def test_other_tasks_are_ignored_and_the_causes_are_bounded(autojump_clock):
    skips = RepeatedSkips("bid")
    skips.record([Skip(b"near", NO_BOND)], {})
    assert not list(skips.pending())
    skips.record([Skip(b"task", f"{'x' * size} {NO_BOND}") for size in range(99)], {b"task": CHAIN})
    assert len(list(skips.pending())) == MAX_CAUSES


def test_the_built_in_policies_still_use_every_known_phrase():
    modules = deleverage, filling, liquidation, bids, offers, view_index
    source = "".join(map(inspect.getsource, modules))
    phrases = {*skip_causes.NOTHING_TO_DO, *skip_causes.SETTINGS} - {"the policy is paused"}
    assert [phrase for phrase in phrases if phrase.rstrip("-") not in source] == []
