"""Repeat a read that a Bitcoin daemon failed to answer.

A busy daemon answers HTTP 503 while its RPC queue is full, and a proxy may drop a connection.
"""

from collections.abc import Awaitable, Callable

import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason

RETRY_DELAYS_S = (0.05, 0.25)
"""The pause before each repetition. There are few, because other daemons wait for their turn."""


async def with_retries[T](read: Callable[[], Awaitable[T]]) -> T:
    """Return the result of a read, which is repeated if it gets no answer.

    Raises:
        RemoteFault: the last attempt got no answer either, or an answer was an error or invalid.
    """
    for delay_s in RETRY_DELAYS_S:
        try:
            return await read()
        except RemoteFault as fault:
            if fault.reason is not Reason.ENDPOINT_DOWN:
                raise
        await trio.sleep(delay_s)
    return await read()
