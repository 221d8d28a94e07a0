"""A jump of the system clock does not stop a member."""

import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from keeper.network.epoch.member_clock import MemberClock
from keeper.network.epoch.observer import ChainObserver

START, JUMP_S = 1_800_000_000, 8 * 3_600


@pytest.fixture
def system(monkeypatch, autojump_clock):
    state = SimpleNamespace(error_s=0)
    monkeypatch.setattr(time, "time", lambda: START + autojump_clock.current_time() + state.error_s)
    return state


@pytest.mark.parametrize("jump_s", [JUMP_S, -JUMP_S])
async def test_a_jump_that_no_chain_confirms_is_ignored(autojump_clock, system, jump_s):
    clock = MemberClock(lambda: START)
    assert clock() == START
    system.error_s = jump_s
    await trio.sleep(60)
    assert clock() == START + 60
    system.error_s = 2
    assert clock() == START + 62


@pytest.mark.parametrize("jump_s", [JUMP_S, -JUMP_S])
async def test_a_jump_is_followed_once_a_block_confirms_it(autojump_clock, system, jump_s):
    newest = [START]
    clock = MemberClock(lambda: newest[0])
    assert clock() == START
    system.error_s = jump_s
    assert clock() == START
    newest[0] += jump_s - 12
    assert clock() == START + jump_s


async def test_a_clock_that_is_ahead_at_the_start_is_followed_only_once_corrected(
    autojump_clock, system
):
    system.error_s = JUMP_S
    clock = MemberClock(lambda: START - 3)
    assert clock() == START - 3
    await trio.sleep(600)
    assert clock() == START + 597
    system.error_s = 0
    assert clock() == START + 600


async def test_after_a_downtime_the_clock_is_followed_from_the_first_new_block(
    autojump_clock, system
):
    newest = [START - JUMP_S]
    clock = MemberClock(lambda: newest[0])
    assert clock() == START - JUMP_S
    newest[0] = START - 12
    assert clock() == START


def observer_of(network, ticks, monkeypatch):
    monkeypatch.setattr("keeper.network.epoch.observer.sign_observation", lambda *given: given[2])
    observer = ChainObserver(network, Mock(), Mock(), {}, time.time)
    observer.emit = ticks.append
    return observer


async def test_observations_continue_after_the_clock_is_set_back(
    autojump_clock, system, monkeypatch
):
    network, ticks = (
        SimpleNamespace(genesis_time_ms=1000 * (START - 2 * JUMP_S), tick_ms=500, all_feeds=tuple),
        [],
    )
    observer = observer_of(network, ticks, monkeypatch)
    with trio.move_on_after(10.1):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(observer.run)
            await trio.sleep(5.1)
            system.error_s = -JUMP_S
    assert len(ticks) == 20


async def test_observations_begin_when_a_clock_before_the_genesis_is_corrected(
    autojump_clock, system, monkeypatch
):
    network, ticks = (
        SimpleNamespace(genesis_time_ms=1000 * START, tick_ms=1_000, all_feeds=tuple),
        [],
    )
    observer, system.error_s = observer_of(network, ticks, monkeypatch), -JUMP_S
    with trio.move_on_after(8.1):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(observer.run)
            await trio.sleep(4.5)
            system.error_s = 0
    assert ticks == [6, 7, 8]
