"""Read the limits on a vault's payments, and describe them to an owner."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from eth_abi.exceptions import DecodingError

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Rpc, malformed
from keeper.common.amounts import format_units
from keeper.common.units import symbol_text
from keeper.contracts import decode_result, encode_call
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.margin.withdrawal_limits import (
    OutflowWindow,
    PlannedPart,
    TokenBucket,
    VaultLimits,
    payable_at,
)
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.settings.waits import Waits, wait_text
from keeper.snapshot.clearing.outflow import token_scope

MAX_LISTED_PARTS = 16
"""A longer schedule is shown without its middle."""
DUST = "keepers pay no account whose balances are all below about $1"
STOPPED = "the keepers or the governor have stopped withdrawals of this token for now"


def amount_text(amount: int, token: Token) -> str:
    """Return an amount with its token's symbol."""
    return f"{format_units(amount, token.decimals)} {symbol_text(token.asset)}"


def delay_s(spec: NetworkSpec, chain: ChainSpec, waits: Waits, delay: int) -> int:
    """Return a vault's delay in seconds. Contract version 1 counts it in blocks."""
    if spec.contracts.counts_seconds:
        return delay
    return delay * waits.final_s // max(1, chain.finality_depth)


async def read_limits(
    client: EvmChain, *, spec: NetworkSpec, chain: ChainSpec, token: Token, waits: Waits
) -> VaultLimits:
    """Return the limits of `chain.vault` at the head, all from one endpoint.

    Raises:
        RemoteFault: no endpoint answered.
    """

    async def read(rpc: Rpc) -> VaultLimits:
        try:
            return await limits_from(rpc, spec, chain, token, waits)
        except (DecodingError, LookupError, TypeError, ValueError) as error:
            raise malformed(rpc.name, "the vault's limits cannot be decoded") from error

    limits: VaultLimits = await client.endpoints.first_answer(read)
    return limits


async def limits_from(
    rpc: Rpc, spec: NetworkSpec, chain: ChainSpec, token: Token, waits: Waits
) -> VaultLimits:
    """Return the limits of `chain.vault` as one endpoint gives them."""
    vault = partial(_view, rpc, "Vault", chain.vault)
    (address,) = await vault("breaker")
    (hourly,) = await vault("big", token.address)
    queue_delay, _ = await vault("delays")
    lane = window = None
    level = BreakerLevel.CLOSED
    if int(address, 16):
        breaker = partial(_view, rpc, "Breaker", bytes.fromhex(address[2:]))
        scope = token_scope(token.address)
        (level,) = await breaker("level", scope, int(RestrictedAction.WITHDRAW))
        if (await breaker("guards", chain.vault))[0]:  # the limits apply only to a guard
            (bucket,) = await breaker("lanes", scope, False)
            (outflow,) = await breaker("outflows", scope)
            lane = TokenBucket(*bucket) if bucket[0] else None
            window = OutflowWindow(*outflow) if outflow[0] else None
    head = await rpc.call("eth_getBlockByNumber", ("latest", False))
    return VaultLimits(
        now=codec.count(head["timestamp"]),
        waits=waits,
        lane=lane,
        outflow=window,
        hourly=hourly,
        # Members end each half of the delay only when a final block has passed it.
        queue_s=delay_s(spec, chain, waits, queue_delay) + 2 * waits.decision_s,
        is_stopped=level >= BreakerLevel.STOP,
    )


async def _view(
    rpc: Rpc, contract: str, to: bytes, function: str, *args: object
) -> tuple[Any, ...]:
    call = {"to": codec.to_hex(to), "data": codec.to_hex(encode_call(contract, function, *args))}
    result = await rpc.call("eth_call", (call, "latest"))
    return decode_result(contract, function, codec.data(result))


def too_large_text(amount: int, largest: int, token: Token) -> str:
    """Say that a single request is above the largest payment."""
    return (
        f"{amount_text(amount, token)} can never be paid at once: the circuit breaker lets at most"
        f" {amount_text(largest, token)} leave this vault in one payment"
    )


def delay_text(limits: VaultLimits, amount: int, wait_s: int) -> str:
    """Say why a request that is due in `wait_s` is paid later, or return an empty text."""
    if limits.is_stopped:
        return STOPPED
    at = payable_at(limits, amount, wait_s)
    if at is None or at == limits.now + wait_s:
        return ""
    return (
        "recent withdrawals have used the circuit breaker's limit, which has room for this one in"
        f" {wait_text(at - limits.now)}"
    )


def schedule_lines(parts: Sequence[PlannedPart], now: int, token: Token) -> list[str]:
    """Return a line for each part, with the time until its payment."""
    lines = [
        f"part {number} of {len(parts)}: {amount_text(part.amount, token)}, paid after"
        f" {wait_text(part.paid_at - now)}"
        for number, part in enumerate(parts, 1)
    ]
    if len(lines) > MAX_LISTED_PARTS:
        del lines[MAX_LISTED_PARTS - 1 : -1]
    return lines
