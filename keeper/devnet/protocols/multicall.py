"""Give a local chain a stand-in for Multicall3, the batching contract that public chains have.

The stand-in has the functions that keepers call: `aggregate3` and four views. Like the original, it
passes all remaining gas to each call, and reverts only if a call fails that is not allowed to.
"""

from keeper.chain.evm.aggregator import Node, assemble
from keeper.chain.evm.codec import to_hex
from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.rpc import Rpc
from keeper.common.abi import calldata
from keeper.common.hashing import keccak

_VIEWS: dict[str, Node] = {
    "getBlockNumber()": "number",
    "getCurrentBlockTimestamp()": "timestamp",
    "getBasefee()": "basefee",
    "getEthBalance(address)": ("balance", ("calldataload", 4)),
}
_CALL_FAILED = calldata("Error(string)", "Multicall3: call failed")


def _is_called(signature: str) -> Node:
    return ("eq", ("shr", 224, ("calldataload", 0)), int.from_bytes(keccak(signature.encode())[:4]))


def _program() -> list[Node]:
    # Variables are memory words. The encoded results follow them, and each call's input is copied
    # to the place of its result.
    index_at, out_at, call_at, data_at, start = range(0, 5 * 32, 32)
    index, out, call, data = (("mload", at) for at in range(0, start, 32))
    array = ("add", 4, ("calldataload", 4))
    count, offsets, results = ("calldataload", array), ("add", array, 32), start + 64
    length, output = ("calldataload", data), ("add", out, 96)
    offset = ("calldataload", ("add", offsets, ("shl", 5, index)))
    may_fail = ("calldataload", ("add", call, 32))
    padded = ("shl", 5, ("shr", 5, ("add", "returndatasize", 31)))
    program: list[Node] = [
        ("jumpi", "@aggregate", _is_called("aggregate3((address,bool,bytes)[])"))
    ]
    for signature, value in _VIEWS.items():
        program += [("mstore", 0, value), ("jumpi", "@word", _is_called(signature))]
    return [
        *program,
        ("revert", 0, 0),
        "word:",
        ("return", 0, 32),
        "aggregate:",
        ("mstore", start, 32),
        ("mstore", start + 32, count),
        ("mstore", out_at, ("add", results, ("shl", 5, count))),
        "next:",
        ("jumpi", "@done", ("eq", index, count)),
        ("mstore", call_at, ("add", offsets, offset)),
        ("mstore", data_at, ("add", call, ("calldataload", ("add", call, 64)))),
        ("calldatacopy", output, ("add", data, 32), length),
        ("mstore", out, ("call", "gas", ("calldataload", call), 0, output, length, 0, 0)),
        ("jumpi", "@failed", ("iszero", ("or", ("mload", out), may_fail))),
        ("mstore", ("add", out, 32), 64),
        ("mstore", ("add", out, 64), "returndatasize"),
        ("returndatacopy", output, 0, "returndatasize"),
        ("mstore", ("add", output, "returndatasize"), 0),
        ("mstore", ("add", results, ("shl", 5, index)), ("sub", out, results)),
        ("mstore", out_at, ("add", output, padded)),
        ("mstore", index_at, ("add", index, 1)),
        ("jump", "@next"),
        "done:",
        ("return", start, ("sub", out, start)),
        "failed:",
        *(
            ("mstore", at, int.from_bytes(_CALL_FAILED[at : at + 32].ljust(32, b"\0")))
            for at in range(0, len(_CALL_FAILED), 32)
        ),
        ("revert", 0, len(_CALL_FAILED)),
    ]  # fmt: skip


CODE = assemble(_program())


async def install_multicall(anvil: Rpc) -> None:
    """Place the stand-in at Multicall3's address. It is part of the state from the next block."""
    if await anvil.call("eth_getCode", [to_hex(MULTICALL3), "latest"]) != to_hex(CODE):
        await anvil.call("anvil_setCode", [to_hex(MULTICALL3), to_hex(CODE)])
