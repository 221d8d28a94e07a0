"""Encode deployments and calls of the project's contracts with web3, and decode their results.

Deployment and the devnet use this module, and the traders' client uses it for unusual arguments.
web3 is slow to import, so it is imported on first use. A running keeper uses
`keeper.contracts.encode_call`, which gives the same bytes. `name` is the name of a contract, such
as "Vault". Generation 1 means the contracts of the first release.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any

from eth_utils.abi import function_abi_to_4byte_selector, get_abi_input_types, get_abi_output_types
from eth_utils.address import is_hex_address, to_checksum_address

from keeper.contracts import artifact, padded_result

if TYPE_CHECKING:
    from eth_abi.codec import ABICodec
    from web3 import AsyncWeb3, Web3
    from web3.contract import Contract


def _trade_function(name: str, size_type: str) -> dict[str, Any]:
    types = {"index": "uint256", "market": "bytes32", "size": size_type, "limit": "uint256"}
    inputs = [{"name": key, "type": kind} for key, kind in types.items()]
    return {"type": "function", "name": name, "inputs": inputs, "outputs": []}


_GENERATION_1_ABI = {
    "Perps": (_trade_function("increase", "int256"), _trade_function("reduce", "uint256"))
}
"""Functions that only generation 1 contracts have, and that the artifacts therefore lack."""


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


@cache
def _contract(name: str, function: str) -> type[Contract]:
    from web3 import Web3
    from web3.providers import BaseProvider

    compiled = artifact(name)
    eth = Web3(BaseProvider(), middleware=[]).eth  # it only encodes, so it needs no endpoint
    abi = (*compiled.abi, *_GENERATION_1_ABI.get(name, ()))
    return eth.contract(abi=abi_entries_named(abi, function), bytecode=compiled.bytecode)


def creation_data(name: str, *args: object) -> bytes:
    """Return a contract's creation code, followed by its constructor arguments."""
    constructor = _contract(name, "constructor").constructor(*checksummed(args))
    return bytes.fromhex(constructor.data_in_transaction[2:])


def call_data(name: str, function: str, *args: object) -> bytes:
    """Return the selector and arguments of a call; structs are tuples in field order.

    Raises:
        ValueError: the contract has no such function, or a value is not of its type.
    """
    from web3.exceptions import MismatchedABI

    try:
        data = _contract(name, function).encode_abi(function, checksummed(args))
    except MismatchedABI as error:
        raise ValueError(f"{name}.{function} does not accept {args}") from error
    return bytes.fromhex(data[2:])


@dataclass(frozen=True, slots=True)
class _Signature:
    codec: ABICodec
    selector: bytes
    inputs: Sequence[str]
    outputs: Sequence[str]


@cache
def _signature(name: str, function: str, arguments: int | None = None) -> _Signature:
    """Return the overload with that many arguments. In Vyper, all have the same results."""
    overloads = _contract(name, function).find_functions_by_name(function)
    found = next((one for one in overloads if len(one.abi["inputs"]) == arguments), overloads[0])
    selector, outputs = function_abi_to_4byte_selector(found.abi), get_abi_output_types(found.abi)
    return _Signature(found.w3.codec, selector, get_abi_input_types(found.abi), outputs)


def bulk_call_data(name: str, function: str, *args: object) -> bytes:
    """Return the same bytes as `call_data` from web3's codec alone. Addresses must be bytes.

    This is for thousands of calls. `call_data` matches and normalizes its arguments each time,
    which takes 0.4 ms instead of 0.03 ms. Setting up 2,000 traders took 30 % more CPU time with it.
    """
    signature = _signature(name, function, len(args))
    return signature.selector + signature.codec.encode(signature.inputs, args)


def decode_call_result(name: str, function: str, data: bytes) -> tuple[Any, ...]:
    """Return a call's results. Fields that a generation 1 contract does not return are 0.

    Raises:
        DecodingError: the data does not have the function's result types.
    """
    signature = _signature(name, function)
    return tuple(signature.codec.decode(signature.outputs, padded_result(name, function, data)))
