"""Read all keepers' bonds from the hub, for commands that have no chain index."""

from collections.abc import Mapping

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call
from keeper.chain.reads import head_since
from keeper.common.units import BlockNumber
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.bonds import PEER_TOPIC, BondStatus
from keeper.settings.network import NetworkSpec

Bonds = Mapping[bytes, tuple[int, bytes]]
"""Operator address → (bond in wei, peer id)."""


async def posted_bonds(client: EvmChain, spec: NetworkSpec) -> Bonds:
    """Return the keepers whose bond is neither unbonding nor tombstoned at the hub's head."""
    hub = spec.chain(spec.hub)
    contract, head = hub.contract("Bonds") or b"", (await client.head()).ref
    logs = await client.history([contract], BlockNumber(hub.start_block), head, [PEER_TOPIC])
    # Every keeper registers a peer id, which emits this event. A stake is (amount, …, status).
    keepers = sorted({log.topics[1][12:] for log in logs})
    queries = [(name, keeper) for keeper in keepers for name in ("stake", "peer")]
    calls = [Call(contract, encode_call("Bonds", name, keeper)) for name, keeper in queries]
    newest = await head_since(client, head.number)  # a long search outlasts the state of `head`
    answers = zip(queries, await client.calls(calls, newest.ref), strict=True)
    results = {
        query: decode_result("Bonds", query[0], answer.output)[0] for query, answer in answers
    }
    return {
        keeper: (results["stake", keeper][0], results["peer", keeper])
        for keeper in keepers
        if BondStatus(results["stake", keeper][-1]).can_compete
    }
