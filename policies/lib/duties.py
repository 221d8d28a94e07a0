"""The funds that a keeper needs for its duties in a crash, and its bid for one.

    health after a fall f:   HF' = HF × (1 − f)
    rescues until then:      whole debt × (1 − HF' / target)    if HF' is below the trigger

Several rescues during the fall add up to no more than that, because each restores the same target.
The last one may be raised to the order's minimum, which is therefore added.
"""

from collections import Counter
from collections.abc import Iterable

from keeper.common.formulas.standby import request_amount
from keeper.common.units import PPM
from policies.interface.decisions import Act
from policies.interface.view import Duty

RETURN_PPM = 500
"""The default cost of moving a repayment back to the loan's chain."""
MAX_OVERPAYMENT = 2
"""A rescue of more than this multiple of the debt is a transfer to the borrower."""
FEE_MULTIPLE = 2
"""A fee must be this multiple of that cost. Otherwise an owner could have a keeper's inventory
moved to another chain at cost price, as often as the keeper moves it back."""


def crash_need(duty: Duty, fall_ppm: int = PPM) -> int:
    """Return the amount that rescues take if the collateral's price falls by a share.

    A fall of 100 % and a loan that could not be read need the whole budget.
    """
    if fall_ppm >= PPM or not duty.health_ppm:
        return int(duty.budget)
    health_ppm = duty.health_ppm * (PPM - fall_ppm) // PPM
    if health_ppm >= duty.below_ppm:
        return 0
    whole_debt = max(duty.debt, duty.whole_debt)
    rescues = request_amount(
        duty.debt, whole_debt, health_ppm, duty.target_ppm, minimum=0, unspent=duty.budget
    )
    return min(duty.budget, rescues + duty.minimum)


def held_needs(duties: Iterable[Duty], fall_ppm: int = PPM) -> Counter[tuple[int, bytes]]:
    """Return the sum of `crash_need` over this keeper's own duties, by chain and asset."""
    needs: Counter[tuple[int, bytes]] = Counter()
    for duty in duties:
        if duty.held:
            needs[duty.chain, duty.asset] += crash_need(duty, fall_ppm)
    return needs


def rebate_of(duty: Duty | None, act: Act) -> int | None:
    """Return the rebate that a node bids for an act on a duty, or None if it does not bid."""
    if duty is None or not duty.auctioned or act.price < 0:
        return None
    return min(act.price, duty.premium)
