"""The errors that a geth with default settings returns, in its own words."""

import json
from contextlib import aclosing, contextmanager

import pytest

from keeper.chain.batching import AdaptiveBatcher
from keeper.chain.evm.client import EvmChain
from keeper.chain.http import HttpRpc
from keeper.chain.port import IncompleteReceipts
from keeper.chain.provider_limits import EndpointRefusal, refusal_of
from keeper.chain.rpc import RpcError
from keeper.chain.simulated import PRUNED_STATE
from keeper.common.errors import RemoteFault
from keeper.node.doctor.endpoints import check_transaction_index
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler
from tests.support.servers.scripted_node import ScriptedNode

INDEXING = RpcError("node", -32000, "transaction indexing is in progress")


@contextmanager
def serving(status, reply):
    class Handler(QuietHandler):
        def do_POST(self):
            request = json.loads(self.read_body())
            self.reply(status, reply(request).encode())

    with LoopbackServer(Handler) as server:
        yield HttpRpc(server.origin)


async def test_a_refused_host_name_names_the_option():
    with serving(403, lambda _: "invalid host specified\n") as rpc:
        async with aclosing(rpc):
            with pytest.raises(RemoteFault, match=r"invalid host specified.*--http\.vhosts"):
                await rpc.call("eth_chainId")


async def test_a_batch_shrinks_after_a_list_of_one_error():
    def reply(batch):
        if len(batch) > 4:
            return '[{"id": 0, "error": {"code": -32600, "message": "batch too large"}}]'
        return json.dumps([{"id": call["id"], "result": call["params"][0]} for call in batch])

    with serving(200, reply) as rpc:
        async with aclosing(AdaptiveBatcher(rpc)) as batcher:
            assert await batcher.batch([("eth_echo", [at]) for at in range(9)]) == list(range(9))


@pytest.mark.parametrize("text", [PRUNED_STATE, f"state 0x{'ab' * 32} is not available"])
def test_pruned_state_is_recognised(text):
    assert refusal_of(-32000, text) is EndpointRefusal.PRUNED


async def test_an_indexing_node_is_no_vote_that_a_transaction_is_unmined():
    def chain(*answers):
        return EvmChain(1, [ScriptedNode(*[answer] * 9) for answer in answers])

    assert await chain(INDEXING, None, None).receipt(bytes(32)) is None
    for answers in ([INDEXING], [INDEXING, None]):
        with pytest.raises(IncompleteReceipts, match="indexing is in progress") as raised:
            await chain(*answers).receipt(bytes(32))
        assert raised.value.receipts == (None,)


async def test_the_doctor_reports_an_indexing_node():
    node = ScriptedNode(INDEXING, None)
    arguments = 1, "http://127.0.0.1:1", lambda _, *request: node.call(*request)
    (finding,) = await check_transaction_index(*arguments)
    assert "indexing is in progress" in str(finding)
    assert await check_transaction_index(*arguments) == []
