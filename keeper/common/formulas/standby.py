"""The arithmetic of standby orders that the contract, the rules and backtests share."""

from keeper.common.units import PPM

DUTY_S = 86_400
"""The length of a duty, and the period for which an order states its premium."""
NOTICE_S = 10
"""The least time from an award to the start of its duty, in which the award becomes final."""
RENEWAL_S = 3_600
"""An order's next duty is auctioned this long before the current one ends."""
MIN_PENALTY_PPM = 10_000
"""A miss costs at least this share of the unspent budget.

The rules cannot see inventory. A keeper saves this share in half a year by holding none, at 2 %
of forgone yield a year, so that saving does not pay for a loan that makes two requests a year.
"""


def premium_for(daily: int, seconds: int) -> int:
    """Return the premium of a period, rounded down."""
    return daily * seconds // DUTY_S


def min_penalty(unspent: int) -> int:
    """Return the least that a miss costs, in the unit of the unspent budget."""
    return unspent * MIN_PENALTY_PPM // PPM


def owner_share(penalty: int) -> int:
    """Return the part of a penalty that `Bonds.vy` gives to the order's owner."""
    return penalty // 2


def fill_fee(amount: int, fee_ppm: int) -> int:
    """Return the fee that a filler earns on top of the amount."""
    return amount * fee_ppm // PPM


def request_amount(
    debt: int, whole_debt: int, health: int, target: int, *, minimum: int, unspent: int
) -> int:
    """Return the amount that `Standby.vy` requests for a loan below its trigger; 0 is a refusal.

    Args:
        debt: the loan's debt in the order's debt token.
        whole_debt: its debts in all tokens, in units of that token.
        health: its health factor.
        target: the order's target, in the same fixed-point unit.
        minimum: the order's smallest request.
        unspent: the rest of its budget.
    """
    if not debt or unspent < minimum:
        return 0
    needed = whole_debt * (target - health) // target + 1
    return min(max(min(needed, debt), minimum), unspent)
