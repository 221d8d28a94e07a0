"""Transaction requests and their outcomes.

    TransactionRequest ──▶ ledger ──▶ sender ──▶ chain ──▶ TaskOutcome

A request has no nonce, fee offer or private key; its sender, one of the keeper's accounts, supplies
those. Once stored in the ledger, a database, it is a task, and its `key` is the task's id.
Submitting the same request again joins the first task, so nothing is executed twice.
"""

from dataclasses import dataclass, field
from enum import StrEnum

from keeper.chain.gas_estimates import CallKind
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, Wei

MIN_TIMESTAMP = 1 << 30
"""Deadlines from this value (a date in 2004) are unix times, and smaller ones are block numbers.
Block numbers occur in ledgers of the first release, and where a contract counts in blocks.
"""


def deadline_passed(deadline: int, number: int, timestamp: int) -> bool:
    """Return whether a block's number or time has reached a deadline."""
    return (timestamp if deadline >= MIN_TIMESTAMP else number) >= deadline


class SenderRole(StrEnum):
    """Each role has its own account, so that a stuck transaction delays only that role."""

    URGENT = "urgent"
    """The operator's own account. It liquidates and hedges, with the highest fees."""
    SETTLEMENT = "settlement"
    """Relays sealed decisions, fills orders, and sends the guard's transactions."""
    HOUSEKEEPING = "housekeeping"
    """Reserved for work that can wait; no duty uses it. Its fees rise most slowly."""


class Mode(StrEnum):
    """Whether requests are refused (off), logged (shadow), simulated (dry) or sent (live)."""

    OFF = "off"
    SHADOW = "shadow"
    DRY = "dry"
    LIVE = "live"


@dataclass(frozen=True, slots=True)
class Effect:
    """A read that shows whether the request has already taken effect on the chain.

    Args:
        to: the contract to call.
        data: call data.
        expect: the return data once the request has taken effect.
    """

    to: bytes
    data: bytes
    expect: bytes


@dataclass(frozen=True, slots=True)
class TransactionRequest:
    """A request for one transaction.

    Args:
        key: task id and idempotency key, 1 to 64 bytes.
        chain: the chain to send on.
        role: the sender role whose account sends it.
        to: contract, 20 bytes.
        data: call data.
        deadline: the block time, in unix seconds, after which it must not be mined. It never
            changes. A value below `MIN_TIMESTAMP` is a block number.
        fee_cap: the maximum gas cost, derived from the task's value. If a task that is not urgent
            blocks an urgent one, it may also spend a share of that task's cap.
        value: native token sent along.
        why: one sentence for the operator.
        effect: shows after a crash whether it was executed; None if the hashes are enough.
        cap_usd: replaces `fee_cap` when the native token's price is known; 0 for none.
        sender: the account to simulate from, in a mode that loads no key.
        code: a code override for `to` in such a mode, if the contract is not deployed yet.
        kind, bridge: the kind of call and its bridge contract, if any. Its receipt updates the gas
            estimate for these.
        urgent: offer the fees of the urgent sender, whichever account sends it, and sign it before
            other waiting tasks. It is cancelled early if its cap blocks a more valuable task, so
            its submitter must try again.
        exclusive: no other keeper may send it now, so its position within a block is irrelevant.
        min_gas: the least gas limit, for a call that can need more than its estimate when mined.
        policy: the kind of policy that the income ledger charges with its gas.
        stake_uusd: the value of a call that outsiders can cause in any number. Such tasks are
            signed by value, in turn with the others, and never first. It is not stored.
    """

    key: bytes
    chain: ChainId
    role: SenderRole
    to: bytes
    data: bytes
    deadline: int
    fee_cap: Wei
    value: int = 0
    why: str = ""
    effect: Effect | None = None
    cap_usd: int = 0
    sender: bytes = bytes(20)
    code: bytes = b""
    kind: CallKind | None = None
    bridge: bytes = b""
    urgent: bool = False
    exclusive: bool = False
    min_gas: int = 0
    policy: str = ""
    stake_uusd: int | None = field(default=None, compare=False)

    def __post_init__(self) -> None:
        if not 1 <= len(self.key) <= 64:
            raise ValueError(f"key has {len(self.key)} bytes, needs 1 to 64")
        if len(self.to) != 20:
            raise ValueError(f"to has {len(self.to)} bytes, needs 20")
        if self.value < 0 or self.fee_cap < 0:
            raise ValueError("value and fee cap cannot be negative")

    @property
    def digest(self) -> bytes:
        """Return a digest that shows whether two requests with the same key are the same."""
        fixed = f"{self.chain}|{self.role.value}|{self.value}|{self.deadline}|"
        return keccak(fixed.encode() + self.to + self.data)


class TaskState(StrEnum):
    """The state of a task; `ledger.py` shows the transitions."""

    PLANNED = "planned"
    SIGNED = "signed"
    SENT = "sent"
    MINED = "mined"
    FINAL = "final"
    DROPPED = "dropped"
    """Closed before anything was signed."""
    SUPERSEDED = "superseded"
    """A cancellation or another transaction used its nonce, or its effect was already on chain."""


CLOSED_STATES = frozenset({TaskState.FINAL, TaskState.DROPPED, TaskState.SUPERSEDED})


class Status(StrEnum):
    """The result reported to the submitter."""

    SUCCEEDED = "succeeded"
    REVERTED = "reverted"
    DROPPED = "dropped"
    SUPERSEDED = "superseded"
    REHEARSED = "rehearsed"
    """Simulated and not sent, as in dry mode."""
    RECORDED = "recorded"
    """Accepted and not mined yet. In shadow mode this is the final status."""
    REFUSED = "refused"
    """Not stored, because the mode is off or the first simulation reverted."""


@dataclass(frozen=True, slots=True)
class TaskOutcome:
    """The outcome of a task.

    Args:
        status: SUCCEEDED only with a receipt of a transaction that did not revert.
        reason: why the task did not succeed.
        transaction: hash of the mined transaction, or empty.
        block: number of the block it was mined in, or 0.
        block_hash: its hash, or empty.
        fee: the gas cost of the attempt that was mined.
        detail: the values behind the reason.
    """

    key: bytes
    status: Status
    reason: Reason | None = None
    transaction: bytes = b""
    block: int = 0
    block_hash: bytes = b""
    fee: int = 0
    detail: str = ""

    @property
    def succeeded(self) -> bool:
        """Return whether this keeper's transaction caused the effect."""
        return self.status is Status.SUCCEEDED

    @property
    def failure(self) -> str:
        """Why the task did not succeed, or an empty string."""
        return "" if self.succeeded else self.detail or self.status.value


@dataclass(frozen=True, slots=True)
class Obstacle:
    """Why an open task is not on its way into a block.

    Args:
        chain: the task's chain.
        reason: NO_GAS, OVER_CAP, TX_REFUSED, or ENDPOINT_DOWN if the chain cannot be read or the
            result of the broadcast is unknown.
        detail: one clause for the operator.
    """

    chain: ChainId
    reason: Reason
    detail: str
