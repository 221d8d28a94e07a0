"""Compute how much of a transfer to Hyperliquid does not reach an isolated position. No I/O.

A transfer arrives in the cross account, and only that account's spare margin is moved on. The
transfer therefore first fills what the cross account lacks, by the guard's rule or by the venue's.
"""

from decimal import Decimal

from keeper.common.amounts import approx_dollars
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.trigger import TOP_UP_STEP, distance_at
from keeper.guard.portfolio.view import micro
from keeper.venues.hyperliquid.accounts import SPOT, UserState, parsing
from keeper.venues.margin_account import ZERO, MarginAccount, decimal_of

MAX_KEPT = Decimal(TOP_UP_STEP) / 2
"""The status warns if the cross account keeps more of the position's value: half of a top-up."""
REMEDY = "add USDC to the cross account, or reduce its positions or open orders"


def retained_by_cross(
    position: MarginState, cross: MarginAccount, user: UserState
) -> tuple[int, str]:
    """Return the µUSD that the cross account keeps now, and a warning if it may keep much."""
    if (distance := position.account.distance) is None:
        return 0, ""
    free = _transferable(cross, user)

    def shortage(account: MarginAccount) -> int:
        spare = min(MarginState(account).excess_margin(), free + _cash(account) - _cash(cross))
        return max(-micro(spare), 0)

    fall = max(distance - distance_at(position.rule.levels[0][1]), ZERO)
    at_trigger = shortage(cross.moved(cross.adverse_moves(fall)))
    warning = ""
    if at_trigger > micro(position.account.exposure * MAX_KEPT):
        warning = (
            f"the cross account may keep the first {approx_dollars(at_trigger)} of a transfer for"
            f" this position; {REMEDY}"
        )
    return shortage(cross), warning


def _transferable(cross: MarginAccount, user: UserState) -> Decimal:
    """Return the dollars that the venue lets leave a cross account; negative if it lacks some.

    The venue keeps the initial margin, and at least a tenth of the positions' value. If it keeps
    more, as for open orders, a further shortage cannot be seen.
    """
    if cross.withdrawable > 0:
        return cross.withdrawable
    values = {held.symbol: abs(held.value) for held in cross.holdings if held.kind != SPOT}
    with parsing():
        rows = [row["position"] for dex in user.dexes.values() for row in dex["assetPositions"]]
        initial = sum(
            (decimal_of(row["marginUsed"]) for row in rows if row["coin"] in values), ZERO
        )
    return min(_cash(cross) - max(initial, sum(values.values(), ZERO) / 10), ZERO)


def _cash(cross: MarginAccount) -> Decimal:
    """Return the equity without the coins of portfolio margin, which cannot be moved on."""
    return cross.equity - sum(held.counted for held in cross.holdings if held.kind == SPOT)
