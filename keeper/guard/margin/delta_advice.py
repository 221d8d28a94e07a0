"""Measure what a group's open delta puts at risk, and choose the owner's steps. No I/O.

The orders keep the ratio of the declared sides. A declaration of unequal sides would therefore let
each reduction change the owner's net size, and no step leads to one. No step adds size either, or
ends the reductions of an open position.

The guard cannot see whether the owner still holds withdrawn coins. While some are missing, it
therefore also reports the net size that it sees, which is the true one if those coins are sold.
"""

from dataclasses import replace
from decimal import Decimal

from keeper.common.amounts import approx_dollars
from keeper.common.condition import Remedy, SeenSize
from keeper.guard.margin.causes import Causes
from keeper.guard.margin.group_status import GroupStatus
from keeper.guard.portfolio.view import micro, size_text
from keeper.venues.margin_account import ZERO

_CHECK = "keeper guard pairs"


def with_advice(status: GroupStatus, causes: Causes, previous: GroupStatus) -> GroupStatus:
    """Add the dollars at risk and the remedies to the status of an open delta."""
    group = status.group
    awaits_fills = causes.lacks_coins and not causes.knows_fills
    withdrawn = previous.withdrawn if awaits_fills else causes.withdrawn
    visible = sum(state.size for state in causes.legs) + causes.added - group.declared_net
    net = visible + withdrawn
    at_risk = max(micro(abs(net) * causes.price), causes.band)
    text = status.text
    if withdrawn and at_risk > causes.band:
        text += (
            f"; if you still hold the withdrawn coins, {size_text(net, group.underlying)}"
            f" ({approx_dollars(at_risk)}) is unhedged"
        )
    seen = None
    if causes.lacks_coins and causes.price:
        seen = SeenSize(micro(visible), int(causes.band / causes.price) + micro(causes.drift))
    long, short = causes.sides
    gap = long.scale - long.held - short.scale + short.held
    return replace(
        status,
        text=text,
        at_risk=at_risk,
        withdrawn=withdrawn,
        seen=seen,
        legs_match=abs(long.value(gap, causes.price)) <= causes.band,
        remedies=_remedies(causes, withdrawn),
    )


def sold_size(status: GroupStatus) -> Decimal:
    """Return the size whose sale an owner confirms now, which is 0 if no coins are missing.

    Raises:
        ValueError: an order could follow from a confirmation, or the size is unknown.
    """
    if status.seen is None:
        return ZERO
    if not status.legs_match:
        raise ValueError("its sides do not match yet")
    if not status.withdrawn:
        raise ValueError("the size of the missing coins is not known yet")
    return status.withdrawn


def _remedies(causes: Causes, withdrawn: Decimal) -> tuple[Remedy, ...]:
    """Return the steps that end the alert about an open delta."""
    group = causes.group
    asset = group.underlying
    long, short = causes.sides
    is_in_ratio = abs(long.value(long.scale - short.scale, causes.price)) <= causes.band
    if causes.is_unequal and is_in_ratio and not (causes.reason or causes.withdrawn):
        adapt = Remedy(
            f"If other {asset} offsets the unequal sides of {group.name}, adapt it to their present"
            " net size."
        )
        if not any(leg.value for leg in causes.legs):
            return adapt, Remedy("Then delete the pair:", f"keeper guard unpair {group.id.hex()}")
        return adapt, Remedy("Then repeat your `keeper guard pair` command to accept that size.")
    goal = "have their declared ratio" if causes.is_unequal else "match"
    match = Remedy(
        f"Return any {asset} that you have moved out of {group.name}, and undo other changes"
        f" outside it. Only then reduce the larger side until the sides {goal}, and check:",
        _CHECK,
    )
    if causes.lacks_coins:
        coins = size_text(withdrawn, asset).lstrip("+") if withdrawn else "coins"
        keep = f"While you hold the {coins} elsewhere, keep the pair, which still guards the short."
        sold = f"Only if you have sold those coins, confirm that once the sides {goal}:"
        return match, Remedy(keep), Remedy(sold, f"keeper guard confirm {group.id.hex()}")
    net = sum((state.size for state in causes.legs), ZERO)
    if micro(abs(net) * causes.price) <= causes.band and all(leg.value for leg in causes.legs):
        accept = "Or, while the sides are equal, declare the pair again to accept your net size."
        return match, Remedy(accept)
    return (match,)
