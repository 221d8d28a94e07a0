"""A command repeats one failed read, and does not wait long for a lasting fault."""

import pytest
import trio

from keeper.chain.rpc import HttpStatusError, RpcError
from keeper.common.errors import RemoteFault
from keeper.guard.retries import with_retrying_chains

SILENT = object()


class Node:
    """Gives some answers in turn, and then good ones."""

    name = "node"

    def __init__(self, *answers):
        self.answers, self.times = list(answers), []

    async def run(self):
        pass

    aclose = run

    async def batch(self, requests):
        self.times.append(trio.current_time())
        answer = self.answers.pop(0) if self.answers else "0x1"
        if answer is SILENT:
            await trio.sleep_forever()
        if isinstance(answer, HttpStatusError):
            raise answer
        return [answer]

    async def call(self, method, params):
        (answer,) = await self.batch([(method, params)])
        if isinstance(answer, RpcError):
            raise answer
        return answer

    async def serve(self, work):
        return await with_retrying_chains({1: [self]}, lambda chains: work(chains[1].endpoints))


@pytest.mark.parametrize(
    ("faults", "seconds"),
    [
        ([None], 1),
        ([[]], 1),
        ([SILENT], 11),
        ([RpcError("node", -1, "E4012")], 1),
        ([RpcError("node", 403, "forbidden")], 1),
        ([HttpStatusError("node", 503, retry_after_s=5)], 5),
        ([RpcError("node", -1, "header not found")] * 3, 7),
    ],
)
async def test_a_read_outlasts_a_passing_fault(autojump_clock, faults, seconds):
    node = Node(*faults)
    assert await node.serve(lambda rpc: rpc.call("eth_call")) == "0x1"
    assert node.times[-1] - node.times[0] == seconds
    assert await Node(*faults).serve(lambda rpc: rpc.batch([("eth_call", ())])) == ["0x1"]


@pytest.mark.parametrize(
    ("method", "fault"),
    [
        ("eth_call", RpcError("node", 3, "execution reverted")),
        ("eth_call", HttpStatusError("node", 503, retry_after_s=60)),
        ("eth_getLogs", RpcError("node", -1, "block range is too wide")),
        ("eth_sendRawTransaction", HttpStatusError("node", 503)),
    ],
)
async def test_a_final_refusal_and_a_broadcast_are_not_repeated(method, fault):
    with pytest.raises(RemoteFault):
        await Node(fault).serve(lambda rpc: rpc.call(method))


async def test_a_lasting_fault_costs_one_repeat(autojump_clock):
    async def look_up(rpc):
        return [await rpc.call("eth_getTransactionByHash") for _ in range(5)]

    node = Node(None, None, None, None, {}, None, {})
    assert await node.serve(look_up) == [None, None, None, {}, {}]


async def test_a_log_query_over_all_blocks_is_repeated_only_if_time_is_left(autojump_clock):
    def logs_from(block):
        return lambda rpc: rpc.call("eth_getLogs", [{"fromBlock": block}])

    with pytest.raises(RemoteFault), trio.fail_after(40):
        await Node(SILENT, []).serve(logs_from("0x0"))
    with trio.fail_after(60):
        assert await Node(SILENT, []).serve(logs_from("0x0")) == []
    assert await Node(SILENT, []).serve(logs_from("0x9")) == []
    assert await Node(HttpStatusError("node", 503), []).serve(logs_from("0x0")) == []
