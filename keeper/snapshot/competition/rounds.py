"""Advance the auction rounds by one view: freeze commitments, and open their reveals.

    collecting ─▶ late ─▶ revealing ─▶ vectors of bids, and a fine for each missing reveal

Anyone can commit before a round opens, and so be faster than every honest keeper. Only f + 1
members, of which one is honest, can therefore shorten an auction:

- A round closes once they have committed to it, and otherwise after `COMMIT_VIEWS`.
- A round without them does not conclude ahead of a round that closed no later.
- A task for which they do not bid takes only the bids of rounds that left others time to bid.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace

from keeper.common.formulas.second_price import scaled_bid
from keeper.common.hashing import keccak
from keeper.snapshot.competition.auction import MAX_REVEALS_PER_VIEW, freeze, reported_reveals
from keeper.snapshot.competition.bids import MAX_PRICE, Bid, BidVector, decode_reveal
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.state import AwardState, Charge, Round
from keeper.snapshot.decisions import Context

COMMIT_VIEWS = 3
"""Views in which a round can be frozen, so that a bidder two views behind still competes."""
REVEAL_VIEWS = 4
"""Views in which a frozen commitment may be opened; more than one only when reveals are delayed."""
MAX_REVEALING = REVEAL_VIEWS + 1
"""Maximum frozen rounds. No new round opens while this many wait for reveals."""


def required_reveals(context: Context, before: AwardState) -> frozenset[bytes]:
    """Return the reveals of frozen commitments that f + 1 observers hold, oldest first."""
    needed: list[bytes] = []
    for round_ in before.revealing:
        needed += sorted(_reveals_to_attach(context, round_))
    return frozenset(needed[:MAX_REVEALS_PER_VIEW])


def _reveals_to_attach(context: Context, round_: Round) -> frozenset[bytes]:
    opened = {bidder for bidder, _ in round_.opened}
    missing = [commitment for bidder, commitment in round_.frozen if bidder not in opened]
    return reported_reveals(context.observed, missing, context.faults)


def has_honest_member(context: Context, bidders: Iterable[bytes]) -> bool:
    """Return whether f + 1 members are among some bidders."""
    return len(set(bidders).intersection(context.members)) > context.faults


class RevealedBids:
    """The valid vectors of the rounds that conclude in one view."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._by_subject: dict[bytes, list[tuple[BidVector, Bid, int]]] = {}

    def add(self, vector: BidVector, closed: int) -> None:
        """Add a vector of a round that closed in the view `closed`."""
        for bid in vector.bids:
            self._by_subject.setdefault(bid.subject, []).append((vector, bid, closed))

    def for_task(
        self,
        subject: bytes,
        listed: int,
        reserve: int = 0,
        standing: range = range(MAX_PRICE),
        bonus: int | None = None,
    ) -> list[tuple[BidVector, int]]:
        """Return the vectors that compete for a task and their bids, oldest first.

        Args:
            subject: the task's subject.
            listed: the first view that listed the task.
            reserve: its minimum price, µUSD.
            standing: the prices at which an earlier bid counts as one for a task of this size.
            bonus: the task's bonus, if the bids follow it.
        """
        rows = [
            (
                vector,
                bid,
                bid.price if bonus is None else scaled_bid(bid.price, bid.bonus, bonus),
                closed,
            )
            for vector, bid, closed in self._by_subject.get(subject, ())
        ]
        rivals = (
            vector.bidder
            for vector, bid, price, _ in rows
            if price >= reserve and (vector.view >= listed or min(bid.price, price) in standing)
        )
        takes_all = has_honest_member(self._context, rivals)
        # Members can close a round with bids that they chose before they saw the task.
        return [
            (vector, price)
            for vector, _, price, closed in rows
            if takes_all or (vector.view >= listed and closed >= listed + COMMIT_VIEWS)
        ]


class RoundStep:
    """The rounds of one view: call `reveal`, then `freeze`. `charge_turn` charges a fine."""

    def __init__(
        self, context: Context, before: AwardState, charge_turn: Callable[[Charge], None]
    ) -> None:
        self.context, self.before, self._charge_turn = context, before, charge_turn
        self.rules = context.parameters.competition

    def reveal(self) -> tuple[list[Round], RevealedBids]:
        """Return the rounds that stay open, oldest first, and the bids of those that conclude."""
        rounds = [self._with_reveals(round_) for round_ in self.before.revealing]
        incomplete = [
            round_
            for round_ in rounds
            if len(round_.opened) < len(round_.frozen) and round_.age < REVEAL_VIEWS
        ]
        waiting, bids = list[Round](), RevealedBids(self.context)
        for round_ in rounds:
            if round_ in incomplete or self._would_overtake(round_, incomplete):
                waiting.append(round_)
                continue
            for vector in self._valid_vectors(round_):
                bids.add(vector, round_.closed)
        return waiting, bids

    def _would_overtake(self, round_: Round, incomplete: Iterable[Round]) -> bool:
        """Return whether a round might win a task only because its rivals' reveals are awaited."""
        return any(other.closed <= round_.closed for other in incomplete) and not has_honest_member(
            self.context, dict(round_.frozen)
        )

    def _with_reveals(self, round_: Round) -> Round:
        """Return a round one view later, with the reveals that this view attaches."""
        to_open = _reveals_to_attach(self.context, round_)
        fresh = [
            (bidder, self.context.attachments[commitment])
            for bidder, commitment in round_.frozen
            if commitment in to_open and commitment in self.context.attachments
        ]
        opened = tuple(sorted([*round_.opened, *fresh]))
        # Reveals that did not fit in this view are not late.
        overflowed = len(fresh) < len(to_open)
        return replace(round_, opened=opened, age=round_.age + (not overflowed))

    def _valid_vectors(self, round_: Round) -> list[BidVector]:
        """Return a round's valid vectors, and fine each bidder that did not reveal one."""
        bodies = dict(round_.opened)
        vectors = []
        for bidder, _ in round_.frozen:
            vector = decode_reveal(bodies.get(bidder, b""))
            if vector is not None and (vector.view, vector.bidder) == (round_.view, bidder):
                vectors.append(vector)
            else:
                self._fine(bidder, round_.view)
        return vectors

    def freeze(self, free_bonds: FreeBonds, revealing: list[Round]) -> tuple[int, ...]:
        """Append the rounds that close to `revealing`, and return the next state's `late`."""
        context, views = self.context, (*self.before.late, self.before.collecting)
        waiting = list[int]()
        for at, view in enumerate(views):
            if view == 0:
                continue
            frozen = freeze(context.observed, view, context.faults, free_bonds.eligible())
            is_last_view = len(views) - at >= COMMIT_VIEWS
            closes = is_last_view or has_honest_member(context, dict(frozen.commitments))
            if not closes:
                waiting.append(view)
                continue
            for bidder, _ in frozen.equivocations:
                self._fine(bidder, view)
            if frozen.commitments:
                revealing.append(Round(view, frozen.commitments, closed=context.view))
        if not waiting:
            return ()
        # Only final views count, because a silent leader makes view numbers advance at once.
        return tuple(view if view in waiting else 0 for view in views[views.index(waiting[0]) :])

    def _fine(self, bidder: bytes, view: int) -> None:
        """Fine a bidder for a round.

        `Bonds` charges a keeper once for each id. The bidder must not choose it, or it could
        commit to the id of a larger penalty and pay only the fine.
        """
        offence = keccak(b"fine" + self.context.epoch.to_bytes(4) + view.to_bytes(8))
        amount = self.rules.no_reveal_penalty * self.rules.bond_per_unit
        self._charge_turn(Charge(offence, bidder, amount, bytes(20)))
