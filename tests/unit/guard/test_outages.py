"""A command waits out an outage with few requests, and does not wait for a wrong endpoint."""

from contextlib import suppress

import pytest
import trio

from keeper.chain.rpc import HttpStatusError, RpcError, endpoint_down
from keeper.common.errors import RemoteFault
from keeper.guard.outages import Outages, outlasting
from keeper.guard.retries import retrying_api, with_retrying_chains
from tests.unit.guard.test_retries import SILENT, Node

DOWN, UNKNOWN = HttpStatusError("node", 503), RpcError("node", -1, "E4012")


async def run(node, step, runs=1):
    """Run a step whose empty result is a gap, and return the last result and the printed lines."""
    lines, result = [], None
    outages = Outages(lines.append)

    async def work(chains):
        return await outlasting(lambda: step(chains[1].endpoints), lambda result: not result)

    for _ in range(runs):
        with suppress(RemoteFault):
            result = await with_retrying_chains({1: [node]}, work, outages)
    return result, lines


async def read_twice(rpc):
    await rpc.call("eth_getCode")
    return await rpc.call("eth_call")


@pytest.mark.parametrize("fault", [DOWN, UNKNOWN, SILENT, None, RpcError("node", 403, "forbidden")])
async def test_only_the_failed_request_is_repeated_during_an_outage(autojump_clock, fault):
    node = Node("0x", *[fault] * 5)
    result, lines = await run(node, read_twice)
    assert (result, len(node.times)) == ("0x1", 9)
    assert trio.current_time() > 60
    assert lines[0].startswith("warning: Ethereum fails: ")
    assert lines[0].endswith("; trying again in 2 s")


async def test_a_command_waits_in_vain_only_once(autojump_clock):
    result, lines = await run(Node("0x", *[DOWN] * 20), read_twice, runs=3)
    assert (result, len(lines)) == (None, 4)


@pytest.mark.parametrize(
    "answers",
    [
        [RpcError("node", 401, "wrong API key")] * 2,
        ["0x", RpcError("node", 3, "execution reverted")],
        ["0x", HttpStatusError("node", 503, retry_after_s=600)],
    ],
)
async def test_a_wrong_endpoint_and_a_final_refusal_cause_no_wait(autojump_clock, answers):
    assert await run(Node(*answers), read_twice) == (None, [])


@pytest.mark.parametrize(("fault", "waits"), [(DOWN, 4), (endpoint_down("api", "unknown host"), 0)])
async def test_a_service_without_a_connection_causes_no_wait(autojump_clock, fault, waits):
    async def fail():
        raise fault

    async def step(rpc):
        await rpc.call("eth_call")
        await retrying_api("the API", fail)

    assert len((await run(Node(), step))[1]) == waits


async def test_a_query_over_all_blocks_causes_a_wait_only_if_one_block_fails_too(autojump_clock):
    async def search(rpc):
        await rpc.call("eth_call")
        return await rpc.call("eth_getLogs", [{"fromBlock": "0x0"}])

    assert await run(Node("0x", UNKNOWN, UNKNOWN, []), search) == (None, [])
    assert (await run(Node("0x", *[UNKNOWN] * 3, [], "0x", ["log"]), search))[0] == ["log"]
