"""ERC-7683 orders that a user opens at the `Intents` contract of one chain, for another chain."""

from typing import Any

from eth_abi.abi import encode

from keeper.common.hashing import type_hash
from tests.support.contracts import ContractEnv

ORDER = (
    "Order(address inputToken,uint256 inputAmount,bytes32 outputToken,uint256 outputAmount,"
    "bytes32 recipient,bytes32 vault,uint64 destinationChain,bytes32 destinationSettler)"
)
ESCAPE = 7 * 86_400
Chains = tuple[ContractEnv, ContractEnv]


def word(raw: bytes) -> bytes:
    return raw.rjust(32, b"\0")


def order(chains: Chains, **changes: Any) -> tuple[int, bytes, bytes]:
    """Return an OnchainCrossChainOrder: 100 here for 90 to the recipient there."""
    origin, destination = chains
    fields = {
        "inputToken": origin.at["DevToken"],
        "inputAmount": 100,
        "outputToken": word(destination.at["DevToken"]),
        "outputAmount": 90,
        "recipient": word(destination.actor("recipient")),
        "vault": bytes(32),
        "destinationChain": destination.chain,
        "destinationSettler": word(destination.at["Intents"]),
        **changes,
    }
    inner = ORDER.partition("(")[2].rstrip(")")
    types = [field.split(" ")[0] for field in inner.split(",")]
    return (origin.now + 60, type_hash(ORDER), encode(types, list(fields.values())))


def open_order(chains: Chains, **changes: Any) -> tuple[bytes, bytes]:
    """Open an order; return (order id, origin data)."""
    origin = chains[0]
    receipt = origin.call("Intents", "open", order(chains, **changes), sender="user")
    (event,) = origin.events(receipt, "Intents", "Open")
    resolved = event["resolvedOrder"]
    assert resolved[4] == event["orderId"]
    return event["orderId"], resolved[7][0][2]
