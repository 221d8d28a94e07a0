"""Schedule one keeper's attempts to relay the outstanding decisions. No I/O or clock.

Relaying is permissionless, so members take turns. The leaf selects the first member, and after
every turn without effect the next one tries too. A turn grows with this member's own backlog on the
chain, because the others have about the same. With fixed turns, all would repeat each other's work.

Each chain has one lane for each `LaneKind`, and no lane waits for another.
"""

import math
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from enum import Enum

from keeper.common.pending_work import SEND_S
from keeper.common.timing.due_queue import DueQueue
from keeper.common.timing.round_robin import TURN_S
from keeper.network.duties.batches import MAX_CALLS
from keeper.snapshot.decisions import Decision
from keeper.transactions.lifecycle import MAX_IN_FLIGHT

MAX_PAUSE_S = 300.0
"""A member pauses for half of a decision's age between attempts, up to this long."""
MAX_MINING_S = 30.0
"""A transaction that takes longer is stuck, and shows nothing about the other members."""
TURN_BLOCKS = 2
"""A turn also lasts this many blocks, up to `MAX_MINING_S`. A slow chain has none within `TURN_S`,
and every member would send the same decision into the same block."""


class LaneKind(Enum):
    """A way of relaying: its name, its unmined transactions, and the decisions in one of them."""

    URGENT = "urgent", MAX_IN_FLIGHT, 1
    SINGLE = "single", MAX_IN_FLIGHT, 1
    """More would wait at the sender, and be simulated twice."""
    BATCHED = "batched", 4, MAX_CALLS
    """The batches of four members then fill a block of 30 million gas."""
    STANDBY = "standby", 1, 1
    """One at a time, so that they delay neither other decisions nor the fills of duties."""

    def __init__(self, _: str, transactions: int, decisions: int) -> None:
        self.transactions, self.decisions = transactions, decisions


@dataclass(slots=True, eq=False)
class PendingDecision:
    """An outstanding decision.

    Args:
        lane: the lane that relays it next.
        turn: how many members go before this one.
        since: when its turns began.
        since_block: its chain's head at that time, or None if that is unknown.
        delay_s: the time by which all members' turns are postponed.
        turn_s: the length of its turns.
        due_at: the time of this keeper's next attempt.
        attempts: how often this keeper has tried, or has found it executed.
        is_charged: whether it has counted against the standby allowance.
        refusal: the cause of the last attempt's failure.
        work_id: identifies its work. A decision that replaces an expired one keeps the id.
        is_done: whether it was executed at the last attempt, or is no longer needed.
        is_inherited: whether its view was final before this relayer began, or was skipped here.
    """

    decision: Decision
    lane: RelayLane
    turn: int
    since: float
    since_block: int | None
    delay_s: float = 0.0
    turn_s: float = 0.0
    due_at: float = math.inf
    attempts: int = 0
    is_charged: bool = False
    refusal: str = ""
    work_id: Hashable = None
    is_done: bool = False
    is_inherited: bool = False

    def lacks_blocks(self, head: int | None, now: float) -> bool:
        """Return whether the members before this one have had too few blocks for their turns."""
        if self.attempts or head is None or self.since_block is None:
            return False
        is_early = now < self.since + self.turn * MAX_MINING_S
        return is_early and head < self.since_block + self.turn * TURN_BLOCKS


@dataclass(slots=True, eq=False)
class RelayLane:
    """The decisions of one chain that are relayed in the same way, by one of `members`."""

    kind: LaneKind
    members: int
    queue: DueQueue[PendingDecision] = field(default_factory=DueQueue)
    own: set[PendingDecision] = field(default_factory=set)
    """The decisions for which this member goes first, until its first attempt has ended."""
    mining_s: float = 0.0
    """How long this member's last batch took to be mined."""

    @property
    def turn_s(self) -> float:
        """The time in which a member can have its own share of the backlog mined."""
        rounds = 1 + len(self.own) // (self.kind.transactions * self.kind.decisions)
        return rounds * max(TURN_S, 2 * min(self.mining_s, MAX_MINING_S))

    def first_attempt_at(self, item: PendingDecision) -> float:
        """Return when this member's first turn begins. Turns never get shorter."""
        item.turn_s = max(item.turn_s, self.turn_s)
        return item.since + item.turn * item.turn_s + item.delay_s

    def expected_s(self, item: PendingDecision) -> float:
        """Return the time in which every member tries a decision and this one learns the result."""
        turn_s = max(item.turn_s, self.turn_s, MAX_MINING_S)
        return SEND_S + 2 * (item.delay_s + self.members * turn_s)

    def record_attempt(self, item: PendingDecision, now: float) -> None:
        """Set the time of the next attempt, which follows the turns of all other members."""
        item.attempts += 1
        item.due_at = now + max(self.members * TURN_S, min((now - item.since) / 2, MAX_PAUSE_S))


def changes(
    before: Sequence[Decision], after: Sequence[Decision]
) -> tuple[list[Decision], list[Decision]]:
    """Return the objects that only `after` has, and those that only `before` has, in their order.

    A view passes its parent's outstanding decisions on as the same objects, so their identities
    are compared. That takes 0.1 µs for each. A state that was decoded again differs in all.
    """
    if before == after:
        return [], []
    old, new = set(map(id, before)), set(map(id, after))
    return [it for it in after if id(it) not in old], [it for it in before if id(it) not in new]
