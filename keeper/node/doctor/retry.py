"""Make the doctor's requests wait for a provider's rate limit instead of failing a check."""

from collections.abc import Sequence
from typing import Any

import trio

from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason

TIMEOUT_S = 10.0
"""Timeout for one response of an endpoint."""
PAUSES_S = (1.0, 2.0, 4.0)
"""The pauses before each repetition. Most providers count requests per second."""


async def call_with_retry(rpc: Rpc, method: str, params: Sequence[Any]) -> Any:
    """Return a call's result, and repeat the call while the endpoint reports its rate limit.

    Raises:
        RemoteFault: the call failed, timed out, or was still refused after the last pause.
    """
    for pause_s in PAUSES_S:
        try:
            return await _call(rpc, method, params)
        except RpcError as fault:
            if fault.refusal is not EndpointRefusal.RATE:
                raise
            await trio.sleep(min(max(pause_s, fault.rest_s or 0), TIMEOUT_S))
    return await _call(rpc, method, params)


async def _call(rpc: Rpc, method: str, params: Sequence[Any]) -> Any:
    with trio.move_on_after(TIMEOUT_S):
        return await rpc.call(method, params)
    raise RemoteFault(rpc.name, Reason.UNREACHABLE, f"no answer in {TIMEOUT_S:g} s")
