"""Terminal events, and the records that are pruned with them.

    LeafUsed, Executed, Slashed, …      logged once and never replaced
    Finished(leaf)  ─▶ Queued(leaf, …)     Closed(order) ─▶ Open(order)
    Settled(flow)   ─▶ Prepared(flow, …)   Paid(flow, i) ─▶ Prepared(flow, i)

A terminal event ends the contract's records whose arguments begin with the event's own. An
account table that folds prunes both once the agreed state includes them
(keeper/chain/index/table.py). So a rule may read an event of `TERMINAL_EVENTS` in the view that
includes it, but not in a later view.
"""

from collections.abc import Mapping

from keeper.common.hashing import type_hash
from keeper.contracts.records.awards import EXECUTED, NO_SHOW, VOIDED
from keeper.contracts.records.bonds import SLASHED
from keeper.contracts.records.committee import FALSE_HEAD
from keeper.contracts.records.escrow import COMPENSATED, PAID, PREPARED, REFUNDED, SETTLED
from keeper.contracts.records.events import GIVEN, LEAF_USED
from keeper.contracts.records.intents import CLOSED, OPEN
from keeper.contracts.records.vault import FINISHED, QUEUED, STOPPED

HEADS = frozenset(
    {type_hash("Headed(uint64,uint32,bytes32)"), type_hash("Accepted(uint64,uint32,bytes32)")}
)
"""Headers that were posted: no rule reads them."""
ENDS: Mapping[bytes, bytes] = {
    FINISHED: QUEUED,
    STOPPED: QUEUED,
    CLOSED: OPEN,
    SETTLED: PREPARED,
    PAID: PREPARED,
}
"""Event → the event whose records end with it."""
TERMINAL_EVENTS = HEADS | ENDS.keys() | {
    LEAF_USED, GIVEN, EXECUTED, NO_SHOW, VOIDED, SLASHED, FALSE_HEAD, REFUNDED, COMPENSATED,
}  # fmt: skip
"""All terminal events."""
