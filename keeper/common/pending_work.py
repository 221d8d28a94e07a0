"""The one way in which a component tells the operator which work it has not finished.

Work is *pending* from the time at which it may be done until its effect exists, so a scheduled wait
is not pending. It is *overdue* once it has been pending for longer than its expected time. A
periodic check is pending while it has no current result. `keeper.node.monitoring.overdue` measures
the ages and raises the alerts.
"""

from collections.abc import Hashable, Iterable
from typing import NamedTuple, Protocol

from keeper.common.condition import Remedy
from keeper.common.units import ChainId

CHECK_ENDPOINTS = Remedy("Check the endpoints and the gas:", "keeper doctor")
READ_S = 60.0
"""The expected time of a read that is repeated until it succeeds."""
SEND_S = 120.0
"""The expected time of a transaction, from the end of the members' turns until it is mined."""


class PendingWork(NamedTuple):
    """One request, decision, transfer, due call or periodic check.

    Args:
        name: its kind as a singular noun, such as "withdrawal". It is one of a fixed set of names.
        chain: where its effect belongs.
        id: identifies it among the work of that name and chain, also across attempts.
        expected_s: how long it may be pending.
        cause: why the last attempt failed. If it is empty, an earlier cause stays.
        about: the account, message or payment that it concerns, if there is one.
        remedy: what the operator can do.
    """

    name: str
    chain: ChainId
    id: Hashable
    expected_s: float
    cause: str = ""
    about: bytes = b""
    remedy: Remedy = CHECK_ENDPOINTS


class Worker(Protocol):
    """A component that has pending work."""

    def pending(self) -> Iterable[PendingWork]:
        """Return the pending work. It is called every few seconds, so it must not wait or send."""
        ...


def pending_read(
    name: str, chain: ChainId, cause: str, remedy: Remedy = CHECK_ENDPOINTS
) -> PendingWork:
    """Return a periodic read of a chain that has failed, or that has no first result yet."""
    return PendingWork(name, chain, id=None, expected_s=READ_S, cause=cause, remedy=remedy)
