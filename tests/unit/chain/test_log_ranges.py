"""Commands read logs from providers that limit the range of a query."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from keeper.chain.evm.client import EvmChain
from keeper.chain.log_ranges import read_logs
from keeper.chain.rpc import RpcError

REFUSAL = "eth_getLogs is limited to a 10 block range"


async def logs_from(call, first, last):
    endpoints = SimpleNamespace(first_answer=lambda action: action(SimpleNamespace(call=call)))
    return await read_logs(endpoints, {}, first, last, list)


def blocks_of(query):
    return range(int(query["fromBlock"], 16), int(query["toBlock"], 16) + 1)


@pytest.mark.parametrize(("limit", "most_calls"), [(5_000, 1), (200, 9), (10, 108), (1, 1_012)])
async def test_every_block_is_read_once(limit, most_calls):
    calls = []

    async def call(method, params):
        calls.append(blocks_of(params[0]))
        if len(calls[-1]) > limit:
            raise RpcError("node", -32602, REFUSAL)
        return list(calls[-1])

    assert await logs_from(call, 7, 1_006) == list(range(7, 1_007))
    assert len(calls) <= most_calls


async def test_the_range_grows_again_after_a_block_with_many_logs():
    widths = []

    async def call(method, params):
        blocks = blocks_of(params[0])
        if 0 in blocks and len(blocks) > 1:
            raise RpcError("node", -32005, "query returned more than 10000 results")
        widths.append(len(blocks))
        return []

    await logs_from(call, 0, 30)
    assert widths == [1, 2, 4, 8, 16]


@pytest.mark.parametrize("message", [REFUSAL, "internal error"])
async def test_an_endpoint_that_refuses_every_range_is_reported(message):
    async def call(method, params):
        raise RpcError("node", -32602, message)

    with pytest.raises(RpcError, match=message):
        await logs_from(call, 0, 99)


def test_a_span_that_shrank_in_an_outage_is_not_called_a_limit_of_the_provider():
    chain = Mock(blocks_per_log_query=1, endpoints=Mock(bottlenecks=lambda: ["a fails: timeout"]))
    assert EvmChain.bottleneck(chain).startswith("a fails: timeout; the keeper has reduced")
