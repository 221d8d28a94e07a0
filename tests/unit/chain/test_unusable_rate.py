"""A rate limit counts as unusable only while it leaves nothing for a history scan."""

import pytest
import trio

from keeper.chain.rate_limit import Priority, RateLimiter, priority
from keeper.web.pause import Pause


@pytest.mark.parametrize(("served", "is_slow"), [("LIQUIDATION", True), ("HISTORY", False)])
async def test_one_call_a_second_is_too_slow_unless_a_scan_gets_it(autojump_clock, served, is_slow):
    limiter = RateLimiter("node", Pause(object(), 60), lambda: False)
    for _ in range(15):
        with priority(Priority[served]):
            limiter.accepted(1)
        limiter.refused(1, None)
        await trio.sleep(1)
    assert limiter.is_unusably_slow == is_slow
    await trio.sleep(10)
    assert not limiter.is_unusably_slow
