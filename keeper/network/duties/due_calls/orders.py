"""List the fills of a venue's pending orders.

An order executes at an oracle price that was unknown when it was placed. Until it is filled, its
owner can fill it after a favourable move, or let its credit expire. Members therefore fill an
account's whole queue in one transaction. An order that pays less than the full fee, such as a tiny
close, is left to its owner, unless another order waits behind it.
"""

from collections.abc import Iterator

from keeper.network.duties.due_calls.call import Check, DueCall, first_for
from keeper.network.duties.head_logs import Queues
from keeper.settings.network import ChainSpec

MAX_FILLS = 16
"""Fills in one transaction. An owner can queue eight orders, and flows add theirs."""


def fills(spec: ChainSpec, queues: Queues, payee: bytes, fee: int) -> Iterator[DueCall]:
    """Yield a call for each account with pending orders. `fee` is the venue's full fee, µUSD."""
    venue, pays_in_full = spec.contract("Perps") or b"", Check(range(fee))
    for account, (completed, placed) in queues.items():
        if completed < placed:
            yield DueCall(
                spec.id,
                venue,
                "fill",
                (account, payee),
                occasion=completed,
                first=first_for(account) + completed + 1,
                check=pays_in_full if placed == completed + 1 else None,
                times=min(placed - completed, MAX_FILLS),
                urgent=True,
            )
