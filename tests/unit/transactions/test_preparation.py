"""A failing preflight is not repeated as fast as its callers retry."""

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.transactions.preparation import Preparer
from tests.unit.transactions.pending_task import REQUEST


class Down:
    preflights = 0

    async def preflight(self, sender, transactions, views):
        self.preflights += 1
        raise RemoteFault("node", Reason.ENDPOINT_DOWN, "HTTP status 503")


async def test_a_minute_of_retries_makes_about_ten_preflights(autojump_clock):
    chain = Down()
    preparer = Preparer(chain, bytes(20))
    for _ in range(120):
        with pytest.raises(RemoteFault, match="503"):
            await preparer.prepare(REQUEST)
        await trio.sleep(0.5)
    assert 8 <= chain.preflights <= 11


async def test_15_seconds_of_failed_preflights_are_a_stall_while_the_call_is_requested(
    autojump_clock,
):
    preparer = Preparer(Down(), bytes(20))
    for second in range(20):
        if second < 15:
            assert not preparer.stall
        with pytest.raises(RemoteFault):
            await preparer.prepare(REQUEST)
        await trio.sleep(1)
    assert preparer.stall == "a transaction cannot be prepared: HTTP status 503"
    await trio.sleep(20)
    assert not preparer.stall
