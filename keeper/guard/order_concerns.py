"""Report an account's doubted or blocked stop losses, and orders that need a signature. No I/O."""

import shlex
from collections.abc import Iterator

from keeper.common.condition import Remedy
from keeper.guard.port import FundingSource
from keeper.guard.protection import Concern, ConcernKind, ProtectionState
from keeper.guard.status import AccountStatus
from keeper.guard.unwind.order import SIGN_AGAIN
from keeper.venues.loans.position import Position

USED_UP_DIVISOR = 100
"""A stop loss has done its work once less than the debt over this is left of its limit."""


def order_concerns(status: AccountStatus) -> Iterator[Concern]:
    """Yield the concerns of an account's orders, if it has a current reading and a debt."""
    if status.planned is None or status.protection.state is ProtectionState.UNKNOWN:
        return
    state = status.planned.state
    if not state.debt or (isinstance(state, Position) and state.is_repaid):
        return
    for source in status.planned.sources:
        if source.due and (obstacle := _obstacle(status, source)):
            command = (
                f"keeper guard explain {_arguments(status.account.owner, status.account.venue)}"
            )
            remedy = Remedy(
                "Repay the loan, or hedge its collateral elsewhere. For details:", command
            )
            cause = f"{source.due}, and the stop loss cannot sell: {obstacle}"
            yield Concern(ConcernKind.BLOCKED_STOP, cause, (remedy,), uusd=state.debt)
        if source.unusable == SIGN_AGAIN:
            cause = f"the unwind order cannot sell: {SIGN_AGAIN}"
            yield Concern(ConcernKind.SIGN_AGAIN, cause, (_new_order(status),), uusd=state.debt)
        if source.unusable:
            continue
        if source.doubt and isinstance(state, Position):
            remedy = doubt_remedy(state, status.account.venue, source)
            yield Concern(ConcernKind.DOUBT, source.doubt_text, (remedy,), uusd=state.debt)
        if source.expiry:
            yield Concern(ConcernKind.EXPIRY, source.expiry, (_renewal(status, source),))


def _obstacle(status: AccountStatus, stop: FundingSource) -> str:
    """Return why a stop loss that is due sells nothing, or an empty string."""
    assert status.planned is not None
    left = sum(order.limit_left for order in status.orders if order.digest == stop.order)
    if left * USED_UP_DIVISOR < status.planned.state.debt:
        return ""
    if (
        stop.unusable
        or status.planned.usage.acting
        or (status.decision and status.decision.actions)
    ):
        return stop.unusable
    return stop.warning or "too little of the collateral can be sold"


def doubt_remedy(position: Position, venue: str, stop: FundingSource) -> Remedy:
    """Return the step that confirms or replaces a stop loss in doubt."""
    account = _arguments(position.owner, venue)
    confirm = f"keeper guard confirm {account}"
    drop = f"keeper guard add {account} --sell {shlex.quote(stop.asset)} --stop-loss none --browser"
    if stop.capacity and position.health_ppm < stop.below_ppm:
        text = (
            f"The price of {stop.asset} has passed the stop, so `{confirm}` closes the loan at"
            " once. To keep the loan, replace the stop loss by a sale as the last resort:"
        )
        return Remedy(text, drop)
    if not stop.capacity or stop.below_ppm < position.rule.unwind_below_ppm:
        text = (
            f"The stop loss may come too late for this loan. Keep it with `{confirm}`, or replace"
            " it by a sale as the last resort:"
        )
        return Remedy(text, drop)
    text = f"Replace the stop loss by a last resort with `{drop}`, or confirm it for this loan:"
    return Remedy(text, confirm)


def _new_order(status: AccountStatus) -> Remedy:
    account = _arguments(status.account.owner, status.account.venue)
    return Remedy(
        "Sign a new order with the loan's tokens:",
        f"keeper guard order {account} --collateral TOKEN --debt TOKEN --browser",
    )


def _renewal(status: AccountStatus, source: FundingSource) -> Remedy:
    if not source.order:
        return Remedy("Renew the unwind order: repeat `keeper guard order` with the same options.")
    if status.advice and status.advice.remedy:
        return status.advice.remedy
    account = _arguments(status.account.owner, status.account.venue)
    return Remedy("Renew the orders:", f"keeper guard add {account} --browser")


def _arguments(owner: bytes, venue: str) -> str:
    return f"0x{owner.hex()} --venue {shlex.quote(venue)}"
