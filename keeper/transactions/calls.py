"""The calls that a command or a devnet sends, and what they return once they are mined."""

from dataclasses import dataclass

from keeper.chain.evm import rlp
from keeper.common.hashing import keccak


@dataclass(frozen=True, slots=True)
class MinedCall:
    """One mined transaction: its hash, its result, and the contract that it created, if any."""

    transaction: str
    succeeded: bool
    gas_used: int
    block: int
    contract: bytes | None


@dataclass(frozen=True, slots=True)
class BatchCall:
    """One transaction to send.

    Args:
        to: the recipient; None creates a contract.
        data: call data or creation code.
        value: native token sent along.
        gas: a fixed gas limit on a devnet, or 0 to estimate it. A command always estimates.
        min_gas: the minimum gas limit, for a call whose gas other transactions can increase.
    """

    to: bytes | None
    data: bytes = b""
    value: int = 0
    gas: int = 0
    min_gas: int = 0


def contract_address(deployer: bytes, nonce: int) -> bytes:
    """Return the address of the contract that a deployer's transaction `nonce` creates."""
    return keccak(rlp.encode([deployer, rlp.integer(nonce)]))[12:]
