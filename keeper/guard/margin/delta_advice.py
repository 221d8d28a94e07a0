"""Measure what a group's open delta puts at risk, and choose the owner's steps. No I/O.

The orders keep the ratio of the declared sides. A declaration of unequal sides would therefore let
each reduction change the owner's net size, and no step leads to one.
"""

from dataclasses import replace

from keeper.common.condition import Remedy
from keeper.guard.formatting import approx_dollars
from keeper.guard.margin.causes import WITHDRAWN, Causes
from keeper.guard.margin.group_status import GroupStatus
from keeper.guard.portfolio.view import micro, size_text
from keeper.venues.margin_account import ZERO

_CHECK = "keeper guard pairs"


def with_advice(status: GroupStatus, causes: Causes) -> GroupStatus:
    """Add the dollars at risk and the remedies to the status of an open delta."""
    group = status.group
    net = sum(state.size for state in causes.legs) + causes.added + causes.withdrawn
    net -= group.declared_net
    at_risk = max(micro(abs(net) * causes.price), causes.band)
    text = status.text
    if causes.withdrawn and at_risk > causes.band:
        text += (
            f"; if you still hold the withdrawn coins, {size_text(net, group.underlying)}"
            f" ({approx_dollars(at_risk)}) is unhedged"
        )
    return replace(status, text=text, at_risk=at_risk, remedies=_remedies(causes))


def _remedies(causes: Causes) -> tuple[Remedy, ...]:
    """Return the step that removes an open delta, and an alternative if one is safe."""
    group = causes.group
    asset = group.underlying
    unpair = f"keeper guard unpair {group.id.hex()}"
    if causes.is_unequal:
        restore = (
            f"The guard keeps the ratio of the unequal sides of {group.name}. Return what you have"
            " moved out since its declaration. Restore the declared sizes, which add up to"
            f" {size_text(group.declared_net, asset)}, and check:"
        )
        adapt = f"Or adapt your other {asset} to the present sizes, and end the pair's orders:"
        return Remedy(restore, _CHECK), Remedy(adapt, unpair)
    match = Remedy(
        f"Return any {asset} that you have moved out of {group.name}, and undo other changes"
        " outside it. Only then reduce the larger side until the sides match, and check:",
        _CHECK,
    )
    if causes.withdrawn or causes.reason == WITHDRAWN:
        coins = size_text(causes.withdrawn, asset).lstrip("+") if causes.withdrawn else "coins"
        keep = f"If you keep the {coins} elsewhere, keep them hedged, and end the pair's orders:"
        return match, Remedy(keep, unpair)
    net = sum((state.size for state in causes.legs), ZERO)
    if micro(abs(net) * causes.price) <= causes.band and all(leg.value for leg in causes.legs):
        accept = "Or, while the sides are equal, declare the pair again to accept your net size."
        return match, Remedy(accept)
    return (match,)
