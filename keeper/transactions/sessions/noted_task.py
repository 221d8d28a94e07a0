"""Present a command's note to `lifecycle.decide` as a task. This module is pure.

A command's task has no deadline, so the lifecycle never cancels it. The command cannot wait for
finality either: it gives a nonce up for lost once two checks in a row have found it used.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from keeper.chain.port import Fees, Header
from keeper.common.hashing import keccak
from keeper.common.units import Wei
from keeper.transactions.fees import FeeSchedule
from keeper.transactions.ledger import Attempt, LedgerTask
from keeper.transactions.lifecycle import ChainObservation
from keeper.transactions.request import (
    SenderRole,
    Status,
    TaskOutcome,
    TaskState,
    TransactionRequest,
)
from keeper.transactions.signing.signer import UnsignedTransaction, unsigned_of

SCHEDULE = FeeSchedule()
"""A command uses the default fee settings."""
_MAX_FEE_FACTOR, _SMALL_FEE_WEI = 4, 5 * 10**15
"""A waiting command raises its offer to at most this multiple, or to this total if that is more.
The total covers the fee spikes of rollups, which are several hundred times their calm fees."""
_UNLIMITED = 1 << 256
_SLOWEST_BLOCK_MS = 12_000
"""With this block time the lifecycle counts only blocks. The command's checks set the pace."""


@dataclass(slots=True)
class NotedCall:
    """The signed attempts of one call, which share a nonce.

    Args:
        name: its key in the file of notes.
        account: its sender.
        raws: the attempts, oldest first.
        signed_at: the head's number at the newest attempt, or None if an earlier run signed it.
        fee_cap: the most that a replacement may offer, in wei. A user who repeats a command accepts
            the current fee, so a call of an earlier run has no cap at first.
        may_be_sent: whether a broadcast has had no clear result, so that a node may hold it.
        is_nonce_refused: whether a node has answered a later broadcast that the nonce is used.
        fee_over_cap: what it would cost at the last check, in wei, if that was above its cap.
        used_nonces: the number of the account's transactions at the last check.
    """

    name: str
    account: bytes
    raws: list[bytes]
    signed_at: int | None = None
    fee_cap: int = _UNLIMITED
    may_be_sent: bool = False
    is_nonce_refused: bool = field(default=False, init=False)
    fee_over_cap: int = field(default=0, init=False)
    used_nonces: int = field(default=0, init=False)

    @property
    def newest(self) -> UnsignedTransaction:
        """The fields of the newest attempt."""
        return unsigned_of(self.raws[-1])

    @property
    def hashes(self) -> Sequence[bytes]:
        """The hash of each attempt."""
        return [keccak(raw) for raw in self.raws]

    @property
    def label(self) -> str:
        """The newest attempt's hash, for messages."""
        return f"0x{self.hashes[-1].hex()}"

    def limit_fee(self) -> None:
        """Set the fee cap from the newest attempt, unless there is a cap."""
        if self.fee_cap == _UNLIMITED:
            offered = self.newest.gas * self.newest.offer.max_fee
            self.fee_cap = max(_MAX_FEE_FACTOR * offered, _SMALL_FEE_WEI)

    def observe(
        self, head: Header, used: int, known: Sequence[bool]
    ) -> tuple[LedgerTask, ChainObservation]:
        """Record a check that has found no receipt, and return the arguments of `decide`.

        Only a replacement needs the balance and the market's tip, so the observation lacks them.

        Args:
            head: the newest block.
            used: the number of the account's mined transactions.
            known: for each attempt, whether some node has it.
        """
        # A missing receipt is one observation, so the attempts must be unknown too.
        lost, self.used_nonces = 0 if any(known) else min(used, self.used_nonces), used
        market = Fees(head.base_fee, Wei(0))
        observed = ChainObservation(
            head.ref.number, head.timestamp, final=0, nonce=used, nonce_final=lost, receipt=None,
            known=known[-1], market=market, block_ms=_SLOWEST_BLOCK_MS,
        )  # fmt: skip
        if self.signed_at is None:  # only an offer below the base fee is replaced at once
            self.signed_at = 0 if self.newest.offer.max_fee < market.base else head.ref.number
        return self._task(self.signed_at), observed

    def _task(self, signed_at: int) -> LedgerTask:
        key, newest = bytes.fromhex(self.name), self.newest
        request = TransactionRequest(
            key, newest.chain, SenderRole.HOUSEKEEPING, newest.to, newest.data,
            deadline=_UNLIMITED, fee_cap=Wei(self.fee_cap), value=newest.value,
        )  # fmt: skip
        attempts = tuple(
            Attempt(keccak(raw), raw, fields.offer, fields.gas, signed_at)
            for raw, fields in zip(self.raws, map(unsigned_of, self.raws), strict=True)
        )
        outcome = TaskOutcome(key, Status.RECORDED)
        return LedgerTask(request, TaskState.SENT, self.account, newest.nonce, attempts, outcome)
