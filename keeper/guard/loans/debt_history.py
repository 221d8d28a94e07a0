"""Read how one borrower's debts changed, from the logs of a lending market."""

from collections.abc import Sequence
from typing import Protocol, runtime_checkable

import structlog
import trio

from keeper.chain.port import Chain, Log
from keeper.common.errors import RemoteFault
from keeper.common.schedule import URGENT
from keeper.guard.port import DebtChange

logger = structlog.get_logger(__name__)

SEARCH_S = 10.0
"""Bounds a search, because a stop loss is held while it runs."""
MAX_QUERIES = 200
"""Bounds the billed requests. At ten blocks a query, these cover 67 minutes on Base."""


@runtime_checkable
class DebtEvents(Protocol):
    """A market that can decode its borrow, repay and liquidation events. A plug-in's cannot."""

    chain: Chain
    contract: bytes

    @property
    def debt_topics(self) -> Sequence[bytes]:
        """The first topics of these events."""
        ...

    def debt_change(self, log: Log, owner: bytes) -> DebtChange | None:
        """Return what an event added to an owner's debt, or None if it concerns another loan."""
        ...


async def read_debt_changes(
    market: DebtEvents, owner: bytes, first: int, last: int
) -> list[DebtChange] | None:
    """Return the changes in blocks first..last in order, or None if the bounds do not allow it."""
    chain, end, failures = market.chain, None, 0
    changes: list[DebtChange] = []
    with trio.move_on_after(SEARCH_S):
        for _ in range(MAX_QUERIES):
            try:
                end = end or (await chain.by_number([last]))[0].ref
                reached, logs = await chain.span([market.contract], first, end, market.debt_topics)
            except RemoteFault:
                end, failures = None, failures + 1
                await trio.sleep(URGENT.pause_s(failures))
                continue
            except Exception as error:  # noqa: BLE001 the guard must continue without the logs
                logger.warning("guard_waits", work="search for a repayment", error=repr(error))
                return None
            changes += filter(None, (market.debt_change(log, owner) for log in logs))
            if reached >= last:
                return changes
            first = reached + 1
    return None


def data_word(log: Log, index: int) -> int:
    """Return one of an event's arguments that are not indexed."""
    return int.from_bytes(log.data[32 * index : 32 * (index + 1)], "big")
