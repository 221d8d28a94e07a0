"""A query of all logs waits for an outage, but not for an endpoint that never serves it."""

import pytest
import trio

from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault
from keeper.transactions.sessions.session import open_session
from keeper.venues.loans.search import logs_about
from tests.support.servers.scripted_node import ScriptedNode

UNKNOWN = RpcError("node", -1, "E4012")


async def search(*answers):
    async with open_session({1: [ScriptedNode("0x", *answers)]}) as session:
        await session.chain(1).endpoints.call("eth_call")
        return await logs_about(session, session.chain(1), bytes(32), bytes(20))


async def test_an_outage_is_waited_out(autojump_clock):
    assert await search(*[UNKNOWN] * 6, [], []) == ()


@pytest.mark.parametrize(
    "answers",
    [
        [UNKNOWN, [], UNKNOWN],
        [RpcError("node", -32701, "no")],
        [RpcError("node", -1, "the block range is too wide")],
    ],
)
async def test_an_endpoint_that_never_serves_all_blocks_causes_no_wait(autojump_clock, answers):
    with pytest.raises(RemoteFault):
        await search(*answers)
    assert trio.current_time() == 0
