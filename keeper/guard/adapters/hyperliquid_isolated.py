"""Decide whether a transfer to Hyperliquid can reach an isolated position. No I/O.

A transfer arrives in the cross account, and only that account's spare margin is moved on. The
transfer therefore first fills what the cross account lacks, by the guard's rule or by the venue's.
"""

from decimal import Decimal

from keeper.guard.margin.state import MarginState
from keeper.guard.margin.trigger import TOP_UP_STEP, distance_at
from keeper.venues.hyperliquid.accounts import SPOT, UserState, parsing
from keeper.venues.margin_account import ZERO, MarginAccount, decimal_of

MAX_KEPT = Decimal(TOP_UP_STEP) / 2
"""The cross account may keep this fraction of the position's value, which is half of a top-up."""
_REMEDY = "add USDC to it, or reduce its positions or open orders"


def transfer_obstacles(
    position: MarginState, cross: MarginAccount, user: UserState
) -> tuple[str, str]:
    """Return why transfers are unusable now, and why they may be at the position's trigger."""
    if (distance := position.account.distance) is None:
        return "", ""
    free, tolerated = _transferable(cross, user), position.account.exposure * MAX_KEPT

    def keeps_too_much(account: MarginAccount) -> bool:
        spare = min(MarginState(account).excess_margin(), free + _cash(account) - _cash(cross))
        return spare < -tolerated

    if keeps_too_much(cross):
        return f"a transfer would stay in the cross account, which lacks margin; {_REMEDY}", ""
    fall = max(distance - distance_at(position.rule.levels[0][1]), ZERO)
    if keeps_too_much(cross.moved(cross.adverse_moves(fall))):
        return "", (
            f"if prices also move {fall:.1%} against the cross account, a transfer for this"
            f" position would stay there; {_REMEDY}"
        )
    return "", ""


def _transferable(cross: MarginAccount, user: UserState) -> Decimal:
    """Return the dollars that the venue lets leave a cross account; negative if it lacks some.

    The venue keeps the initial margin, and at least a tenth of the positions' value. If it keeps
    more, as for open orders, the shortage is unknown and is assumed to equal that excess.
    """
    if cross.withdrawable > 0:
        return cross.withdrawable
    values = {held.symbol: abs(held.value) for held in cross.holdings if held.kind != SPOT}
    with parsing():
        rows = [row["position"] for dex in user.dexes.values() for row in dex["assetPositions"]]
        initial = sum(
            (decimal_of(row["marginUsed"]) for row in rows if row["coin"] in values), ZERO
        )
    return -abs(_cash(cross) - max(initial, sum(values.values(), ZERO) / 10))


def _cash(cross: MarginAccount) -> Decimal:
    """Return the equity without the coins of portfolio margin, which cannot be moved on."""
    return cross.equity - sum(held.counted for held in cross.holdings if held.kind == SPOT)
