"""Combine several transactions of one account into one call that simulates them in order.

A state override puts a small program at the account's address. The program makes each call, so
every contract sees the real sender with its real balances and allowances.
"""

from collections.abc import Iterable

from keeper.chain.port import Call

_RUNNER = bytes.fromhex(
    "6000"  #                     offset = 0
    "5b80361115603457"  #    0x02: if offset >= calldatasize, go to 0x34
    "8060400135"  #               length = calldata[offset + 64]
    "8082606001600037"  #         copy the call's data to memory
    "60006000826000"  #           no return area; the input is memory[0:length]
    "856020013586355af1"  #       call(gas, calldata[offset], calldata[offset + 32], ...)
    "15603f57"  #                 if it failed, go to 0x3f
    "01606001600256"  #           offset += length + 96; go to 0x02
    "0000"
    "5b600160005260206000f3"  # 0x34: return 1
    "5b3d600060003e3d6000fd"  # 0x3f: revert with the failed call's data
)


def in_sequence(sender: bytes, calls: Iterable[Call]) -> Call:
    """Return the combined call. Its output is 1, or empty if the endpoint ignores overrides."""
    data = b"".join(
        call.to.rjust(32, b"\0")
        + call.value.to_bytes(32, "big")
        + len(call.data).to_bytes(32, "big")
        + call.data
        for call in calls
    )
    return Call(to=sender, data=data, code=_RUNNER)
