"""State the rule that decides every order of a group, and hold its constants.

`matching.plan_hedged` applies it alike to reducing an endangered leg, to following and to closing.

Cause (`causes.py`): the guard follows its own fills, and those that a venue has forced, at once.
    It follows the owner's trades after the grace period, and coins that left without one never.
Net delta (`net_delta.py`): no side follows as far as holdings outside the group offset the gap.
Price (`prices.py`): an order's limit comes from the other legs' price, and its size from the book.
    The fills of a closing count against its cost limit (`closing.py`).
Danger (`allowance.py`): a leg is reduced only as far as the other side can follow. If its
    liquidation is imminent, it is reduced by the least amount in any case, and may pay as much as
    the liquidation would cost.
"""

from decimal import Decimal

from keeper.common.units import USD

MAX_COST = Decimal("0.02")
"""An order's limit is this far from the reference price in a calm market."""
COST_PER_SWING, MAX_SWING_COST = Decimal("0.5"), Decimal("0.03")
"""The swing widens that, because the readings of two venues are seconds apart."""
PRICE_TOLERANCE = Decimal("0.1")
"""Two assets count as equivalent only if their prices agree with their ratio within this part. The
same holds between a market and a loan's oracle, which lags."""
SLICE_DEPTH, SLICE_SHARE = Decimal("0.0025"), Decimal("0.1")
"""A slice takes what rests this near to the best price, and at least this share of what rests
within its limit. The book can then refill before the next slice."""
IMMINENT_SHARE = Decimal("0.5")
"""Liquidation is imminent below this part of the distance at which a leg is reduced."""
SLICES = 20
"""Without a book, a slice is a side divided by this, unless the owner states its size."""

CONFIRM_S = 6
"""A change that no fill explains must still show in readings that are this much later, because the
answer may have been wrong. It is the shortest grace period."""
RECENT_S = 120
"""The most by which a reading may lag behind a fill, or a venue's clock differ from ours."""
MOVED_SHARE = Decimal("0.9")
"""The listed size of a staked token or an Earn balance is at least this share of its true one."""
SHRUNK_PPM = 10
"""The smallest change of scale that counts as a change."""
MIN_ORDER = 11 * USD
GROWTH_BANDS = 2
"""A side has grown if it exceeds its record by this many bands. Less can be a rest that was inside
the band at a lower price."""
