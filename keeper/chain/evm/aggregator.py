"""Assemble EVM code that runs many calls inside one `eth_call`, and define its data formats.

The code is never deployed: a state override places it at `ADDRESS` for one call. Unlike Multicall3,
it gives each call its own gas limit, bounds each result, can undo each call's state changes, and
returns the results so far when the endpoint's gas cap is nearly reached.

    input    mode:1 gas:4, then per call    to:20 length:3 data     (length 0xffffff: a balance)
    output   number:32 timestamp:32 base_fee:32 available_gas:32,
             then per call that was run     status:1 gas_used:4 length:3 data

The program is assembled here from nested instructions in Yul's notation, because it needs untyped
memory of variable size, which Vyper does not offer. The numbers in the formats are sizes in bytes.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum

from keeper.common.hashing import keccak

ADDRESS = keccak(b"flowkeeper aggregator")[12:]
MAX_RESULT = 1 << 16
"""Bytes of one result. A larger one is reported as `CallStatus.TOO_LARGE`."""
_MAX_OUTPUT = 1 << 20
"""The program stops at this output size, because memory gas grows quadratically."""
_RESERVE_GAS = 500_000
"""Covers the memory for one more result at the largest output size."""
_BALANCE_MARKER = 0xFFFFFF
_HEADER_BYTES = 128


class AggregationMode(IntEnum):
    """How the calls are run."""

    STATIC = 0
    """With STATICCALL. Storage stays warm from call to call, which saves gas."""
    ISOLATED = 1
    """With CALL inside a frame that reverts, so that no call sees the writes of another."""
    _FRAME = 2
    """Set by the program when it calls itself to run one ISOLATED call."""


class CallStatus(IntEnum):
    """How one call ended."""

    FAILED = 0
    SUCCEEDED = 1
    TOO_LARGE = 2


@dataclass(frozen=True, slots=True)
class AggregateOutput:
    """The decoded output; `rows` has (status, gas used, data) of each call that was run."""

    number: int
    timestamp: int
    base_fee: int
    available_gas: int
    rows: list[tuple[CallStatus, int, bytes]]


Target = tuple[bytes, bytes | None]
"""A contract with call data, or an account with None to read its native balance."""


def required_gas(gas: int) -> int:
    """Return the gas that must be left to start a call; each frame keeps 1/64 (EIP-150)."""
    return gas + gas // 16 + _RESERVE_GAS


def encode(targets: Sequence[Target], mode: AggregationMode, gas: int) -> bytes:
    """Return the program's input."""
    parts = [bytes([mode]), gas.to_bytes(4)]
    for to, data in targets:
        parts += to, (_BALANCE_MARKER if data is None else len(data)).to_bytes(3), data or b""
    return b"".join(parts)


def decode(raw: bytes) -> AggregateOutput:
    """Return the program's output.

    Raises:
        ValueError: the bytes are not an output of the program.
    """
    if len(raw) < _HEADER_BYTES:
        raise ValueError(f"an aggregated result of {len(raw)} bytes has no header")
    number, timestamp, base_fee, gas = (int.from_bytes(raw[at : at + 32]) for at in (0, 32, 64, 96))
    rows, at = [], _HEADER_BYTES
    while at < len(raw):
        end = at + 8 + int.from_bytes(raw[at + 5 : at + 8])
        if end > len(raw):
            raise ValueError("an aggregated result is cut off")
        rows.append((CallStatus(raw[at]), int.from_bytes(raw[at + 1 : at + 5]), raw[at + 8 : end]))
        at = end
    return AggregateOutput(number, timestamp, base_fee, gas, rows)


# The program ---------------------------------------------------------------------------------

_OPCODES = {
    "add": 0x01, "sub": 0x03, "lt": 0x10, "gt": 0x11, "eq": 0x14, "iszero": 0x15, "and": 0x16,
    "or": 0x17, "shl": 0x1B, "shr": 0x1C, "address": 0x30, "balance": 0x31, "calldataload": 0x35,
    "calldatasize": 0x36, "calldatacopy": 0x37, "returndatasize": 0x3D, "returndatacopy": 0x3E,
    "timestamp": 0x42, "number": 0x43, "basefee": 0x48, "pop": 0x50, "mload": 0x51, "mstore": 0x52,
    "mstore8": 0x53, "jump": 0x56, "jumpi": 0x57, "gas": 0x5A, "call": 0xF1, "return": 0xF3,
    "staticcall": 0xFA, "revert": 0xFD,
}  # fmt: skip
_PUSH0, _PUSH2, _JUMPDEST = 0x5F, 0x61, 0x5B

Node = int | str | tuple["Node", ...]
"""A number, a label ("name:" defines it and "@name" uses it), an opcode, or (opcode, arguments)."""


def assemble(program: Sequence[Node]) -> bytes:
    """Return the EVM code of a program."""
    code, labels, uses = bytearray(), dict[str, int](), list[tuple[int, str]]()

    def emit(node: Node) -> None:
        if isinstance(node, tuple):
            for part in reversed(node):
                emit(part)
        elif isinstance(node, int):
            size = max(1, (node.bit_length() + 7) // 8)
            code.extend(bytes([_PUSH0 + size]) + node.to_bytes(size))
        elif node.endswith(":"):
            labels[node[:-1]] = len(code)
            code.append(_JUMPDEST)
        elif node.startswith("@"):
            uses.append((len(code) + 1, node[1:]))
            code.extend([_PUSH2, 0, 0])
        else:
            code.append(_OPCODES[node])

    for statement in program:
        emit(statement)
    for at, label in uses:
        code[at : at + 2] = labels[label].to_bytes(2)
    return bytes(code)


def _program() -> list[Node]:
    # Variables are memory words. The output follows them.
    in_at, out_at, length_at, gas_at, status_at, size_at, start = range(0, 7 * 32, 32)
    offset, out, length, gas_before, status, size = (("mload", at) for at in range(0, start, 32))
    # A shift by 256 − 8n bits keeps the first n bytes of a word.
    mode = ("shr", 248, ("calldataload", 0))
    limit = ("and", ("shr", 216, ("calldataload", 0)), 0xFFFFFFFF)
    to = ("shr", 96, ("calldataload", offset))
    data, source = ("add", out, 8), ("add", offset, 23)
    needed = ("add", ("add", limit, ("shr", 4, limit)), _RESERVE_GAS)
    frame_input = (
        "or",
        ("or", AggregationMode._FRAME << 248, ("shl", 216, limit)),
        ("shl", 56, to),
    )
    frame_length = ("sub", "calldatasize", 25)
    row = ("or", ("or", ("shl", 56, status), ("shl", 24, ("sub", gas_before, "gas"))), size)
    return [
        ("jumpi", "@frame", ("eq", mode, AggregationMode._FRAME)),
        ("mstore", start, "number"),
        ("mstore", start + 32, "timestamp"),
        ("mstore", start + 64, "basefee"),
        ("mstore", start + 96, "gas"),
        ("mstore", in_at, 5),
        ("mstore", out_at, start + _HEADER_BYTES),
        "next:",
        ("jumpi", "@done", ("iszero", ("lt", offset, "calldatasize"))),
        ("jumpi", "@done", ("or", ("lt", "gas", needed), ("gt", out, _MAX_OUTPUT))),
        ("mstore", gas_at, "gas"),
        ("mstore", length_at, ("and", ("shr", 72, ("calldataload", offset)), 0xFFFFFF)),
        ("jumpi", "@balance", ("eq", length, _BALANCE_MARKER)),
        ("jumpi", "@isolated", mode),
        ("calldatacopy", data, source, length),
        ("mstore", status_at, ("staticcall", limit, to, data, length, 0, 0)),
        ("mstore", size_at, "returndatasize"),
        ("jumpi", "@too_large", ("gt", size, MAX_RESULT)),
        ("returndatacopy", data, 0, size),
        ("jump", "@record"),
        "too_large:",
        ("mstore", status_at, CallStatus.TOO_LARGE),
        ("mstore", size_at, 0),
        ("jump", "@record"),
        "balance:",
        ("mstore", data, ("balance", to)),
        ("mstore", status_at, CallStatus.SUCCEEDED),
        ("mstore", size_at, 32),
        ("mstore", length_at, 0),
        ("jump", "@record"),
        "isolated:",
        ("mstore", out, frame_input),
        ("calldatacopy", ("add", out, 25), source, length),
        ("pop", ("call", "gas", "address", 0, out, ("add", length, 25), 0, 0)),
        ("returndatacopy", ("add", out, 7), 0, "returndatasize"),
        ("mstore", status_at, ("shr", 248, ("mload", ("add", out, 7)))),
        ("mstore", size_at, ("sub", "returndatasize", 1)),
        "record:",
        ("mstore", out, ("or", ("shl", 192, row), ("and", ("mload", out), (1 << 192) - 1))),
        ("mstore", out_at, ("add", data, size)),
        ("mstore", in_at, ("add", source, length)),
        ("jump", "@next"),
        "done:",
        ("return", start, ("sub", out, start)),
        # One isolated call. The input is mode:1 gas:4 to:20 data, the revert data is status:1 data.
        "frame:",
        ("calldatacopy", 0, 25, frame_length),
        ("mstore8", 0, ("call", limit, ("shr", 96, ("calldataload", 5)), 0, 0, frame_length, 0, 0)),
        ("jumpi", "@frame_too_large", ("gt", "returndatasize", MAX_RESULT)),
        ("returndatacopy", 1, 0, "returndatasize"),
        ("revert", 0, ("add", "returndatasize", 1)),
        "frame_too_large:",
        ("mstore8", 0, CallStatus.TOO_LARGE),
        ("revert", 0, 1),
    ]


CODE = assemble(_program())
