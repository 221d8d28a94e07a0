"""`keeper doctor` waits out and reports an outage, and does not wait for an unfit endpoint."""

import pytest
import trio

from keeper.chain.rpc import HttpStatusError, RpcError
from keeper.common.errors import RemoteFault
from keeper.node.doctor.finding import Grade
from keeper.node.doctor.outages import CheckedEndpoint
from tests.unit.guard.test_retries import Node

DOWN, UNKNOWN = HttpStatusError("node", 503), RpcError("node", -1, "E4012")
HEAD, READ = ("eth_getBlockByNumber", ("latest", False)), ("eth_call", ({}, "latest"))


@pytest.mark.parametrize("fault", [DOWN, UNKNOWN, None])
@pytest.mark.parametrize("times", [1, 4])
async def test_an_outage_that_was_waited_out_is_a_warning(autojump_clock, fault, times):
    lines = []
    endpoint = CheckedEndpoint(Node({}, *[fault] * times), lines.append)
    await endpoint.call(*HEAD)
    assert await endpoint.call(*READ) == "0x1"
    (finding,) = endpoint.findings(1)
    assert (finding.check, finding.grade, len(lines)) == ("chain_1_outage", Grade.WARNING, times)


@pytest.mark.parametrize(
    ("first", "second", "fault", "waited_s"),
    [
        (("eth_chainId", ()), HEAD, DOWN, 0),
        (HEAD, ("eth_getLogs", ({},)), UNKNOWN, 0),
        (HEAD, ("eth_getProof", ()), DOWN, 0),
        (HEAD, READ, RpcError("node", -32601, "no such method"), 0),
        (HEAD, READ, RpcError("node", 3, "execution reverted"), 0),
        (HEAD, READ, DOWN, 62),
    ],
)
async def test_a_lasting_fault_fails_its_check(autojump_clock, first, second, fault, waited_s):
    endpoint = CheckedEndpoint(Node("0x1" if second is HEAD else {}, *[fault] * 20), lambda _: None)
    await endpoint.call(*first)
    for _ in range(2):
        with pytest.raises(RemoteFault):
            await endpoint.call(*second)
    assert (trio.current_time(), endpoint.findings(1)) == (waited_s, [])
