"""Decide which due orders a keeper fills or requests now, and with how much. No I/O.

Its own duties come first, and those that it can fill completely come before the others, because a
partial fill does not avoid the penalty. Other orders get only the inventory that is not reserved.
A member requests if it does not fill, so that the window of the keeper on duty begins.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from keeper.common.timing.round_robin import TURN_S
from keeper.transactions.lifecycle import MAX_IN_FLIGHT

HEAD_START_S = 8.0
"""The time for which other keepers leave an order to the keeper on duty: a poll and a block."""
HEADROOM_DIVISOR = 10
"""A fill that also requests may spend a tenth more, since the price can fall before its block."""


@dataclass(frozen=True, slots=True)
class DueOrder:
    """A due order at one reading.

    Args:
        order, token: its id, and the token that a fill pays.
        amount: the open amount, or the amount that a request would ask for.
        minimum: the order's smallest fill, which is also the least that a partial fill must leave.
        deadline: of the open request in the chain's time; None if there is no request.
        health_ppm: of its loan, or 0 if that is unknown.
        age_s: the time since this keeper first saw it due.
        is_mine, has_duty: whether this keeper, and whether any keeper, is on duty.
        break_even: the smallest fill whose fee pays for the gas and for moving the repayment back;
            None if this keeper would fill the order only on duty.
        turn: the members that go before this one with a request; None outside the committee.
        reserved: the inventory that is reserved for this order, by a bid or a coming duty.
    """

    order: bytes
    token: bytes
    amount: int
    minimum: int = 1
    deadline: int | None = None
    health_ppm: int = 0
    age_s: float = 0.0
    is_mine: bool = False
    has_duty: bool = False
    break_even: int | None = None
    turn: int | None = None
    reserved: int = 0

    def fillable(self, available: int) -> int:
        """Return the part of some funds that the contract would take."""
        part = min(available, self.amount - self.minimum)
        return self.amount if available >= self.amount else part if part >= self.minimum else 0


def plan(
    due: Sequence[DueOrder], inventory: Mapping[bytes, int], required: Mapping[bytes, int], now: int
) -> dict[bytes, int]:
    """Return the most to fill by order id, in the order of sending. 0 means only to request.

    Args:
        due: the due orders of one chain for which a transaction may be sent.
        inventory: the spendable amount of each token.
        required: the part of it that is reserved.
        now: the chain's time.
    """
    left, kept, chosen = Counter(inventory), Counter(required), dict[bytes, int]()

    def fill(one: DueOrder, available: int) -> None:
        headroom = one.amount // HEADROOM_DIVISOR if one.deadline is None else 0
        chosen[one.order] = min(one.amount + headroom, available)
        left[one.token] -= one.fillable(available) if one.is_mine else chosen[one.order]
        if not one.is_mine:
            kept[one.token] -= min(one.reserved, chosen[one.order])

    def urgency(one: DueOrder) -> tuple[bool, int, int, bytes]:
        deadline = one.deadline if one.deadline is not None and one.deadline >= now else None
        return deadline is None, deadline or 0, one.health_ppm, one.order

    ranked = sorted(due, key=urgency)
    mine = [one for one in ranked if one.is_mine]
    for one in mine:
        if left[one.token] >= one.amount:
            fill(one, left[one.token])
    for one in mine:
        if one.order not in chosen and one.fillable(left[one.token]):
            fill(one, left[one.token])
    # A keeper sends only so many fills per block, so in a crash it gets longer before a request.
    backlog = sum(one.has_duty and one.deadline is None for one in due) // MAX_IN_FLIGHT
    for one in ranked:
        waited_s = one.age_s - HEAD_START_S * one.has_duty
        if one.order in chosen or waited_s < 0:
            continue
        spare = min(left[one.token] - kept[one.token] + one.reserved, left[one.token])
        has_turn = one.turn is not None and waited_s >= (one.turn + backlog) * TURN_S
        if one.break_even is not None and one.fillable(spare) >= max(one.break_even, 1):
            fill(one, spare)
        elif one.has_duty and one.deadline is None and has_turn:
            chosen[one.order] = 0
    return chosen
