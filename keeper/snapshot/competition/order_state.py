"""Define the agreed state of order auctions.

Keepers compete to fill a user's cross-chain order by bidding a rebate, which they pay to the user.

    OrderTask ─▶ OrderAward ─▶ Rebate ─▶ OrderResult
    open for bids    one rank's turn    owed to the user    kept for `keeper network auction list`

Amounts are in µUSD, locks in the bond's smallest unit, and times in unix seconds. A `BigInt` is an
int that may exceed 64 bits.
"""

from dataclasses import dataclass
from enum import StrEnum

from keeper.common.json_object import Json
from keeper.common.storage.codec import BigInt, OmitDefault
from keeper.common.units import ChainId
from keeper.snapshot.queries.objects import OrderAuctionRow

PASSED_BYTES = 8


@dataclass(frozen=True, slots=True)
class OrderTask:
    """An order that is open for bids, which name the order's id as their subject.

    Args:
        order: the order's id.
        view: the first view in which it was a task.
        value: the value of its output.
        spread: the value of its input less that of its output; the highest rebate.
    """

    order: bytes
    view: int
    value: BigInt
    spread: int


@dataclass(frozen=True, slots=True)
class Rank:
    """A bidder in an award, the address that its fill names, and the rebate that it then owes."""

    keeper: bytes
    payee: bytes
    rebate: int


@dataclass(frozen=True, slots=True)
class OrderAward:
    """An awarded order whose fill is not final yet.

    Args:
        id: names the award in a penalty and in the rebate's transfer.
        task: the task as it was awarded.
        view: the view of the award.
        destination: the chain of the fill.
        ranks: the winner first.
        turn: the index of the rank that delivers now.
        until: the end of that rank's window.
        lock: the bond that this rank loses if it does not deliver; 0 for later ranks.
        last_view_s: the time of the latest view, by which a stall of consensus is detected.
        liable: whether the winner can be slashed: nothing outside its control has hindered it.
    """

    id: bytes
    task: OrderTask
    view: int
    destination: ChainId
    ranks: tuple[Rank, ...]
    turn: int
    until: int
    lock: BigInt
    last_view_s: int
    liable: bool = True

    @property
    def keeper(self) -> bytes:
        """The keeper whose turn it is."""
        return self.ranks[self.turn].keeper

    def rebate_tokens(self, input_amount: int) -> int:
        """Return this turn's rebate as a part of the input, at the prices of the award."""
        return input_amount * self.ranks[self.turn].rebate // (self.task.value + self.task.spread)


class AwardOutcome(StrEnum):
    """How an award ended."""

    DELIVERED = "delivered"
    OUTSIDER = "filled by an outsider"
    MISSED = "not delivered"
    UNPAID = "rebate not paid"


@dataclass(frozen=True, slots=True)
class OrderResult:
    """An award that has ended. `keeper`, `rank` and `rebate` describe the rank that delivered."""

    order: bytes
    since_view: int
    award_view: int
    winner: bytes
    outcome: AwardOutcome
    keeper: bytes = b""
    rank: int = 0
    rebate: int = 0


@dataclass(frozen=True, slots=True)
class Rebate:
    """A rebate that is owed.

    Args:
        id: the award's id.
        result: the delivery, with the keeper and the amount.
        user: the address that opened the order.
        origin: the order's origin, where the rebate is paid if the keeper has funds there.
        lock, due: the bond that the keeper loses if its account cannot pay, and the deadline.
        leaf: the transfer that pays it and is not executed yet, or empty.
        tokens: the part of the order's input that pays it; 0 if the keeper's account does.
    """

    id: bytes
    result: OrderResult
    user: bytes
    origin: ChainId
    lock: BigInt
    due: int
    leaf: bytes = b""
    tokens: OmitDefault[BigInt] = 0


@dataclass(frozen=True, slots=True)
class OrderAuctions:
    """Tasks by spread, largest first; everything else oldest first.

    `passed` names the latest orders that had their time as a task and got no bid, each by the first
    `PASSED_BYTES` of its id.
    """

    tasks: tuple[OrderTask, ...] = ()
    awards: tuple[OrderAward, ...] = ()
    rebates: tuple[Rebate, ...] = ()
    results: tuple[OrderResult, ...] = ()
    passed: OmitDefault[bytes] = b""

    def rebate_from_input(self, order: bytes, input_amount: int) -> int:
        """Return the part of a filled order's input that its user gets; 0 without an award."""
        awarded = (a.rebate_tokens(input_amount) for a in self.awards if a.task.order == order)
        owed = (rebate.tokens for rebate in self.rebates if rebate.result.order == order)
        return max([*awarded, *owed], default=0)

    def locks(self) -> dict[bytes, int]:
        """Return the bond that each keeper has locked for orders."""
        locked: dict[bytes, int] = {}
        award_locks = [(award.keeper, award.lock) for award in self.awards]
        for keeper, lock in (
            *award_locks,
            *((rebate.result.keeper, rebate.lock) for rebate in self.rebates),
        ):
            locked[keeper] = locked.get(keeper, 0) + lock
        return locked

    def rebates_promised(self, keeper: bytes) -> int:
        """Return the rebates that a keeper may come to owe, or owes and has not sent."""
        ranks = (rank for award in self.awards for rank in award.ranks[award.turn :])
        owed = (rebate.result for rebate in self.rebates if not (rebate.leaf or rebate.tokens))
        return sum(rank.rebate for rank in ranks if rank.keeper == keeper) + sum(
            result.rebate for result in owed if result.keeper == keeper
        )


NO_ORDERS = OrderAuctions()


def describe(state: OrderAuctions) -> list[Json[OrderAuctionRow]]:
    """Return one JSON row for each recent result, owed rebate, award and task, in this order."""

    def text(raw: bytes) -> str:
        return "0x" + raw.hex()

    def ended(result: OrderResult, stage: str) -> OrderAuctionRow:
        return OrderAuctionRow(
            text(result.order),
            stage,
            result.since_view,
            award_view=result.award_view,
            winner=text(result.winner),
            keeper=text(result.keeper) if result.keeper else None,
            rank=result.rank if result.keeper else None,
            rebate_uusd=result.rebate,
        )

    def awarded(award: OrderAward) -> OrderAuctionRow:
        return OrderAuctionRow(
            text(award.task.order),
            "awarded",
            award.task.view,
            award_view=award.view,
            winner=text(award.ranks[0].keeper),
            keeper=text(award.keeper),
            rank=award.turn,
            rebate_uusd=award.ranks[award.turn].rebate,
            ranks=[text(rank.keeper) for rank in award.ranks],
            lock=award.lock,
            until=award.until,
        )

    rows = (
        *(ended(result, result.outcome.value) for result in state.results),
        *(ended(rebate.result, "paying the rebate") for rebate in state.rebates),
        *map(awarded, state.awards),
        *(
            OrderAuctionRow(text(task.order), "open", task.view, spread_uusd=task.spread)
            for task in state.tasks
        ),
    )
    return [row.json() for row in rows]
