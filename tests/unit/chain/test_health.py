"""A chain's stall error shows the present duration, and ends when the endpoints answer again."""

import re

import trio

from keeper.chain.finality import DepthFinality
from keeper.chain.follower import ChainFollower
from keeper.chain.health import ChainHealth
from keeper.chain.port import Level
from keeper.chain.rpc import endpoint_down
from tests.support.blocks import in_background
from tests.unit.chain.timed_blocks import CHAIN, Blocks


class SlowChain(Blocks):
    """Has a block every 1,000 s, and an endpoint that can be switched off."""

    def __init__(self):
        super().__init__(1_000.0)
        self.id, self.is_down = CHAIN, False

    async def head(self, level=Level.UNSAFE):
        if self.is_down:
            raise endpoint_down("daemon", "HTTP status 503")
        return await super().head(level)

    async def run(self, emit):
        await ChainFollower(CHAIN, self, DepthFinality(6), poll_s=5, stall_s=2_000).run(emit)


async def test_an_outage_is_timed_and_ends_before_the_next_block(autojump_clock):
    chain = SlowChain()
    health = ChainHealth(chain, lambda event: None)
    async with in_background(health.run):
        await trio.sleep(1)
        chain.is_down = True
        for now in (30, 150):
            await trio.sleep_until(now)
            seconds = re.fullmatch(r"no new block for (\d+) s: .*503", health.stall_error)[1]
            assert now - 2 <= int(seconds) <= now
        chain.is_down = False
        await trio.sleep(10)
        assert health.stall_error == ""


async def test_six_slow_blocks_are_no_finality_error(autojump_clock):
    health = ChainHealth(SlowChain(), lambda event: None)
    async with in_background(health.run):
        for now in range(500, 4_000, 100):
            await trio.sleep_until(now)
            assert health.finality_error == ""
