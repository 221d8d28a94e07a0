"""Load the compiled contracts, and encode their calls and decode their results by name.

    *.vy ──scripts/compile-contracts──▶ artifacts/NAME.json ──artifact(NAME)──▶ ABI, bytecode

The artifacts are package data, so an installed wheel deploys a network without a compiler.
`scripts/compile-contracts --check` verifies that they match the sources.

Terms:
    vault: the contract that holds the collateral of all margin accounts on one chain.
    settler: the contract `Intents`, which holds the inputs of cross-chain orders (ERC-7683).
    hub: the chain that holds the bonds.
    exit: a delayed withdrawal from a vault that needs no keepers.
"""

import json
from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from functools import cache
from importlib.resources import files
from typing import Any

from eth_abi.codec import ABICodec
from eth_abi.encoding import BytesEncoder
from eth_abi.exceptions import EncodingError
from eth_abi.registry import registry

from keeper.common.hashing import keccak


@dataclass(frozen=True, slots=True)
class Artifact:
    """One compiled contract.

    Args:
        name: of the source file.
        abi: the JSON ABI.
        bytecode: creation code, to be followed by the encoded constructor arguments.
    """

    name: str
    abi: tuple[Mapping[str, Any], ...]
    bytecode: bytes

    def entry(self, kind: str, name: str | None = None) -> Mapping[str, Any]:
        """Return one ABI entry: a "function", an "event" or the "constructor".

        Raises:
            KeyError: there is none.
        """
        for entry in self.abi:
            if entry["type"] == kind and (name is None or entry["name"] == name):
                return entry
        raise KeyError(f"{self.name} has no {kind} {name or ''}")


def abi_type(entry: Mapping[str, Any]) -> str:
    """Return the type of an ABI parameter with structs written as tuples."""
    kind = str(entry["type"])
    if not kind.startswith("tuple"):
        return kind
    inner = ",".join(abi_type(part) for part in entry["components"])
    return f"({inner}){kind.removeprefix('tuple')}"


def _types(entries: Sequence[Mapping[str, Any]]) -> list[str]:
    return [abi_type(entry) for entry in entries]


@cache
def artifact(name: str) -> Artifact:
    """Return a contract by the name of its source file, for instance "Vault".

    Raises:
        FileNotFoundError: there is no such contract.
    """
    path = files("keeper.contracts") / "artifacts" / f"{name}.json"
    value = json.loads(path.read_text())
    return Artifact(name, tuple(value["abi"]), bytes.fromhex(value["bytecode"][2:]))


_VERSION_1_INPUTS = {
    ("Perps", "increase"): ["uint256", "bytes32", "int256", "uint256"],
    ("Perps", "reduce"): ["uint256", "bytes32", "uint256", "uint256"],
}
"""Functions that only contracts of version 1 have, and that the artifacts therefore lack."""


class _ExactBytes(BytesEncoder):
    """Refuses a short `bytesN`. eth-abi would pad it, and turn an address into another account."""

    def validate_value(self, value: Any) -> None:
        super().validate_value(value)  # type: ignore[no-untyped-call]  # eth-abi
        if 8 * len(value) != self.value_bit_size:
            self.invalidate_value(value, msg="it is too short")


_REGISTRY = copy(registry)
_REGISTRY.unregister_encoder("bytes<M>")
for _size in range(1, 33):
    _REGISTRY.register_encoder(f"bytes{_size}", _ExactBytes)
_CODEC = ABICodec(_REGISTRY)


def _encode(what: str, types: Sequence[str], args: Sequence[object]) -> bytes:
    try:
        return _CODEC.encode(types, args)
    except EncodingError as error:
        raise ValueError(f"{what} does not accept {args}") from error


@cache
def _function(name: str, function: str, arguments: int = -1) -> tuple[bytes, list[str]]:
    """Return the selector and the input types of the overload with that many arguments.

    Without such an overload, it is the one with the fewest.
    """
    types = _VERSION_1_INPUTS.get((name, function))
    if types is None:
        shortest = artifact(name).entry("function", function)
        overloads = (entry for entry in artifact(name).abi if entry.get("name") == function)
        entry = next((one for one in overloads if len(one["inputs"]) == arguments), shortest)
        types = _types(entry["inputs"])
    return keccak(f"{function}({','.join(types)})".encode())[:4], types


@cache
def _outputs(name: str, function: str) -> list[str]:
    return _types(artifact(name).entry("function", function)["outputs"])


def deploy_data(name: str, *args: object) -> bytes:
    """Return the data of a transaction that deploys a contract."""
    compiled = artifact(name)
    try:
        types = _types(compiled.entry("constructor")["inputs"])
    except KeyError:
        types = []
    return compiled.bytecode + _encode(name, types, args)


def selector(name: str, function: str) -> bytes:
    """Return the four bytes with which a call of a function begins."""
    return _function(name, function)[0]


def encode_call(name: str, function: str, *args: object) -> bytes:
    """Return selector and encoded arguments of a call; structs are tuples in field order.

    Raises:
        ValueError: a value is not of its type.
    """
    prefix, types = _function(name, function, len(args))
    return prefix + _encode(f"{name}.{function}", types, args)


_EXTENDED_RESULTS = {("Perps", "market")}
"""(contract, function) whose result has more fields than in contract version 1. All are static."""


def decode_result(name: str, function: str, data: bytes) -> tuple[Any, ...]:
    """Return a call's results. Fields that contract version 1 does not return are 0."""
    types = _outputs(name, function)
    if data and (name, function) in _EXTENDED_RESULTS:
        data = data.ljust(32 * len(",".join(types).split(",")), b"\0")
    return tuple(_CODEC.decode(types, data))


@cache
def topic(name: str, event: str) -> bytes:
    """Return the first topic of an event."""
    types = _types(artifact(name).entry("event", event)["inputs"])
    return keccak(f"{event}({','.join(types)})".encode())
