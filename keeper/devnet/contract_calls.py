"""Build deployments and calls of the project's contracts with web3, and read their views.

`BatchSender` estimates, signs and sends the results. web3 is imported on first use.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

from eth_utils.address import is_hex_address, to_checksum_address

from keeper.chain.endpoints import Endpoints
from keeper.chain.rpc import Rpc
from keeper.contracts import artifact
from keeper.transactions.batch_sender import BatchCall

if TYPE_CHECKING:
    from web3.contract import Contract


def checksummed(value: Any) -> Any:
    """Return call arguments whose lower-case addresses have the checksum that web3 requires."""
    if isinstance(value, list | tuple):
        return [checksummed(item) for item in value]
    is_address = isinstance(value, str) and value.startswith("0x") and is_hex_address(value)
    return to_checksum_address(value) if is_address else value


def entries(abi: Sequence[Mapping[str, Any]], name: str) -> list[Mapping[str, Any]]:
    """Return an ABI with one function or the "constructor", because a whole ABI is slow to load."""
    return [entry for entry in abi if entry.get("name", entry["type"]) == name]


@cache
def _contract(name: str, function: str) -> "type[Contract]":
    from web3 import Web3
    from web3.providers import BaseProvider

    compiled = artifact(name)
    eth = Web3(BaseProvider(), middleware=[]).eth  # it only encodes, so it needs no endpoint
    return eth.contract(abi=entries(compiled.abi, function), bytecode=compiled.bytecode)


def creation(name: str, *args: object) -> BatchCall:
    """Return the transaction that deploys a contract."""
    constructor = _contract(name, "constructor").constructor(*checksummed(args))
    return BatchCall(None, bytes.fromhex(constructor.data_in_transaction[2:]))


def transaction(
    name: str, to: bytes | None, function: str, *args: object, value: int = 0, gas: int = 0
) -> BatchCall:
    """Return the transaction that calls a function. Without `gas`, the sender estimates it."""
    assert to is not None, f"the chain has no {name}"
    data = _contract(name, function).encode_abi(function, checksummed(args))
    return BatchCall(to, bytes.fromhex(data[2:]), value, gas)


async def view(
    rpc: Rpc | Endpoints, name: str, to: bytes | None, function: str, *args: object
) -> Any:
    """Return a view function's result at the head: one value, or a list of several."""
    from keeper.chain.trio_web3 import plain_web3

    assert to is not None, f"the chain has no {name}"
    abi = entries(artifact(name).abi, function)
    contract = plain_web3(rpc).eth.contract(to_checksum_address(to), abi=abi)
    return await contract.functions[function](*checksummed(args)).call()
