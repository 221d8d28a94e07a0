"""A follower polls when the next block is due, so few polls are wasted or late."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from keeper.chain.finality import DepthFinality, Tag
from keeper.chain.follower import ChainFollower
from keeper.chain.port import Advance, ChainEvent, Header, Level
from keeper.common.units import Timestamp
from tests.unit.chain.timed_blocks import BEFORE, CHAIN, Blocks


@pytest.mark.parametrize(("block_s", "most"), [(0.25, 0.5), (1.0, 1.1), (2.0, 1.3), (12.0, 1.5)])
async def test_polling_follows_the_block_interval(
    autojump_clock: trio.testing.MockClock, block_s: float, most: float
) -> None:
    blocks, late = Blocks(block_s), list[float]()
    learned = 0

    async def emit(event: ChainEvent) -> None:
        nonlocal learned
        if isinstance(event, Advance) and event.ref.number == BEFORE + 20:
            learned = blocks.looks
        if isinstance(event, Advance) and event.ref.number > BEFORE + 20:
            late.append(trio.current_time() - (event.ref.number - BEFORE) * block_s)

    with trio.move_on_after(120 * block_s):
        await ChainFollower(CHAIN, blocks, DepthFinality(2)).run(emit)
    assert len(late) >= 98
    assert (blocks.looks - learned) / 100 <= most
    assert max(late) <= max(0.5, block_s / 8) + 0.05


class HaltedChain(Blocks):
    """A chain that was halted for days before its newest blocks; finality takes two blocks."""

    def at(self, number: int) -> Header:
        header = super().at(number)
        return replace(header, timestamp=Timestamp(header.timestamp + 432_000 * (number > BEFORE)))

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        newest = await super().head(level)
        return self.at(newest.ref.number - 2) if level is Level.FINAL else newest


async def test_finality_resumes_soon_after_a_chain_halt(
    autojump_clock: trio.testing.MockClock,
) -> None:
    follower = ChainFollower(CHAIN, HaltedChain(1.0), Tag())

    async def emit(event: ChainEvent) -> None: ...

    with trio.move_on_after(60):
        await follower.run(emit)
    head, final = follower.tracker.head, follower.tracker.final
    assert head is not None
    assert final is not None
    assert head.ref.number - final.ref.number <= 4


class ResumingChain(Blocks):
    """A chain that makes no block for the first minute, and then one in every interval."""

    OUTAGE_S = 60

    def at(self, number: int) -> Header:
        header, pause_s = super().at(number), self.OUTAGE_S * (number > BEFORE)
        return replace(header, timestamp=Timestamp(header.timestamp + pause_s))

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        return self.at(BEFORE + int(max(0, trio.current_time() - self.OUTAGE_S) / self.block_s))


async def test_an_outage_at_the_start_is_not_taken_for_the_block_time(autojump_clock):
    chain = ResumingChain(2.0)
    follower = ChainFollower(CHAIN, chain, DepthFinality(2))

    async def emit(event: ChainEvent) -> None: ...

    with trio.move_on_after(chain.OUTAGE_S + 11):
        await follower.run(emit)
    assert follower.tracker.head == chain.at(BEFORE + 5)
    assert follower.block_s == pytest.approx(chain.block_s, abs=0.5)


class SlowFinality(Blocks):
    """A chain whose final block is 16 minutes old."""

    final_reads = 0

    def final_number(self) -> int:
        return BEFORE + int(trio.current_time() / self.block_s)

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        await trio.sleep(0.02)
        if level is Level.FINAL:
            self.final_reads += 1
            return self.at(self.final_number())
        return self.at(self.final_number() + int(960 / self.block_s))


async def following(chain: SlowFinality, nursery: trio.Nursery) -> ChainFollower:
    follower = ChainFollower(CHAIN, chain, Tag())
    follower.allow_sampling()
    nursery.start_soon(follower.run, AsyncMock())
    await trio.sleep(110)
    chain.final_reads = 0
    return follower


@pytest.mark.parametrize("block_s", [1, 2, 12])
async def test_a_required_final_block_is_read_at_once(autojump_clock, nursery, block_s):
    chain = SlowFinality(block_s)
    follower = await following(chain, nursery)
    follower.require_final(follower.tracker.final.ref.number)
    await trio.sleep(0.1)
    assert chain.final_reads == 0
    follower.require_final(chain.final_number())
    await trio.sleep(0.1)
    assert (follower.tracker.final.ref.number, chain.final_reads) == (chain.final_number(), 1)


async def test_a_required_block_is_read_again_while_the_endpoint_lags(autojump_clock, nursery):
    chain = SlowFinality(1)
    follower = await following(chain, nursery)
    required = chain.final_number() + 1
    follower.require_final(required)
    await trio.sleep(2)
    assert follower.tracker.final.ref.number == required


async def test_an_endpoint_that_always_lags_causes_few_more_reads(autojump_clock, nursery):
    chain = SlowFinality(2)
    follower = await following(chain, nursery)
    for _ in range(1_200):
        follower.require_final(chain.final_number() + 100)
        await trio.sleep(1)
    assert chain.final_reads <= 1_200 / 60 + 8


async def test_a_hurried_chain_is_sampled_every_two_seconds_for_a_while(autojump_clock, nursery):
    follower = await following(SlowFinality(1), nursery)

    async def heads_in(seconds):
        heads = set()
        for _ in range(seconds):
            await trio.sleep(1)
            heads.add(follower.tracker.head.ref.number)
        return len(heads)

    follower.hurry(trio.current_time() + 80)
    assert [await heads_in(80), await heads_in(80)] == pytest.approx([40, 10], abs=2)
