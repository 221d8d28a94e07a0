"""Encode the client's calls without importing web3, which takes a third of a command's time.

eth-abi and web3 agree only on arguments that have exactly their type. For example, eth-abi pads a
short `bytes32`, and web3 refuses it. web3 therefore still converts or refuses all other arguments.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from eth_abi.exceptions import EncodingError
from eth_utils.address import is_hex_address

from keeper.chain import web3_contracts
from keeper.contracts import artifact, encode_call


def call_data(name: str, function: str, *args: object) -> bytes:
    """Return the selector and arguments of a call; structs are tuples in field order.

    Raises:
        ValueError: the contract has no such function, or a value is not of its type.
    """
    with suppress(KeyError, EncodingError):
        if _are_exact(artifact(name).entry("function", function)["inputs"], args):
            return encode_call(name, function, *args)
    return web3_contracts.call_data(name, function, *args)


def _are_exact(inputs: Sequence[Mapping[str, Any]], values: Sequence[object]) -> bool:
    return len(inputs) == len(values) and all(map(_is_exact, inputs, values, strict=False))


def _is_exact(parameter: Mapping[str, Any], value: object) -> bool:
    """Return whether a value needs no conversion. eth-abi checks the range of a number."""
    kind: str = parameter["type"]
    match value:
        case bool():
            return kind == "bool"
        case int():
            return kind.startswith(("int", "uint"))
        case bytes():
            return kind in ("bytes", f"bytes{len(value)}") or (kind, len(value)) == ("address", 20)
        case str():
            return kind == "address" and value.startswith("0x") and is_hex_address(value)
        case tuple():
            return kind == "tuple" and _are_exact(parameter["components"], value)
        case _:
            return False
