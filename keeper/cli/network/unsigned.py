"""`--print`: write the governor's calls for an account that has no key file."""

import secrets
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer
from eth_utils.address import to_checksum_address

from keeper.common.abi import calldata
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.safe_batch import safe_batch
from keeper.network.governor import GovernorCalls
from keeper.transactions.sessions.session import Session


class CallFormat(StrEnum):
    """The values of `--print`."""

    CALLS = "calls"
    SAFE = "safe"
    TIMELOCK = "timelock"


GovernorKey = Annotated[
    Path | None, typer.Option("--key", help="The governor's keystore or key file.")
]
Print = Annotated[
    CallFormat | None,
    typer.Option(
        "--print",
        help="Send nothing, and print JSON: the calls, a file for Safe's Transaction Builder, or"
        " the two transactions for OpenZeppelin's TimelockController.",
    ),
]
_OPERATION = "address[],uint256[],bytes[],bytes32,bytes32"
"""A timelock's targets, values, payloads, predecessor and salt."""


def require_key_or_print(key: Path | None, call_format: CallFormat | None) -> None:
    """Refuse a command line that has both options, or neither."""
    if (key is None) == (call_format is None):
        raise typer.BadParameter("give either --key FILE to send, or --print FORMAT")


async def unsigned(
    session: Session, calls: GovernorCalls, call_format: CallFormat, title: str
) -> dict[str, Any]:
    """Return one chain's calls in a format.

    Raises:
        ConfigError: the format is a timelock's, but the sender is not one.
    """
    sender = to_checksum_address(calls.sender)
    transactions = [_transaction(calls.breaker, data) for data in calls.data]
    if call_format is CallFormat.SAFE:
        return safe_batch(calls.chain, sender, title, transactions)
    value = {"chain": calls.chain, "from": sender, "calls": transactions}
    if call_format is CallFormat.CALLS:
        return value
    delay_s, count = await _min_delay_s(session, calls), len(calls.data)
    salt = secrets.token_bytes(32)  # a timelock never runs the same operation twice
    operation = [calls.breaker] * count, [0] * count, list(calls.data), bytes(32), salt
    schedule = calldata(f"scheduleBatch({_OPERATION},uint256)", *operation, delay_s)
    return value | {
        "schedule": _transaction(calls.sender, schedule),
        "delay_s": delay_s,
        "execute": _transaction(calls.sender, calldata(f"executeBatch({_OPERATION})", *operation)),
    }


def _transaction(to: bytes, data: bytes) -> dict[str, Any]:
    return {"to": to_checksum_address(to), "value": "0", "data": "0x" + data.hex()}


async def _min_delay_s(session: Session, calls: GovernorCalls) -> int:
    try:
        result = await session.call(calls.chain, calls.sender, calldata("getMinDelay()"))
    except RemoteFault as fault:
        if fault.reason is not Reason.REVERTED:
            raise
        result = b""
    if len(result) != 32:
        raise ConfigError(
            f"{to_checksum_address(calls.sender)} is not a TimelockController",
            remedy="use --print calls or --print safe",
        )
    return int.from_bytes(result)
