"""`keeper doctor` waits out and reports an outage, and does not wait for an unfit endpoint."""

import pytest
import trio

from keeper.chain.rpc import HttpStatusError, RpcError
from keeper.common.errors import RemoteFault
from keeper.node.doctor.finding import Grade
from keeper.node.doctor.outages import CheckedEndpoint
from keeper.transactions.sessions.session import Session
from tests.support.servers.scripted_node import ScriptedNode

DOWN, UNKNOWN = HttpStatusError("node", 503), RpcError("node", -1, "E4012")
HEAD, READ = ("eth_getBlockByNumber", ("latest", False)), ("eth_call", ({}, "latest"))


@pytest.mark.parametrize("fault", [DOWN, UNKNOWN, None])
@pytest.mark.parametrize("times", [1, 4])
async def test_an_outage_that_was_waited_out_is_a_warning(autojump_clock, nursery, fault, times):
    lines = []
    endpoint = CheckedEndpoint(
        Session(nursery, {1: [ScriptedNode({}, *[fault] * times)]}, lines.append), 1
    )
    await endpoint.call(*HEAD)
    assert await endpoint.call(*READ) == "0x1"
    (finding,) = endpoint.findings()
    assert finding.check == "chain_1_outage"
    assert finding.grade == Grade.WARNING
    assert len(lines) == times - 1


@pytest.mark.parametrize(
    ("first", "second", "fault", "waited_s"),
    [
        (("eth_chainId", ()), HEAD, DOWN, 1),
        (HEAD, ("eth_getLogs", ({},)), UNKNOWN, 0),
        (HEAD, ("eth_getProof", ()), UNKNOWN, 0),
        (HEAD, READ, RpcError("node", -32601, "no such method"), 0),
        (HEAD, READ, RpcError("node", 3, "execution reverted"), 0),
        (HEAD, READ, DOWN, 63),
    ],
)
async def test_a_lasting_fault_fails_its_check(
    autojump_clock, nursery, first, second, fault, waited_s
):
    node = ScriptedNode(fault if second is HEAD else {}, *[fault] * 20)
    endpoint = CheckedEndpoint(Session(nursery, {1: [node]}, print), 1)
    await endpoint.call(*first)
    for _ in range(2):
        with pytest.raises(RemoteFault):
            await endpoint.call(*second)
    assert (trio.current_time(), endpoint.findings()) == (waited_s, [])
