"""The client's errors, and the cause and remedy of each revert reason that a trader can meet."""

from keeper.common.errors import LocalError
from keeper.common.text import printable


class RefusedError(LocalError):
    """A contract rejected the operation, or the keepers would not approve it.

    `reason` is the contract's revert reason, or empty.
    """

    reason = ""


class StillPendingError(LocalError):
    """A wait timed out. The operation may still complete."""


class OutcomeUnknownError(StillPendingError):
    """A call may have been executed by another transaction. Repeating it sends it again."""


ORDER_PENDING, LIMIT_TOO_TIGHT = "perps: order pending", "perps: limit too tight"
NOT_PRICED = "perps: price not yet available"
EARLY_PRICE = "perps: price from the future"
_WAIT_FOR_FILL = "wait until the pending orders are filled, or run `keeper trade account fill`"
_BREAKER = "try again later; `keeper audit breaker` on a keeper shows the cause"
_CAUSES = {
    "perps: credit expired": (
        "the account has no valid credit at this venue",
        "request credit with `keeper trade account credit`, or repeat the order",
    ),
    "perps: above the credit": (
        "the order needs more credit than the account has at this venue",
        "request more credit with `keeper trade account credit`, or order less",
    ),
    "perps: insufficient pool credit": (
        "the venue's liquidity pool is empty, fully used, or has no credit from the keepers",
        "use another venue, order less, or add liquidity with `keeper trade pool lend`",
    ),
    "perps: reduce first": (
        "the account holds a position on the other side of this market",
        "close it first, or use `keeper trade intent hold`",
    ),
    "perps: size exceeds position": (
        "the position is smaller than the size to close",
        "`keeper trade account show` lists the positions",
    ),
    "perps: beyond the price limit": (
        "the price was worse than the order's limit",
        "this order traded nothing, but may have paid the fill fee; order again"
        " with a wider limit, or close without one",
    ),
    LIMIT_TOO_TIGHT: (
        "a limit must allow the feed's price, worsened by the feed's threshold",
        "order again with a wider limit, or close without one",
    ),
    "perps: quote expired": (
        "the order's quote has expired, so the feed's next round gives its price",
        "try again after that round",
    ),
    "perps: the position changed": (
        "another trade or a liquidation changed the position before the fill",
        "check `keeper trade account show` before you order again",
    ),
    "perps: too many pending orders": ("the account has too many pending orders", _WAIT_FOR_FILL),
    ORDER_PENDING: ("the account has a pending order", _WAIT_FOR_FILL),
    "perps: no pending order": (
        "the account has no pending order here",
        "nothing needs to be done",
    ),
    NOT_PRICED: (
        "the order has no price yet",
        "try again in a minute; without one from keepers, it waits for the feed's next round",
    ),
    "perps: credit reserved by a flow": (
        "an atomic flow has reserved the account's credit",
        "wait for the flow's outcome, or use another of your accounts",
    ),
    "perps: stale price": ("the market's price feed is out of date", "try again after its update"),
    EARLY_PRICE: ("the feed's price is dated after the newest block", "try again in a moment"),
    "perps: no price": ("the market's feed has no valid price", "try again after its update"),
    "perps: feed unavailable": (
        "the market's feed gave no price in time",
        "this order has not changed the position; order again",
    ),
    "perps: no position": (
        "the account has no position in this market",
        "`keeper trade account show` lists the positions",
    ),
    "perps: no trigger": ("the trigger's share of the position is nothing", "set it again"),
    "perps: number too large": ("the size or price is out of range", "check the units"),
    "vault: bad receiver": ("the vault cannot pay to this address", "choose another address"),
    "vault: no such request": (
        "no withdrawal of this token is pending",
        "nothing needs to be done",
    ),
    "vault: token takes a fee": ("the token charges a transfer fee", "use another token"),
    "vault: token refused": ("the token rejected the transfer", "check whether it blocks you"),
    "intents: token takes a fee": ("the token charges a transfer fee", "use another token"),
    "intents: token refused": ("the token rejected the transfer", "check whether it blocks you"),
    "intents: too late to fill": ("the deadline has passed", "order again with a later deadline"),
    "intents: delay not over": (
        "the contract refunds without the keepers only 7 days after the order's deadline",
        "repeat the command then; running keepers refund it sooner",
    ),
    "standby: not locked": ("the lock is closed or was never made", "nothing needs to be done"),
    "standby: lock too small": ("the shares are worth less than at the quote", "quote again"),
    "standby: token takes a fee": ("the token charges a transfer fee", "use another token"),
    "standby: token refused": ("the token rejected the transfer", "check whether it blocks you"),
    "token: balance too low": ("the wallet holds too few tokens", "fund it, or use less"),
    "breaker: stopped": ("a circuit breaker has stopped this action", _BREAKER),
    "breaker: cursed": ("the chain has been halted after a finality failure", _BREAKER),
}
_CURRENT_BY_RELEASED_REASON = {
    "perps: the price is yet to come": NOT_PRICED,
    "perps: a flow is to open": "perps: credit reserved by a flow",
    "perps: the house is full": "perps: insufficient pool credit",
    "perps: the feed is gone": "perps: feed unavailable",
    "perps: an order waits": ORDER_PENDING,
    "perps: no order waits": "perps: no pending order",
    "perps: too many orders wait": "perps: too many pending orders",
    "perps: not that much open": "perps: size exceeds position",
}
"""Contracts of versions 1 and 2 are still deployed, and word these reasons differently."""
_CAUSES |= {old: _CAUSES[current] for old, current in _CURRENT_BY_RELEASED_REASON.items()}


def cause_of(reason: str) -> str:
    """Return the cause of a revert reason in words."""
    return _CAUSES.get(reason, ("the venue could not execute it", ""))[0]


def refusal(reason: str, chain: int) -> RefusedError:
    """Return the error for a revert reason. An unknown reason is quoted."""
    known = next((key for key in _CAUSES if key in reason), None)
    if known is None:
        text = printable(reason[:200]) or "no reason given"
        error = RefusedError(f"the contract rejected the call: {text}", where=f"chain {chain}")
    else:
        cause, remedy = _CAUSES[known]
        error = RefusedError(f"{cause} ({known})", where=f"chain {chain}", remedy=remedy)
    error.reason = known or reason
    return error
