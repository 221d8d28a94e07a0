"""Decide the next step of one signed task from what the chain shows. This module is pure.

                          a receipt              that is final
    signed/sent ────────────────────────▶ mined ─┬────────────▶ final         of the action
        │  ▲ no receipt any more: reorg ──┘      └────────────▶ superseded    of the cancellation
        │  └─ unknown to all nodes: send the same bytes again
        ├─ refused, or more than the account can pay: sign it again at the market fee
        ├─ next in line and stuck, or below the base fee: replace it with a higher offer
        ├─ held by a private relay and would now revert: release its nonce to the next task
        ├─ past its deadline: cancel it with a self-transfer of the same nonce
        └─ its nonce was used by another transaction in a final block: superseded

An unknown outcome is not a failure: a task without a receipt is closed only by a final block.
"""

from dataclasses import dataclass, replace

from keeper.chain.port import Fees, Receipt
from keeper.chain.rejections import Rejection
from keeper.common.reasons import Reason
from keeper.common.units import Wei, ppm_ceil
from keeper.transactions.fees import (
    FeeOffer,
    FeeSchedule,
    affordable,
    bump,
    cost,
    first_offer,
    gas_limit,
    min_bump,
)
from keeper.transactions.ledger import Attempt, LedgerTask, NonceReleased, StateChange
from keeper.transactions.request import TaskState, deadline_passed

OUT_OF_GAS = "the transaction ran out of gas"
MAX_IN_FLIGHT = 16
"""Unmined transactions per sender. This is reth's limit per account, the lowest of all clients.

Flood: each account with $100 can cause a member's transactions. The smallest firings and fills are
sent last.
"""
_QUICK_ATTEMPTS, _MAX_REPLACE_WAIT_S = 3, 30
"""After this many attempts, the wait before the next doubles up to this limit. An offer above the
base fee that is still not mined rather shows a lagging endpoint or a halted sequencer, and each
attempt costs one more call in every round."""
_RELAY_RETRY_MS = 12_000
"""After the quick attempts, a relay that fails gets a new one this often."""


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
        blocked_cap: the largest fee cap among the later tasks that can pay the base fee. For a
            task that is not urgent, only the urgent ones count.
        rejection: why the last broadcast of the newest attempt failed, if it did.
        spendable: the balance less the cost of the account's earlier unmined transactions, or None
            if it was not read.
        data_gas: after the rejection `GAS_TOO_LOW`, a new estimate of the gas that its data alone
            needs, or 0 if there is none.
        is_relayed: whether the newest attempt goes to private relays.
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
    blocked_cap: int = 0
    rejection: Rejection | None = None
    spendable: int | None = None
    data_gas: int = 0
    is_relayed: bool = False

    @property
    def is_pending(self) -> bool:
        """Whether there is evidence that some node holds the newest attempt."""
        return self.known or self.accepted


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
    """Sign the same action again with another offer."""

    offer: FeeOffer
    gas: int


@dataclass(frozen=True, slots=True)
class Cancel:
    """Sign a self-transfer that takes the nonce; chains differ in the gas it needs."""

    offer: FeeOffer


Action = NoAction | RecordChange | Resend | Replace | Cancel


def decide(task: LedgerTask, observed: ChainObservation, schedule: FeeSchedule) -> Action:
    """Return the next action for a signed task."""
    if observed.receipt is not None:
        return _mined(task, observed.receipt, observed)
    if task.state is TaskState.MINED:
        return RecordChange(
            StateChange(task.request.key, TaskState.SENT, detail="its block was retracted")
        )
    assert task.nonce is not None, "a signed task has a nonce"
    if observed.nonce_final > task.nonce:
        return RecordChange(StateChange(task.request.key, TaskState.SUPERSEDED, Reason.NONCE_TAKEN))
    if observed.nonce > task.nonce:
        return NoAction()  # the nonce is used: wait for our receipt, or for finality
    if task.released:
        return _released(task, task.nonce, observed, schedule)
    if observed.would_revert:
        return RecordChange(NonceReleased(task.request.key, observed.would_revert))
    return _pending(task, observed, schedule)


def _released(
    task: LedgerTask, nonce: int, observed: ChainObservation, schedule: FeeSchedule
) -> Action:
    """Return the action for a task that has released its nonce.

    It is cancelled only if no other task has taken the nonce, and either the gap blocks later
    nonces or the deadline has passed.
    """
    blocks_others = any(other > nonce for other in observed.held_nonces)
    expired = deadline_passed(task.request.deadline, observed.head, observed.time)
    if nonce not in observed.held_nonces and (blocks_others or expired):
        return _cancellation(task, observed, schedule)
    return NoAction()


def _mined(task: LedgerTask, receipt: Receipt, observed: ChainObservation) -> Action:
    final = receipt.block.number <= observed.final
    key = task.request.key
    mined = [attempt for attempt in task.attempts if attempt.hash == receipt.transaction]
    reason = None if receipt.succeeded else Reason.REVERTED
    end, detail = TaskState.FINAL, ""
    # Each nested call keeps back 1/64 of its gas, so such a revert uses a little less than all.
    if reason and any(8 * receipt.gas_used > 7 * attempt.gas for attempt in mined):
        detail = OUT_OF_GAS
    if any(attempt.cancels for attempt in mined):
        reason, end, detail = Reason.PAST_DEADLINE, TaskState.SUPERSEDED, "cancelled"
    if task.state is not TaskState.MINED or task.outcome.block_hash != receipt.block.hash:
        return RecordChange(StateChange(key, TaskState.MINED, reason, detail, receipt))
    return RecordChange(StateChange(key, end, reason, detail, receipt)) if final else NoAction()


def _pending(task: LedgerTask, observed: ChainObservation, schedule: FeeSchedule) -> Action:
    last = task.attempts[-1]
    if deadline_passed(task.request.deadline, observed.head, observed.time) and not last.cancels:
        return _cancellation(task, observed, schedule)
    is_below_base = last.offer.max_fee < observed.market.base
    # A task that is not worth the fee gives way to a much more valuable one behind it.
    blocks_others = is_below_base and observed.blocked_cap > 2 * task.request.fee_cap
    if (
        blocks_others
        and not last.cancels
        and _outbid(task, replace(observed, spendable=None), schedule) is None
    ):
        return _cancellation(task, observed, schedule)
    if not observed.is_pending:
        if signed_again := _after_refusal(task, observed, schedule):
            return signed_again
        if not is_below_base:
            has_failed_at_relay = observed.is_relayed and observed.rejection is not None
            return _other_bytes(task, observed) if has_failed_at_relay else Resend(last)
    wait_s = schedule.replace_after  # the setting is a minimum both in blocks and in seconds
    if not is_below_base:
        doublings = max(0, len(task.attempts) - _QUICK_ATTEMPTS)
        wait_s = max(wait_s, min(wait_s << doublings, _MAX_REPLACE_WAIT_S))
    wait_blocks = max(schedule.replace_after, wait_s * 1000 // observed.block_ms)
    if observed.head - last.block >= wait_blocks and (
        observed.nonce == task.nonce or is_below_base
    ):
        outbid = _outbid_cancel if last.cancels else _outbid
        action = outbid(task, observed, schedule)
        if action is not None:
            return action
    return Resend(last) if not observed.known else NoAction()


def _other_bytes(task: LedgerTask, observed: ChainObservation) -> Replace | NoAction:
    """Return the newest attempt with an offer of one wei less, or wait during a relay's outage.

    A relay answers bytes that it has seen with success, and does not forward them.
    """
    last = task.attempts[-1]
    waited_ms = (observed.head - last.block) * observed.block_ms
    if len(task.attempts) >= _QUICK_ATTEMPTS and waited_ms < _RELAY_RETRY_MS:
        return NoAction()
    max_fee = Wei(max(0, last.offer.max_fee - 1))
    return Replace(FeeOffer(min(last.offer.tip, max_fee), max_fee), last.gas)


def _cancellation(task: LedgerTask, observed: ChainObservation, schedule: FeeSchedule) -> Cancel:
    """Return the first cancellation, which need not outbid a transaction that nodes refuse."""
    is_refused = observed.rejection is not None or _exceeds_balance(task, observed)
    if is_refused and not observed.is_pending:
        return Cancel(first_offer(schedule, observed.market))
    return Cancel(bump(schedule, observed.market, task.attempts[-1].offer))


def _after_refusal(
    task: LedgerTask, observed: ChainObservation, schedule: FeeSchedule
) -> Replace | Cancel | None:
    """Return a transaction that avoids the cause of the newest one's refusal, if there is one.

    It has the same nonce, so it is safe even if some node has accepted the refused one after all.
    """
    last, market = task.attempts[-1], observed.market
    offer, gas = first_offer(schedule, market), last.gas
    if observed.rejection is Rejection.UNDERPRICED:
        return (_outbid_cancel if last.cancels else _outbid)(task, observed, schedule)
    if observed.rejection is Rejection.GAS_TOO_LOW:
        # A node accepts any limit that covers the data, even if the call then runs out of gas.
        gas = gas_limit(gas, gas + ppm_ceil(observed.data_gas, schedule.gas_ppm))
    elif _exceeds_balance(task, observed):
        pass
    elif observed.rejection in (Rejection.NO_FUNDS, Rejection.OVERPRICED):  # by an unknown amount
        lowest = market.base + offer.tip
        offer = FeeOffer(offer.tip, Wei(min(offer.max_fee, (lowest + last.offer.max_fee) // 2)))
        if min_bump(schedule, offer).max_fee > last.offer.max_fee:
            return None
    elif observed.rejection is None or 2 * offer.max_fee > last.offer.max_fee:
        return None
    if last.cancels:
        return Cancel(offer)
    lowered = affordable(offer, gas, task.request.fee_cap, _for_gas(task, observed), market)
    if isinstance(lowered, Reason) or (lowered, gas) == (last.offer, last.gas):
        return None
    return Replace(lowered, gas)


def _for_gas(task: LedgerTask, observed: ChainObservation) -> int | None:
    """Return the wei that the newest attempt, or one that replaces it, can spend on gas."""
    if observed.spendable is None or task.attempts[-1].cancels:
        return observed.spendable
    return observed.spendable - task.request.value


def _exceeds_balance(task: LedgerTask, observed: ChainObservation) -> bool:
    last, wei = task.attempts[-1], _for_gas(task, observed)
    return wei is not None and cost(last.offer, last.gas, observed.market) > wei


def fee_obstacle(
    task: LedgerTask, observed: ChainObservation, schedule: FeeSchedule
) -> Reason | None:
    """Return NO_GAS or OVER_CAP if an unmined task can neither be mined nor be replaced now."""
    last, market = task.attempts[-1], observed.market
    if last.offer.max_fee >= market.base and (
        observed.is_pending or not _exceeds_balance(task, observed)
    ):
        return None
    offer = first_offer(schedule, market)
    cap = cost(offer, last.gas, market) if last.cancels else task.request.fee_cap
    result = affordable(offer, last.gas, cap, _for_gas(task, observed), market)
    return result if isinstance(result, Reason) else None


def _outbid(task: LedgerTask, observed: ChainObservation, schedule: FeeSchedule) -> Replace | None:
    """Return a higher offer for the action, if the cap and balance allow one that nodes accept."""
    last, market = task.attempts[-1], observed.market
    wanted, minimum = bump(schedule, market, last.offer), min_bump(schedule, last.offer)
    offer = affordable(wanted, last.gas, task.request.fee_cap, _for_gas(task, observed), market)
    if isinstance(offer, Reason) or offer.max_fee < minimum.max_fee or offer.tip < minimum.tip:
        return None
    return Replace(offer, last.gas)


def _outbid_cancel(
    task: LedgerTask, observed: ChainObservation, schedule: FeeSchedule
) -> Cancel | None:
    """Return a higher offer for the cancellation, up to the cap or to the market price.

    A nonce that is never freed blocks its sender, and an expired action must not be mined later.
    The limit keeps repeated fee bumps from growing without bound.
    """
    offer = bump(schedule, observed.market, task.attempts[-1].offer)
    market = first_offer(schedule, observed.market).max_fee
    ceiling = max(task.request.fee_cap // task.attempts[-1].gas, market)
    return Cancel(offer) if offer.max_fee <= ceiling else None
