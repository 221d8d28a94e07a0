"""A revert without data is simulated again, without the rest of the preflight."""

import pytest

from keeper.chain.port import Call
from keeper.chain.rpc import RpcError
from tests.unit.chain.evm.fee_market import GWEI, Market
from tests.unit.chain.scripted_endpoint import OURS


@pytest.mark.parametrize(("reverts", "ok"), [(1, True), (3, True), (9, False)])
async def test_only_the_simulation_is_repeated(autojump_clock, reverts, ok):
    market = Market(GWEI)
    node, left = market.node, [reverts]
    node.answers |= {"eth_call": "0x", "eth_estimateGas": "0x5208"}
    batch = node.batch

    async def reverting(requests):
        answers = await batch(requests)
        if requests[-1][0] == "eth_estimateGas" and left[0]:
            left[0] -= 1
            answers[-2:] = [RpcError("a", 3, "execution reverted")] * 2
        return answers

    node.batch = reverting
    state = await market.chain.preflight(OURS, [Call(OURS, b"", OURS)], ())
    assert [simulation.ok for simulation in state.simulations] == [ok]
    assert market.chain.endpoints.health[0].rpc.calls["eth_feeHistory"] == 1
