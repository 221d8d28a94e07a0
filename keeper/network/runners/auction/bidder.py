"""Make one keeper's commitments and reveals in the auction, and reserve bond for its bids.

    the policy's decisions ─▶ commit(view) ─▶ gossip the commitment
    next state: our commitment is frozen ─▶ follow ─▶ gossip the body
    state after that: an award ranks us first ─▶ follow ─▶ won; otherwise release the reservation

Bond is reserved when a bid is made, so two open rounds never count on the same bond.
Bids for open tasks come first, liquidations before orders, and then the highest profit. A bid that
does not fit is left out.
Subjects already bid for in an open round come last, so that overlapping rounds cover more than one
vector can hold. In a backlog, even and odd rounds prefer different subjects, so that keepers bid
for the same ones although one of them has missed a round. This is a pure state machine: salts and
signatures are passed in.

A subject identifies the position or order that a bid is for. A commitment is frozen once consensus
has fixed it, and an award names the winners. A body is an encoded vector, which is `opened` once
consensus has included it.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from msgspec.structs import replace

from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.bids import (
    MAX_BIDS,
    PAYEE_PREFIX,
    Bid,
    BidVector,
    Commit,
    commit_hash,
    make_vector,
)
from keeper.snapshot.competition.orders import order_lock
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.competition.tasks.task import bond_lock
from policies.records.bid_steps import SentBid, within_bond

MAX_ROUNDS = 8
"""Commitments kept for their reveal: a round takes up to three views to close, four to open."""
_DUTIES = b"duties"
"""The one reservation of all duties. It is no subject, so that a keeper can bid for renewals."""


@dataclass(frozen=True, slots=True)
class DesiredBid:
    """A bid that a policy wants to make: at most `price` µUSD for a subject.

    Args:
        subject: the id of the position or order.
        price: the bid, µUSD.
        value: the notional that it would close, µUSD. It sets how much bond a win locks.
        profit: the expected µUSD after all costs except the price.
        standing: whether the position is only near liquidation. Open tasks take priority.
        payee: the address that an order's fill or a duty's premium pays; empty for a liquidation.
        lock: for a duty, the bond that a win locks in addition.
        chain, gas_units: where a win is executed, and its gas; 0 for a duty.
        sent: for a liquidation, how `price` follows from the policy's.
    """

    subject: bytes
    price: int
    value: int
    profit: int = 0
    standing: bool = False
    payee: bytes = b""
    lock: int | None = None
    chain: int = 0
    gas_units: int = 0
    sent: SentBid | None = None

    @property
    def bonus(self) -> int:
        """See `Bid`."""
        return 0 if self.sent is None else self.sent.named_bonus


COMMITMENT_LATE = "the round closed before enough members had received the commitment"
ROUND_EXPIRED = "the round expired before enough members had received any commitment"


@dataclass(frozen=True, slots=True)
class Certification:
    """One commitment's outcome. `refused` is empty if consensus included it, else the cause."""

    vector: BidVector
    refused: str = ""


@dataclass(slots=True)
class Bidder:
    """One keeper's open bids.

    Invariants: at most one vector is ever signed per view; the reservations cover every bid that
    may still win and every award held. `network` is the network id, and `config` is the hash of the
    committee; both are signed with each commitment.
    """

    network: bytes
    epoch: int
    config: bytes
    address: bytes
    parameters: Parameters
    vectors: dict[int, BidVector] = field(default_factory=dict)
    bid_reservations: dict[int, dict[bytes, int]] = field(default_factory=dict)
    award_reservations: dict[bytes, int] = field(default_factory=dict)
    last_view: int = 0
    pending: dict[int, BidVector] = field(default_factory=dict)
    """Commitments whose round has not closed yet; at most `MAX_ROUNDS`."""
    unfunded: list[DesiredBid] = field(default_factory=list)
    """Bids on open tasks that the latest `commit` left out for lack of bond."""
    sent: dict[bytes, SentBid] = field(default_factory=dict)
    """The bids for liquidations of the latest `commit`, by subject."""
    _subject_of: dict[bytes, bytes] = field(default_factory=dict)
    """The subject of each award held, by task. Hashing thousands in every view would be slow."""

    def restore(self, vector: BidVector) -> None:
        """Restore a vector that an earlier run of this keeper committed to."""
        self.vectors[vector.view] = vector
        self.last_view = max(self.last_view, vector.view)

    def subjects(self) -> set[bytes]:
        """Return the subjects of all bids that may still win."""
        return {bid.subject for vector in self.vectors.values() for bid in vector.offers}

    def reserved(self) -> int:
        """Return the bond units that open rounds and held awards may need.

        Two rounds may bid for the same subject, which can be won only once, so the larger counts.
        """
        worst: dict[bytes, int] = dict(self.award_reservations)
        for reservations in self.bid_reservations.values():
            for subject, reserve in reservations.items():
                worst[subject] = max(worst.get(subject, 0), reserve)
        return sum(worst.values())

    def commit(
        self,
        view: int,
        desired_bids: Iterable[DesiredBid],
        available: int,
        salt: bytes,
        sign: Callable[[bytes], bytes],
    ) -> Commit | None:
        """Return the signed commitment for a round; None if no bid fits or it already has one.

        Args:
            view: the round that is collecting commitments.
            desired_bids: the bids that the policy wants.
            available: bond units, before this bidder's reservations.
            salt: 32 fresh random bytes.
            sign: returns the bidder's 64-byte signature of a digest.
        """
        self.unfunded, self.sent = [], {}
        if view <= self.last_view:
            return None
        used = self.reserved()
        open_subjects = {subject for round_ in self.bid_reservations.values() for subject in round_}
        bids: list[Bid] = []
        reservations: dict[bytes, int] = {}

        desired_bids = list(desired_bids)
        is_backlog = sum(not (bid.standing or bid.payee) for bid in desired_bids) > 2 * MAX_BIDS

        def rank(desired: DesiredBid) -> tuple[bool, bool, bool, bool, int, bytes]:
            return (
                desired.standing,
                bool(desired.payee),
                desired.subject in open_subjects,
                is_backlog and not desired.payee and (desired.subject[-1] + view) % 2 == 1,
                -desired.profit,
                desired.subject,
            )

        for desired in sorted(desired_bids, key=rank):
            # Bids for orders need one more row in the vector, which names the address to pay.
            row = Bid(PAYEE_PREFIX + desired.payee, 0)
            rows = [row] if desired.payee and row not in bids else []
            if len(bids) + len(rows) >= MAX_BIDS:
                continue
            lock = order_lock if desired.payee else bond_lock
            required = desired.lock
            if required is None:
                required = lock(desired.value, desired.price, self.parameters)
            if desired.subject in reservations or desired.subject in self.award_reservations:
                continue
            price = desired.price
            is_first = not desired.standing and desired.subject not in open_subjects
            if used + required > available and is_first and not desired.payee:
                # Tasks are sized for the lock on their value. If every keeper dropped a bid whose
                # price needs a larger lock, the position would never be liquidated.
                rules = self.parameters.competition
                covered = within_bond(price, desired.value, available - used, rules)
                if covered is not None:
                    price, required = covered, bond_lock(desired.value, covered, self.parameters)
            if used + required > available:
                if is_first:
                    self.unfunded.append(desired)
                continue
            used += required
            bids += [Bid(desired.subject, price, desired.bonus), *rows]
            reservations[desired.subject] = required
            if desired.sent is not None:
                self.sent[desired.subject] = replace(desired.sent, price=price)
        if not bids:
            return None
        vector = make_vector(view, self.address, bids, salt)
        self.last_view = view
        self.vectors[view], self.bid_reservations[view] = vector, reservations
        self.pending[view] = vector
        if len(self.pending) > MAX_ROUNDS:
            del self.pending[min(self.pending)]
        while len(self.vectors) > MAX_ROUNDS:
            self._drop(min(self.vectors))
        digest = commit_hash(
            self.network, self.epoch, self.config, view, self.address, vector.commitment
        )
        return Commit(self.epoch, self.config, view, self.address, vector.commitment, sign(digest))

    def follow(self, view: int, state: AwardState) -> tuple[list[bytes], list[OpenAward]]:
        """Return the bodies to reveal now, and each open award in which this keeper is first."""
        reveals = []
        running = {state.collecting, *state.late}
        for round_ in state.revealing:
            running.add(round_.view)
            vector = self.vectors.get(round_.view)
            opened = {bidder for bidder, _ in round_.opened}
            if vector is None or self.address in opened:
                continue
            if (self.address, vector.commitment) in round_.frozen:
                reveals.append(vector.encode())
        won = [award for award in state.awards if award.ranks[0] == self.address]
        self._subject_of = {
            award.task.id: self._subject_of.get(award.task.id) or award.task.target.subject
            for award in won
        }
        self.award_reservations = {self._subject_of[award.task.id]: award.lock for award in won}
        orders = state.orders
        locks = [(award.task.order, award.keeper, award.lock) for award in orders.awards]
        locks += [
            (rebate.result.order, rebate.result.keeper, rebate.lock) for rebate in orders.rebates
        ]
        self.award_reservations |= {
            order: lock for order, keeper, lock in locks if keeper == self.address
        }
        if duties := state.standby.roster.locks.get(self.address):
            self.award_reservations[_DUTIES] = duties
        for old in [at for at in self.vectors if at not in running and at < view]:
            self._drop(old)
        return reveals, won

    def certifications(self, state: AwardState) -> list[Certification]:
        """Return the outcome of each commitment whose round has closed, once.

        A bidder is left out if others closed the round before its commitment arrived (rounds.py).
        """
        closed = {round_.view: round_.frozen for round_ in state.revealing}
        results = []
        for view in sorted(self.pending.keys() - {state.collecting, *state.late}):
            vector = self.pending.pop(view)
            if view not in closed:
                results.append(Certification(vector, ROUND_EXPIRED))
            else:
                certified = (self.address, vector.commitment) in closed[view]
                results.append(Certification(vector, "" if certified else COMMITMENT_LATE))
        return results

    def _drop(self, view: int) -> None:
        self.vectors.pop(view, None)
        self.bid_reservations.pop(view, None)
