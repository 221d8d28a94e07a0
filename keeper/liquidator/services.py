"""The components that a node's liquidators, one runner per venue, share."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

import trio

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.transactions.executor import Executor
from keeper.transactions.request import Status
from policies.records.format import Entry

KIND = "liquidation"
"""The kind of policy that a runner asks."""
NOT_SENT = (Status.RECORDED.value, Status.REHEARSED.value)
"""How acts end in shadow and dry mode. Their predicted profit is counted too."""


@dataclass(frozen=True, slots=True)
class RunnerServices:
    """The node's parts that a runner uses.

    Args:
        home: the node's data directory, whose `keeper.toml` has the policy's settings.
        keeper: the address that sends the liquidations, and that pays and is paid.
        record: takes entries for the node's log of decisions and receipts.
        spending_locks: one lock per chain, held while the keeper's own funds are spent.
        guarded: returns the addresses that must not be liquidated.
        on_price: called with a venue's name when one of its prices was pushed.
    """

    home: Path
    store: Store
    executor: Executor
    keeper: bytes
    record: Callable[[Entry], None]
    metrics: Metrics
    spending_locks: Mapping[int, trio.Lock]
    guarded: Callable[[], Collection[bytes]] = frozenset
    on_price: Callable[[str], None] = lambda _: None
