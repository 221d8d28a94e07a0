"""The size and the bonus of a liquidation of a network's margin account.

    health ≥ 1 ─▶ nothing      below ─▶ partial, to the target (1.02)
                               at or below the toxic bound ─▶ full close, insurance, ADL

For a position of notional N whose closing costs bonus b per unit and frees m of requirement, the
minimum x with E − b·x ≥ h·(R − m·x) is (h·R − E) / (h·m − b); toxic once h·m ≤ b.
Sizes are rounded up (enough to reach the target), a seizure is rounded down by the venue.

E is the equity, R the margin requirement, h the target health factor and m the requirement per unit
of notional. Toxic means that a partial close cannot reach the target. ADL (auto-deleveraging) takes
the remaining loss from profitable accounts. A market's window limits the value that is liquidated
per period.
"""

from dataclasses import dataclass
from enum import StrEnum

from keeper.common.units import PPM, ceil_div, ppm_ceil
from keeper.settings.parameters import LiquidationParameters


class Bound(StrEnum):
    """The constraint that determined a liquidation's size."""

    TARGET = "target"
    CLOSE_FACTOR = "close_factor"
    WINDOW = "window"
    SMALL = "small"
    TOXIC = "toxic"
    WHOLE = "whole"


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


def bonus_ppm(equity: int, requirement: int, parameters: LiquidationParameters) -> int:
    """Return the bonus: it grows with the violation 1 − health, up to its cap."""
    if requirement <= 0 or equity >= requirement:
        return parameters.bonus_ppm
    shortfall = requirement - equity
    grown = parameters.bonus_ppm + parameters.bonus_slope_ppm * shortfall // requirement
    return min(parameters.bonus_max_ppm, grown)


def close_limit(
    value: int, equity: int, requirement: int, parameters: LiquidationParameters
) -> int:
    """Return the largest part of a position's value that may be closed at once."""
    small = value <= parameters.full_value
    deep = equity * PPM <= requirement * parameters.full_health_ppm
    return value if small or deep else ppm_ceil(value, parameters.close_factor_ppm)


def close_to_target(
    equity: int, requirement: int, freed_ppm: int, bonus: int, target_ppm: int
) -> int | None:
    """Return the minimum notional to close in µUSD, or None if closing frees less than it costs.

    Args:
        equity: µUSD.
        requirement: R, µUSD.
        freed_ppm: requirement that one unit of notional frees.
        bonus: what closing one unit costs the account, ppm.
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
    parameters: LiquidationParameters,
    window_left: int | None = None,
) -> Size:
    """Return how much of a position's notional to close.

    Args:
        value: the position's notional, µUSD.
        equity: the account's, µUSD.
        requirement: the account's R, µUSD.
        freed_ppm: requirement one unit of its notional frees.
        parameters: the epoch's.
        window_left: what the market's window still allows, µUSD.
    """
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
