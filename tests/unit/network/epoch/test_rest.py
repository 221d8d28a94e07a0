from dataclasses import replace
from itertools import pairwise

import pytest

from keeper.chain.index.observation import ObservationBody, SeenBook, SeenHead, SeenOrder, SeenPrice
from keeper.network.epoch.rest import AWAKE_TICKS, Rest, rest_ticks
from p2p.consensus.effects import Timing
from p2p.types import Proposal
from tests.support.consensus.cluster import Cluster, Keeper

PERIOD = rest_ticks(1_000)
MARKET, ROOT = b"m" * 32, b"r" * 32


def body(tick, root=ROOT, **changes):
    """Each tick has another empty block, and other prices at the exchanges."""
    head = SeenHead(1, tick, tick.to_bytes(32), root, tick)
    seen = ObservationBody(tick, (head,), books=(SeenBook(MARKET, tick, tick + 1),))
    return replace(seen, **changes)


def play(rest, ticks, make=body, *, has_work=False):
    """Return the ticks in which the member observes, and those in which it calls."""
    observed, called = [], []
    for tick in ticks:
        step = rest.step(make(tick))
        called += [tick] * step.calls
        if step.observes:
            observed.append(tick)
            rest.on_final(tick, has_work=has_work)
    return observed, called


@pytest.fixture
def resting():
    rest = Rest(1_000)
    play(rest, range(1, 10 * PERIOD + 1))
    return rest


def test_a_resting_member_observes_once_in_a_period(resting):
    assert play(resting, range(71, 92)) == ([77, 84, 91], [])


@pytest.mark.parametrize(
    "change",
    [{"root": b"x" * 32}, {"prices": (SeenPrice(MARKET, 1, 1),)}, {"approvals": (b"a" * 32,)}],
)
def test_a_change_wakes_the_committee_at_once(resting, change):
    observed, called = play(resting, range(71, 84), lambda tick: body(tick, **change))
    assert (observed, called) == (list(range(71, 71 + AWAKE_TICKS + 1)), [71])


def test_a_due_order_and_unfinished_work_keep_it_awake_with_few_calls(resting):
    order = SeenOrder(1, b"a" * 32, 1, b"t" * 32, MARKET)
    observed, called = play(resting, range(71, 111), lambda tick: body(tick, orders=(order,)))
    assert (observed, len(called)) == (list(range(71, 111)), 10)
    assert play(resting, range(111, 151), has_work=True)[0] == list(range(111, 151))


def test_a_member_that_was_called_calls_nobody(resting):
    resting.on_call(71)
    assert play(resting, range(72, 84)) == (list(range(72, 78)), [])


def test_a_missing_view_ends_the_rest_without_a_call(resting):
    steps = [resting.step(body(tick)) for tick in range(71, 100)]
    assert all(step.observes for step in steps[79 - 71 :])
    assert not any(step.calls for step in steps)


@pytest.mark.parametrize(("tick_ms", "ticks"), [(500, 8), (1_000, 7), (3_000, 2), (10_000, 1)])
def test_a_rest_is_never_taken_for_a_stall(tick_ms, ticks):
    assert rest_ticks(tick_ms) == ticks


@pytest.mark.slow
@pytest.mark.parametrize("leaders_fail", [False, True])
def test_consensus_waits_through_a_rest_and_skips_a_mute_leader_once_awake(leaders_fail):
    awake = range(30, 60)

    class Resting(Keeper):
        def observe(self, tick):
            if tick % PERIOD == 0 or tick in awake:
                super().observe(tick)

        def send(self, to, message):
            is_mute = leaders_fail and self.index == 0 and isinstance(message, Proposal)
            if not is_mute:
                super().send(to, message)

    timing = Timing(genesis=0.0, bound_s=0.15, skip_s=3.5, heartbeat_s=1.5, rest_ticks=PERIOD)
    finals = Cluster(4, 1, timing=timing, keeper=Resting).run(90).keepers[1].finals
    ticks = [block.tick for block in finals.values()]
    expected = sorted({*range(PERIOD, 90, PERIOD), *awake})
    if leaders_fail:
        assert max(b - a for a, b in pairwise(ticks) if a in awake[:-3]) <= 2
        assert set(expected) - set(awake) <= set(ticks)
    else:
        assert (ticks, list(finals)) == (expected, list(range(1, len(expected) + 1)))
