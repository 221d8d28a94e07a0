"""Decide the next step of one signed task from what the chain shows. This module is pure.

A task is one request to send a transaction. Its attempts are the transactions signed for it, which
share a nonce, and an offer is an attempt's fees. The intent is the request itself, the ledger is
the database of tasks, and the schedule holds the sender's fee settings.

                          a receipt              that is final
    signed/sent ────────────────────────▶ mined ─┬────────────▶ final         of the action
        │  ▲ no receipt any more: reorg ──┘      └────────────▶ superseded    of the cancellation
        │  └─ unknown to all nodes: send the same bytes again
        ├─ next in line and stuck, or below the base fee: replace it with a higher offer
        ├─ held by a private relay and would now revert: release its nonce to the next task
        ├─ past its deadline: cancel it with a self-transfer of the same nonce
        └─ its nonce was used by another transaction in a final block: superseded

An unknown outcome is not a failure: a task without a receipt is closed only by a final block.
"""

from dataclasses import dataclass

from keeper.chain.port import Fees, Receipt
from keeper.common.reasons import Reason
from keeper.transactions.fees import FeeOffer, Schedule, bump, first_offer, min_bump, within_cap
from keeper.transactions.ledger import Attempt, LedgerTask, NonceReleased, StateChange
from keeper.transactions.request import TaskState, deadline_passed

MAX_IN_FLIGHT = 16
"""Unmined transactions per sender. This is reth's limit per account, the lowest of all clients."""


@dataclass(frozen=True, slots=True)
class ChainObservation:
    """The chain's current state as it concerns one task.

    Args:
        head: the newest agreed block number.
        time: that block's timestamp in unix seconds.
        final: the newest final block number.
        nonce: the number of the account's transactions that are mined at the head.
        nonce_final: how many of those are known to be final.
        receipt: the receipt of the attempt that is mined on the current chain, if any.
        known: whether some node has the newest attempt.
        market: the current fees.
        block_ms: the block time.
        accepted: whether the last broadcast of the newest attempt was accepted. An endpoint may not
            show pending transactions: it may balance several nodes, and rollups have no mempool.
        would_revert: why it would now revert, if a private relay holds it; otherwise empty.
        held_nonces: the nonces of the account's open tasks, except those offered to other tasks.
    """

    head: int
    time: int
    final: int
    nonce: int
    nonce_final: int
    receipt: Receipt | None
    known: bool
    market: Fees
    block_ms: int
    accepted: bool = False
    would_revert: str = ""
    held_nonces: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class NoAction:
    """Nothing to do."""


@dataclass(frozen=True, slots=True)
class RecordChange:
    """Write this into the ledger."""

    change: StateChange | NonceReleased


@dataclass(frozen=True, slots=True)
class Resend:
    """Broadcast these bytes again."""

    attempt: Attempt


@dataclass(frozen=True, slots=True)
class Replace:
    """Sign the same action again with a higher offer."""

    offer: FeeOffer
    gas: int


@dataclass(frozen=True, slots=True)
class Cancel:
    """Sign a self-transfer that takes the nonce; chains differ in the gas it needs."""

    offer: FeeOffer


Action = NoAction | RecordChange | Resend | Replace | Cancel


def decide(task: LedgerTask, observed: ChainObservation, schedule: Schedule) -> Action:
    """Return the next action for a signed task."""
    if observed.receipt is not None:
        return _mined(task, observed.receipt, observed)
    if task.state is TaskState.MINED:
        return RecordChange(
            StateChange(task.intent.key, TaskState.SENT, detail="its block was retracted")
        )
    assert task.nonce is not None, "a signed task has a nonce"
    if observed.nonce_final > task.nonce:
        return RecordChange(StateChange(task.intent.key, TaskState.SUPERSEDED, Reason.NONCE_TAKEN))
    if observed.nonce > task.nonce:
        return NoAction()  # the nonce is used: wait for our receipt, or for finality
    if task.released:
        return _released(task, task.nonce, observed, schedule)
    if observed.would_revert:
        return RecordChange(NonceReleased(task.intent.key, observed.would_revert))
    return _pending(task, observed, schedule)


def _released(
    task: LedgerTask, nonce: int, observed: ChainObservation, schedule: Schedule
) -> Action:
    """Return the action for a task that has released its nonce.

    It is cancelled only if no other task has taken the nonce, and either the gap blocks later
    nonces or the deadline has passed.
    """
    blocks_others = any(other > nonce for other in observed.held_nonces)
    expired = deadline_passed(task.intent.deadline, observed.head, observed.time)
    if nonce not in observed.held_nonces and (blocks_others or expired):
        return Cancel(bump(schedule, observed.market, task.attempts[-1].offer))
    return NoAction()


def _mined(task: LedgerTask, receipt: Receipt, observed: ChainObservation) -> Action:
    final = receipt.block.number <= observed.final
    key = task.intent.key
    cancels = any(
        attempt.cancels for attempt in task.attempts if attempt.hash == receipt.transaction
    )
    reason = None if receipt.succeeded else Reason.REVERTED
    end, detail = TaskState.FINAL, ""
    if cancels:
        reason, end, detail = Reason.PAST_DEADLINE, TaskState.SUPERSEDED, "cancelled"
    if task.state is not TaskState.MINED or task.outcome.block_hash != receipt.block.hash:
        return RecordChange(StateChange(key, TaskState.MINED, reason, detail, receipt))
    return RecordChange(StateChange(key, end, reason, detail, receipt)) if final else NoAction()


def _pending(task: LedgerTask, observed: ChainObservation, schedule: Schedule) -> Action:
    last = task.attempts[-1]
    age = observed.head - last.block
    is_next = observed.nonce == task.nonce
    if deadline_passed(task.intent.deadline, observed.head, observed.time) and not last.cancels:
        return Cancel(bump(schedule, observed.market, last.offer))
    if not (observed.known or observed.accepted) and last.offer.max_fee >= observed.market.base:
        return Resend(last)
    # The setting is a minimum both in blocks and in seconds.
    replace_after = max(schedule.replace_after, schedule.replace_after * 1000 // observed.block_ms)
    if age >= replace_after and (is_next or last.offer.max_fee < observed.market.base):
        outbid = _outbid_cancel if last.cancels else _outbid
        action = outbid(task, observed, schedule)
        if action is not None:
            return action
    return Resend(last) if not observed.known else NoAction()


def _outbid(task: LedgerTask, observed: ChainObservation, schedule: Schedule) -> Replace | None:
    """Return a higher offer for the action, if its cap allows one that nodes accept."""
    last = task.attempts[-1]
    offer = bump(schedule, observed.market, last.offer)
    affordable = within_cap(offer, last.gas, task.intent.fee_cap, observed.market)
    minimum = min_bump(schedule, last.offer)
    if affordable is None or affordable.max_fee < minimum.max_fee:
        return None
    return Replace(affordable, last.gas)


def _outbid_cancel(
    task: LedgerTask, observed: ChainObservation, schedule: Schedule
) -> Cancel | None:
    """Return a higher offer for the cancellation, up to the cap or to the market price.

    A nonce that is never freed blocks its sender, and an expired action must not be mined later.
    The limit keeps repeated fee bumps from growing without bound.
    """
    offer = bump(schedule, observed.market, task.attempts[-1].offer)
    market = first_offer(schedule, observed.market).max_fee
    ceiling = max(task.intent.fee_cap // task.attempts[-1].gas, market)
    return Cancel(offer) if offer.max_fee <= ceiling else None
