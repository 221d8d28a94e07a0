"""What is to be done on a chain, and what became of it.

    Intent ──▶ ledger ──▶ lane ──▶ chain ──▶ Outcome

An intent holds no nonce, fee or key: its lane owns those. Its key is the task's id: bringing the
same intent again joins the first one, so nothing is done twice.
"""

from dataclasses import dataclass
from enum import StrEnum

from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, Wei

FIRST_TIME = 1 << 30
"""Deadlines from here on are times (2004), smaller ones the numbers of blocks: those that stand in
ledgers of the first release, and what contracts count in blocks."""


def passed(deadline: int, number: int, timestamp: int) -> bool:
    """Return whether a block's number or time has reached a deadline."""
    return (timestamp if deadline >= FIRST_TIME else number) >= deadline


class SenderRole(StrEnum):
    """Each lane has its own account, so a stuck one delays only itself."""

    URGENT = "urgent"
    SETTLEMENT = "settlement"
    HOUSEKEEPING = "housekeeping"


class Mode(StrEnum):
    """How far an intent may go; `modes.equip` is where it is decided."""

    OFF = "off"
    SHADOW = "shadow"
    DRY = "dry"
    LIVE = "live"


@dataclass(frozen=True, slots=True)
class Effect:
    """A read that shows whether the intent's effect is on the chain already.

    Args:
        to: contract asked.
        data: call data.
        expect: what it returns once the effect is there.
    """

    to: bytes
    data: bytes
    expect: bytes


@dataclass(frozen=True, slots=True)
class Intent:
    """One transaction wanted.

    Args:
        key: task id and idempotency key, 1 to 64 bytes.
        chain: where.
        lane: whose account sends it.
        to: contract, 20 bytes.
        data: call data.
        deadline: unix seconds by the chain's clock after which it must not be mined any more;
            fixed once, never moved. One below `FIRST_TIME` is a block's number.
        fee_cap: the most that may be spent on gas, from the task's value.
        value: native coin sent along.
        why: one sentence for the operator.
        effect: shows after a crash whether it was done; None where the hashes are enough.
        cap_usd: dollars that stand for `fee_cap` where the coin's price is known; 0 for none.
        sender: who it is rehearsed as in a mode that opens no key.
        code: what is thought to stand at `to` in such a mode, where the chain has nothing yet.
        gas: the gas limit of a call that depends on an earlier one of `submit_together`, and
            therefore cannot be estimated.
        urgent: offer the fees of the urgent sender, whichever account sends it.
    """

    key: bytes
    chain: ChainId
    lane: SenderRole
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
    gas: int = 0
    urgent: bool = False

    def __post_init__(self) -> None:
        if not 1 <= len(self.key) <= 64:
            raise ValueError(f"key has {len(self.key)} bytes, needs 1 to 64")
        if len(self.to) != 20:
            raise ValueError(f"to has {len(self.to)} bytes, needs 20")
        if self.value < 0 or self.fee_cap < 0:
            raise ValueError("value and fee cap cannot be negative")

    @property
    def digest(self) -> bytes:
        """Return what must be equal for two intents of one key to be the same."""
        fixed = f"{self.chain}|{self.lane.value}|{self.value}|{self.deadline}|"
        return keccak(fixed.encode() + self.to + self.data)


class TaskState(StrEnum):
    """Where a task is; the arrows are in `ledger.py`."""

    PLANNED = "planned"
    SIGNED = "signed"
    SENT = "sent"
    MINED = "mined"
    FINAL = "final"
    DROPPED = "dropped"
    SUPERSEDED = "superseded"


CLOSED = frozenset({TaskState.FINAL, TaskState.DROPPED, TaskState.SUPERSEDED})


class Status(StrEnum):
    """What a submitter is told."""

    SUCCEEDED = "succeeded"
    REVERTED = "reverted"
    DROPPED = "dropped"
    SUPERSEDED = "superseded"
    REHEARSED = "rehearsed"
    RECORDED = "recorded"
    REFUSED = "refused"


@dataclass(frozen=True, slots=True)
class TaskOutcome:
    """The end of a task.

    Args:
        status: SUCCEEDED only with a receipt of a transaction that did not revert.
        reason: why not, where it did not.
        transaction: hash of the one that was mined, or empty.
        block: number of the block it was mined in, or 0.
        block_hash: its hash, or empty.
        fee: what was paid for gas, of whichever attempt was mined.
        detail: the values.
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
        """Return whether the effect happened through us."""
        return self.status is Status.SUCCEEDED
