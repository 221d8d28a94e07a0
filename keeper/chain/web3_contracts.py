"""Encode deployments and calls of the project's contracts with web3's contract objects.

Deployment, the devnet and the traders' client use this module. web3 is slow to import, so it is
imported on first use. A running keeper uses `keeper.contracts.encode_call`, which gives the same
bytes.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import TYPE_CHECKING, Any

from eth_utils.address import is_hex_address, to_checksum_address

from keeper.contracts import artifact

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


def creation_data(name: str, *args: object) -> bytes:
    """Return a contract's creation code, followed by its constructor arguments."""
    constructor = _contract(name, "constructor").constructor(*checksummed(args))
    return bytes.fromhex(constructor.data_in_transaction[2:])


def call_data(name: str, function: str, *args: object) -> bytes:
    """Return the selector and arguments of a call; structs are tuples in field order."""
    return bytes.fromhex(_contract(name, function).encode_abi(function, checksummed(args))[2:])
