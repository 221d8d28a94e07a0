"""Encode contract calls from their signatures, and decode return data."""

from collections.abc import Sequence
from typing import Any

from eth_abi.abi import decode
from eth_abi.exceptions import EncodingError
from eth_abi.grammar import parse

from keeper.common.hashing import abi_encode, keccak


def calldata(signature: str, *values: Any) -> bytes:
    """Return selector and arguments of `name(type,…)`; tuples are written as `(a,b)`.

    Raises:
        ValueError: a value is not of its type.
    """
    types = _parameter_types(signature)
    try:
        return keccak(signature.encode())[:4] + abi_encode(types, values)
    except EncodingError as error:
        raise ValueError(f"{signature}: {error}") from error


def balance_of(owner: bytes) -> bytes:
    """Return the calldata of ERC-20 `balanceOf(owner)`."""
    return calldata("balanceOf(address)", owner)


def word(address: bytes) -> bytes:
    """Left-pad an address to a 32-byte word, for a log topic or an account on another chain."""
    return address.rjust(32, b"\0")


def _parameter_types(signature: str) -> list[str]:
    parameters = signature[signature.index("(") :]
    if parameters == "()":  # the grammar has no empty tuple
        return []
    return [one.to_type_str() for one in parse(parameters).components]


def decode_output(types: Sequence[str], data: bytes) -> tuple[Any, ...]:
    """Decode the return data of a call.

    Raises:
        ValueError: the data does not decode to these types.
    """
    try:
        values: tuple[Any, ...] = decode(types, data)
    except Exception as error:
        raise ValueError(f"return data of {len(data)} bytes is not {','.join(types)}") from error
    return values


def address(value: object) -> bytes:
    """Convert an address that eth-abi decoded to hex text into its 20 bytes."""
    return bytes.fromhex(str(value).removeprefix("0x"))


def eip712_fields(members: str) -> list[dict[str, str]]:
    """Return struct members such as "address owner,uint256 nonce" in EIP-712's JSON format."""
    return [{"name": name, "type": kind} for kind, name in map(str.split, members.split(","))]
