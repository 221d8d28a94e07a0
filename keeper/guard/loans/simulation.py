"""Simulate the transactions of one guard action in order, without sending them."""

from collections.abc import Sequence

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Call, Chain, Simulation
from keeper.chain.sequence import in_sequence
from keeper.venues.reverts import explain_rescue_revert

NO_OVERRIDES = "the endpoint does not support state overrides"


async def simulate_in_order(chain: Chain, sender: bytes, calls: Sequence[BridgeCall]) -> Simulation:
    """Return the calls' gas at the latest block, or the reason why one of them would fail.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    steps = [Call(call.to, call.data, value=call.value) for call in calls]
    result = await chain.simulate(in_sequence(sender, steps))
    if not result.ok:
        reason = explain_rescue_revert(result.cause) or "a transaction reverted"
        return Simulation(False, result.output, reason=reason)
    # `in_sequence` injects a program that returns 1, so no output means that it was not injected.
    return result if any(result.output) else Simulation(False, b"", reason=NO_OVERRIDES)
