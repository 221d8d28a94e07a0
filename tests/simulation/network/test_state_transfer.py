"""A keeper fetches a state of any size within its peers' limits, and then keeps up by deriving."""

import gc
import weakref
from collections.abc import Callable
from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.network.epoch.state_transfer import PART_BYTES
from keeper.snapshot.application import DerivationResult
from keeper.snapshot.archive import STATE_VIEWS
from keeper.snapshot.state import SnapshotState
from p2p.port import StreamProtocol
from tests.support.models.large_states import (
    StateKeeper,
    after_deposit,
    final_block,
    large_state,
    name,
    networks,
    snapshot_of,
)


def state_of_parts(parts: float) -> SnapshotState:
    return replace(large_state(10), rules={"large": bytes(int(parts * PART_BYTES))})


@pytest.mark.parametrize("accounts", [10, 8_000])
async def test_a_wrong_state_and_that_of_a_competing_block_are_not_taken(
    autojump_clock, accounts: int
) -> None:
    expected = snapshot_of(1, large_state(accounts))
    wrong = snapshot_of(1, after_deposit(expected.state, 1))
    async with networks(3) as (first, second, third):
        byzantine, giver = StateKeeper(first), StateKeeper(second)
        byzantine.finalize(wrong)
        giver.application.add_state(bytes(32), wrong)  # from a leader that equivocated
        giver.application.add_state(name("block", 1), expected)
        taker = StateKeeper(third, [first.me, second.me])
        taker.state.on_finalized(final_block(expected))
        with trio.fail_after(10):
            await taker.reach(1)
    assert taker.archive.newest_state() == (1, expected.state)


async def test_a_follower_fetches_many_parts_without_exceeding_its_rate(autojump_clock) -> None:
    expected = snapshot_of(1, state_of_parts(20.5))
    async with networks(1, followers=1) as (member, follower):
        StateKeeper(member).finalize(expected)
        taker = StateKeeper(follower, [member.me])
        taker.state.on_finalized(final_block(expected))
        with trio.fail_after(10):
            await taker.reach(1)
        assert [row.drops for row in member.peers() if row.peer == follower.me] == [()]
    assert taker.finals[0].state == expected.state


async def test_a_slow_link_gets_a_state_while_the_committee_moves_far_on(autojump_clock) -> None:
    expected, small = snapshot_of(1, state_of_parts(7.5)), large_state(10)
    async with networks(2) as (first, second):
        giver, taker = StateKeeper(first), StateKeeper(second, [first.me])
        giver.finalize(expected)
        taker.state.on_finalized(final_block(expected))
        request = second.request

        async def slowly(peer: bytes, protocol: StreamProtocol, frame: bytes) -> bytes:
            answer = await request(peer, protocol, frame)
            await trio.sleep(1.8)
            for _ in range(STATE_VIEWS // 4):
                giver.finalize(later := snapshot_of(giver.state.view + 1, small))
                taker.state.on_finalized(final_block(later))
            return answer

        second.request = slowly
        with trio.fail_after(20):
            await taker.reach(1)
    assert taker.finals[0].state == expected.state


@pytest.mark.parametrize("parts", [0.5, 2.5])
async def test_the_protocols_keep_their_frames(autojump_clock, parts: float) -> None:
    expected = snapshot_of(1, state_of_parts(parts))
    raw, digest = expected.state.encode(), name("block", 1)
    asked = {digest + at.to_bytes(4, "big"): raw[at << 20 : (at + 1) << 20] for at in range(4)}
    async with networks(2) as (old, new):
        old.serve(StreamProtocol.STATE, lambda _, frame: {(1).to_bytes(8, "big"): raw}[frame])
        old.serve(StreamProtocol.STATE_PARTS, lambda _, frame: asked[frame])
        keeper = StateKeeper(new, [old.me])
        keeper.state.on_finalized(final_block(expected))
        with trio.fail_after(10):
            await keeper.reach(1)
        for frame, part in asked.items():
            assert await old.request(new.me, StreamProtocol.STATE_PARTS, frame) == part
        assert await old.request(new.me, StreamProtocol.STATE, b"\xff" * 8) == b""
        try:
            whole = await old.request(new.me, StreamProtocol.STATE, (1).to_bytes(8, "big"))
        except RemoteFault as fault:
            whole = fault.reason
    assert whole == (raw if parts < 1 else Reason.REFUSED)


async def test_repeated_restores_are_logged_once_a_minute(autojump_clock) -> None:
    async with networks(2) as (first, second):
        giver, taker = StateKeeper(first), StateKeeper(second, [first.me])
        with capture_logs() as logs, trio.move_on_after(100):
            while True:
                giver.finalize(snapshot := snapshot_of(giver.state.view + 1, large_state(10)))
                taker.state.on_finalized(final_block(snapshot))
                await taker.reach(giver.state.view)
    first_line, second_line = [row["times"] for row in logs if row["event"] == "state_restored"]
    assert (first_line, second_line > 20) == (1, True)


async def test_earlier_snapshots_leave_the_memory_and_are_served_from_disk(autojump_clock) -> None:
    class Rules(dict):
        """A mapping to which a weak reference is possible."""

    async with networks(2) as (first, second):
        giver, references = StateKeeper(first), []
        for view in range(1, 21):
            rules = Rules(view=bytes([view]))
            references.append(weakref.ref(rules))
            giver.finalize(snapshot_of(view, replace(large_state(10), rules=rules)))
            giver.finals.clear()
        gc.collect()
        assert [reference() for reference in references[:15]] == [None] * 15
        expected = snapshot_of(2, replace(large_state(10), rules={"view": b"\2"}))
        taker = StateKeeper(second, [first.me])
        taker.state.on_finalized(final_block(expected))
        with trio.fail_after(10):
            await taker.reach(2)


class BusyWorker:
    """A worker whose derivation never ends."""

    is_busy = True

    def submit(self, key: bytes, work: Callable[[], DerivationResult]) -> None:
        return None


@pytest.mark.parametrize(("behind", "fetches"), [(20, False), (130, True)])
async def test_a_keeper_that_is_deriving_fetches_only_when_far_behind(
    autojump_clock, behind: int, fetches: bool
) -> None:
    async with networks(2) as (first, second):
        giver, taker = StateKeeper(first), StateKeeper(second, [first.me], worker=BusyWorker())
        for view in range(1, behind + 1):
            giver.finalize(snapshot := snapshot_of(view, large_state(10)))
            taker.state.on_finalized(final_block(snapshot))
        with trio.move_on_after(30):
            await taker.reach(behind)
    assert taker.state.view == (behind if fetches else 0)
