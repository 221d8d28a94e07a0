"""Bind a contract's function for web3, with which deployment and the devnet read the chains.

Calls of the project's contracts are encoded by `keeper.contracts.encode_call`.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from eth_utils.address import is_hex_address, to_checksum_address

if TYPE_CHECKING:
    from web3 import AsyncWeb3, Web3


def checksummed(value: Any) -> Any:
    """Return call arguments whose lower-case addresses have the checksum that web3 requires."""
    if isinstance(value, list | tuple):
        return [checksummed(item) for item in value]
    is_address = isinstance(value, str) and value.startswith("0x") and is_hex_address(value)
    return to_checksum_address(value) if is_address else value


def abi_entries_named(abi: Sequence[Mapping[str, Any]], name: str) -> list[Mapping[str, Any]]:
    """Return an ABI with one function or the "constructor", because a whole ABI is slow to load."""
    return [entry for entry in abi if entry.get("name", entry["type"]) == name]


def bound_function(
    w3: Web3 | AsyncWeb3[Any],
    address: bytes | str,
    abi: Sequence[Mapping[str, Any]],
    function: str,
    *args: object,
) -> Any:
    """Return web3's function object with its arguments; its `call()` reads the chain.

    An overloaded function is named by its whole signature.
    """
    abi = abi_entries_named(abi, function.partition("(")[0])
    contract = w3.eth.contract(to_checksum_address(address), abi=abi)
    return contract.functions[function](*checksummed(args))
