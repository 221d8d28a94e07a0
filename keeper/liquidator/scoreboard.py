"""Compare each liquidation that happened on the chain with this keeper's decision.

A decision that was not sent counts as first only if its transaction would have reached the chain in
time for a block before the real liquidation's. That is decided by the clock, because an endpoint
that lags shows each block late. `lead` is the number of blocks between the two.

A position's `key` is its id at the venue, and its account is the id that the policy sees. The
venue's `book` holds the positions that have been read.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from keeper.chain.port import Header
from keeper.liquidator.block_times import BlockTimes
from keeper.liquidator.borrowers import BorrowerSet
from keeper.liquidator.scores import (
    DAY_S,
    MAX_NUMBER,
    MAX_ROWS,
    LiquidationScore,
    ScoreboardStore,
    Verdict,
)
from keeper.liquidator.unsent import UnsentActs
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.lending.observed_liquidations import ObservedLiquidation

DECISION_S = 120
"""A decision expires when its account has not been liquidatable for this long. That is six times
`keeper.venues.lending.candidates.REVIEW_S`."""
SAVE_S = 60
"""How often the observed time and the RPC rate are stored. A longer gap counts as downtime."""
LOST_RACE = "it lost the race: another liquidator's transaction was mined first"
TOO_LATE = "its transaction would have arrived too late; the endpoint lags or the rival is faster"
NOT_READY = "its transaction could not be prepared in time"
NOT_SENT = "its transaction could not be sent: {}"
REPAID = "this keeper's earlier liquidation of the position would have repaid this already"
AGAIN = "it was liquidated again before the keeper had decided on the rest of the position"
AGAIN_S = 30
"""The keeper reads a liquidation's event and decides again within this time."""
REVERTED_FEE_PERCENT = 50
"""The share of its fee that a transaction is assumed to pay if it finds the position liquidated."""
BETWEEN_POLLS = (
    "it was liquidated between two polls; a shorter poll_s or a WebSocket endpoint may have seen it"
)
BACKRUN = (
    "it was still healthy one block earlier;"
    " an auction winner or a faster bot directly followed an oracle update or the interest"
)
_KEPT_DECISIONS = 4
_EXAMINED_BLOCKS = 4_096
"""Examined blocks that are remembered, far more than lie between two reads of events."""


@dataclass(slots=True)
class _Decision:
    block: int
    seen_s: int
    expected: int
    decline_reason: str
    is_race: bool = False
    """Whether the keeper sent a transaction, or found the position liquidated when it tried."""
    mined_in: int | None = None
    """The block of the transaction that it sent."""
    arrival_ms: int | None = None
    """When the transaction that it did not send would have reached the chain."""
    lost_uusd: int = 0
    """What the transaction costs if another liquidator is first."""
    unsimulated: bool = False
    """Whether live mode would have sent it without a simulation."""
    obstacle: str = ""
    """Why its transaction was not on its way into a block."""


class Scoreboard:
    """Remembers this keeper's recent decisions on one venue, and scores real liquidations."""

    def __init__(self, venue: IndexedVenue, borrowers: BorrowerSet, store: ScoreboardStore) -> None:
        self._venue, self._borrowers, self._store = venue, borrowers, store
        self.summary = store.summary()
        self._decisions: dict[bytes, list[_Decision]] = {}
        """By account: its last changes between liquidating and declining, the oldest first."""
        self._own_transactions: deque[tuple[bytes, int]] = deque(maxlen=256)
        """(hash, profit). An account's latest decision may be for a later liquidation."""
        self._postponed: list[tuple[ObservedLiquidation, BlockTimes | None]] = []
        self._first_block: int | None = None
        self._now_s = self._saved_s = 0
        self._examined: deque[int] = deque(maxlen=_EXAMINED_BLOCKS)
        self._unsimulated_losses: deque[tuple[int, int]] = deque(maxlen=MAX_ROWS)
        """(time, µUSD) of the races that live mode would have lost without a simulation."""
        self._liquidated_s: dict[bytes, int] = {}
        self.unsent = UnsentActs()
        self.sees_every_price = False
        """Whether prices are pushed, so that no update falls between two polls."""

    @property
    def unsimulated_loss_uusd(self) -> int:
        """How much of `lost_gas_usd` live mode would have used up in the last 24 hours."""
        return sum(uusd for at, uusd in self._unsimulated_losses if at > self._now_s - DAY_S)

    def record_block(self, head: Header, accounts: Iterable[bytes]) -> None:
        """Record an examined block, and the accounts that were liquidatable in it."""
        self._now_s = head.timestamp
        self._examined.append(head.ref.number)
        if self._first_block is None:
            self._first_block, self._saved_s = head.ref.number, head.timestamp
        for account in accounts:
            if account in self._decisions:
                self._decisions[account][-1].seen_s = head.timestamp

    def record_decision(
        self, account: bytes, block: int, expected: int, decline_reason: str = ""
    ) -> None:
        """Record that the keeper would liquidate an account, or why it would not."""
        earlier = self._decisions.get(account, [])
        decision = _Decision(block, self._now_s, expected, decline_reason)
        if earlier and bool(earlier[-1].decline_reason) == bool(decline_reason):
            decision = replace(earlier.pop(), seen_s=self._now_s, expected=expected)
            decision.decline_reason, decision.is_race = decline_reason, False
        self._decisions[account] = [*earlier[-_KEPT_DECISIONS:], decision]

    def record_race(self, account: bytes, mined_in: int | None = None, lost_uusd: int = 0) -> None:
        """Record that this keeper's attempt is real, so another's liquidation is a lost race."""
        if account in self._decisions:
            decision = self._decisions[account][-1]
            decision.is_race, decision.mined_in = True, mined_in or decision.mined_in
            decision.lost_uusd += lost_uusd

    def record_obstacle(self, account: bytes, detail: str) -> None:
        """Record why this keeper's transaction is not on its way into a block."""
        if account in self._decisions:
            self._decisions[account][-1].obstacle = detail

    def record_gas(self, wei: int) -> None:
        """Record the fee of an act, which is simulated outside live mode."""
        self._store.add_gas(self._now_s, wei)

    def record_unsent(
        self, account: bytes, arrival_ms: int, fee_uusd: int, *, unsimulated: bool = False
    ) -> None:
        """Record when the first transaction that live mode would have sent would have arrived."""
        if account in self._decisions and self._decisions[account][-1].arrival_ms is None:
            decision = self._decisions[account][-1]
            decision.arrival_ms, decision.unsimulated = arrival_ms, unsimulated
            decision.lost_uusd = fee_uusd * REVERTED_FEE_PERCENT // 100

    def has_decided(self, key: bytes) -> bool:
        """Return whether the keeper has recently decided to liquidate a position."""
        decisions = self._decisions.get(self._venue.account(key), ())
        return any(not decision.decline_reason for decision in decisions)

    def record_mined(self, transactions: Iterable[bytes], expected: int) -> None:
        """Record the mined transactions of one of this keeper's acts, and its profit."""
        self._own_transactions.extend((transaction, expected) for transaction in transactions)

    def observe(
        self,
        new: Sequence[ObservedLiquidation],
        pending: Collection[bytes],
        times: Mapping[int, BlockTimes] | None = None,
    ) -> None:
        """Score new liquidations, except those of accounts being liquidated.

        Outside live mode, `times` must have the block of each one for which `has_decided` holds.
        """
        timed = [(real, (times or {}).get(real.log.block.number)) for real in new]
        liquidations, self._postponed = [*self._postponed, *timed], []
        scores = []
        for real, block_times in liquidations:
            if self._venue.account(real.key) in pending:
                self._postponed.append((real, block_times))
            elif self._first_block is not None and real.log.block.number > self._first_block:
                scores.append(self._score(real, block_times))
        self._decisions = {
            account: decisions
            for account, decisions in self._decisions.items()
            if decisions[-1].seen_s + DECISION_S > self._now_s
        }
        recent_s = self._now_s - AGAIN_S
        self._liquidated_s = {key: at for key, at in self._liquidated_s.items() if at > recent_s}
        if scores:
            self._store.add(scores)
        elapsed = self._now_s - self._saved_s
        if elapsed >= SAVE_S or scores:
            self._store.add_time(max(0, min(elapsed, 2 * SAVE_S)), self._venue.chain.calls_a_day)
            self._saved_s, self.summary = self._now_s, self._store.summary()

    def _score(self, real: ObservedLiquidation, times: BlockTimes | None) -> LiquidationScore:
        block, account = real.log.block.number, self._venue.account(real.key)
        # A decision on this block or a later one concerns the remaining position.
        decisions = self._decisions.pop(account, [])
        decision = next((made for made in reversed(decisions) if made.block < block), None)
        if later := [made for made in decisions if made.block >= block]:
            self._decisions[account] = later
        lead, expected, reason, lost = None, 0, "", 0
        if (own := dict(self._own_transactions).get(real.log.transaction)) is not None:
            verdict, expected = Verdict.WON, own
        elif self.unsent.has_repaid(account, real.repaid, self._now_s):
            verdict, reason = Verdict.DECLINED, REPAID
        elif decision is not None and decision.decline_reason:
            verdict, reason = Verdict.DECLINED, decision.decline_reason
        elif decision is None:
            verdict, reason = self._without_decision(real)
        elif decision.arrival_ms is not None and times is not None:
            expected = decision.expected
            lead = min(times.lead(decision.arrival_ms), block - decision.block - 1)
            verdict = Verdict.EARLIER if lead else Verdict.SAME_BLOCK
            lost = decision.lost_uusd if lead <= 0 else 0  # a tie is not counted as a win
            if lost and decision.unsimulated:
                self._unsimulated_losses.append((self._now_s, lost))
            if lead < 0:
                verdict, reason, lead = Verdict.LATER, TOO_LATE, None
        else:
            expected, lost = decision.expected, decision.lost_uusd
            reason = LOST_RACE if decision.is_race else NOT_READY
            if decision.obstacle and decision.mined_in is None:
                reason = NOT_SENT.format(decision.obstacle)
            verdict = Verdict.SAME_BLOCK if decision.mined_in == block else Verdict.LATER
        self._liquidated_s[account], was_first = self._now_s, verdict is Verdict.EARLIER
        if task := self.unsent.on_liquidation(
            account, real.repaid, self._now_s, was_first=was_first
        ):
            self._venue.acted(task)  # live mode would decide again on the rest of the position
        repaid, bonus, expected, lost = (
            max(-MAX_NUMBER, min(n, MAX_NUMBER)) for n in (real.repaid, real.bonus, expected, lost)
        )
        transaction = real.log.transaction
        return LiquidationScore(
            transaction, real.key, block, verdict, lead, repaid, bonus, expected, reason[:200], lost
        )

    def _without_decision(self, real: ObservedLiquidation) -> tuple[Verdict, str]:
        venue = self._venue
        if reason := venue.why_skipped(real.key):
            return Verdict.DECLINED, reason
        if real.key not in self._borrowers:
            return Verdict.MISSED, "the scan had not found this borrower yet"
        if real.key not in venue.book:
            return Verdict.MISSED, "the position had not been read yet"
        if real.bonus < venue.gas_cost_uusd:
            return Verdict.DECLINED, "the bonus is smaller than this keeper's gas"
        if venue.account(real.key) in self._liquidated_s:
            return Verdict.LATER, AGAIN
        saw_previous = self.sees_every_price or real.log.block.number - 1 in self._examined
        return Verdict.LATER, BACKRUN if saw_previous else BETWEEN_POLLS
