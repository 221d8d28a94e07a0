"""Compute the size and the bonus of a liquidation of a network's margin account.

    health ≥ 1 ─▶ nothing      below ─▶ partial, to the target (1.02)
                               at or below the toxic bound ─▶ full close, insurance, ADL

E is the equity, R the margin requirement and h the target health factor. Closing one unit of
notional costs the bonus b and frees m of the requirement. The notional x to close must satisfy

    E − b·x ≥ h·(R − m·x)        so        x ≥ (h·R − E) / (h·m − b)

If h·m ≤ b, no partial close can reach the target, and the liquidation is called toxic. ADL
(auto-deleveraging) takes a remaining loss from profitable accounts. Sizes are rounded up, so that
they reach the target. The venue rounds a seizure down.

The network's rules and the backtests both use this, so a change raises `RULE_SET`.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol

from keeper.common.units import PPM, ceil_div, ppm_ceil


class SizeRules(Protocol):
    """The governed parameters of sizes and bonuses."""

    @property
    def target_health_ppm(self) -> int:
        """The health factor that a partial liquidation restores."""

    @property
    def close_factor_ppm(self) -> int:
        """The largest share that is closed at once."""

    @property
    def full_health_ppm(self) -> int:
        """The health factor at or below which a whole position may be closed."""

    @property
    def full_value(self) -> int:
        """The µUSD up to which a whole position may be closed."""

    @property
    def dust_value(self) -> int:
        """The µUSD below which a remainder is closed too."""

    @property
    def bonus_ppm(self) -> int:
        """The bonus at a health factor of 1."""

    @property
    def bonus_slope_ppm(self) -> int:
        """The rise of the bonus with 1 − health factor."""

    @property
    def bonus_max_ppm(self) -> int:
        """The highest bonus."""


class Bound(StrEnum):
    """The constraint that determined a liquidation's size."""

    TARGET = "target"
    CLOSE_FACTOR = "close_factor"
    WINDOW = "window"  # the market's limit on the value liquidated per period
    SMALL = "small"  # the remainder would be dust, so it is closed too
    TOXIC = "toxic"
    WHOLE = "whole"  # the target needs the whole position or more


@dataclass(frozen=True, slots=True)
class Size:
    """The size of a liquidation.

    Args:
        value: µUSD of debt repaid or of notional closed.
        bonus_ppm: the liquidator's bonus on that value.
        bound: the constraint that determined the value.
    """

    value: int
    bonus_ppm: int
    bound: Bound


def bonus_ppm(equity: int, requirement: int, parameters: SizeRules) -> int:
    """Return the bonus: it grows with 1 − health factor, up to its cap."""
    if requirement <= 0 or equity >= requirement:
        return parameters.bonus_ppm
    shortfall = requirement - equity
    grown = parameters.bonus_ppm + parameters.bonus_slope_ppm * shortfall // requirement
    return min(parameters.bonus_max_ppm, grown)


def close_limit(value: int, equity: int, requirement: int, parameters: SizeRules) -> int:
    """Return the largest part of a position's value that may be closed at once."""
    small = value <= parameters.full_value
    far_below_margin = equity * PPM <= requirement * parameters.full_health_ppm
    return value if small or far_below_margin else ppm_ceil(value, parameters.close_factor_ppm)


def close_to_target(
    equity: int, requirement: int, freed_ppm: int, bonus: int, target_ppm: int
) -> int | None:
    """Return the minimum notional to close in µUSD, or None if closing frees less than it costs.

    Args:
        equity: µUSD.
        requirement: R, µUSD.
        freed_ppm: requirement that one unit of notional frees.
        bonus: the account's cost of closing one unit, ppm.
        target_ppm: h.
    """
    if equity * PPM >= target_ppm * requirement:
        return 0
    gain = target_ppm * freed_ppm - bonus * PPM
    if gain <= 0:
        return None
    return ceil_div((target_ppm * requirement - equity * PPM) * PPM, gain)


def size_position(
    value: int,
    equity: int,
    requirement: int,
    freed_ppm: int,
    parameters: SizeRules,
    window_left: int | None = None,
    *,
    bonus: int | None = None,
) -> Size:
    """Return how much of a position's notional to close.

    Args:
        value: the position's notional, µUSD.
        equity: the account's, µUSD.
        requirement: the account's R, µUSD.
        freed_ppm: requirement one unit of its notional frees.
        parameters: the liquidation parameters in force.
        window_left: the µUSD that may still be liquidated in this market in the current period.
        bonus: ppm, if it does not follow from `equity` and `requirement`.
    """
    if bonus is None:
        bonus = bonus_ppm(equity, requirement, parameters)
    needed = close_to_target(equity, requirement, freed_ppm, bonus, parameters.target_health_ppm)
    if needed == 0:
        return Size(0, bonus, Bound.TARGET)
    limit = close_limit(value, equity, requirement, parameters)
    if needed is None:
        size = Size(value, bonus, Bound.TOXIC)
    elif needed >= value:
        size = Size(value, bonus, Bound.WHOLE)
    else:
        size = Size(needed, bonus, Bound.TARGET)
    if size.bound is not Bound.TOXIC and size.value > limit:
        size = Size(limit, bonus, Bound.CLOSE_FACTOR)
    if size.value < value and value - size.value < parameters.dust_value:
        size = Size(value, bonus, Bound.SMALL)
    if window_left is not None and size.value > window_left:
        size = Size(max(0, window_left), bonus, Bound.WINDOW)
    return size
