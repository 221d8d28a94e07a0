"""The smallest liquidations that reach a target health, and the price impact of a sale.

    HF = Σ C·LT / Σ D          k = LT·(1 + bonus)
    least repay for HF ≥ h:    r = (h·ΣD − ΣC·LT) / (h − k)        if HF > k, otherwise ΣD
    perp: closing a share f of a leg with notional N and margin m moves
          equity by −f·N·bonus and the requirement by −f·m

This repeats the arithmetic of keeper/common/formulas/liquidation_size.py, which would slow the
start of a policy's process. A property test keeps the two equal. A loan whose health factor is at
or below k gets worse with a partial liquidation, so it is closed completely. Amounts to close are
rounded up, and proceeds are rounded down.

HF is the health factor, h its target, C collateral, D debt and LT the liquidation threshold.
"""

from collections.abc import Sequence

from keeper.common.units import PPM, ceil_div


def _unit(decimals: int) -> int:
    """Return the divisor that turns size times a 10**-8 USD price into µUSD."""
    unit: int = 10 ** (decimals + 2)
    return unit


def value_floor(size: int, price: int, decimals: int) -> int:
    """Return µUSD of a size at a price, rounded towards minus infinity."""
    return size * price // _unit(decimals)


def value_ceil(size: int, price: int, decimals: int) -> int:
    """Return µUSD of a size at a price, rounded towards plus infinity."""
    return ceil_div(size * price, _unit(decimals))


def gas_cost(units: int, price_wei: int, coin_price: int) -> int:
    """Return µUSD of gas, rounded up. `coin_price` is the native token's, in 10**-8 USD."""
    return value_ceil(units * price_wei, coin_price, 18)


def size_within(value: int, price: int, decimals: int) -> int:
    """Return the largest size worth at most `value` µUSD (price > 0)."""
    return value * _unit(decimals) // price


def size_for(value: int, price: int, decimals: int) -> int:
    """Return the least size worth at least `value` µUSD (price > 0)."""
    return ceil_div(value * _unit(decimals), price)


def min_repay(debt: int, weighted: int, threshold_ppm: int, bonus_ppm: int, target: int) -> int:
    """Return the least µUSD to repay so that health reaches `target` ppm, at most the debt.

    Args:
        debt: Σ D in µUSD.
        weighted: Σ C·LT in µUSD · ppm, not divided.
        threshold_ppm: LT of the collateral that is seized.
        bonus_ppm: its liquidation bonus.
        target: wanted health factor in ppm.
    """
    factor = threshold_ppm * (PPM + bonus_ppm)
    if weighted * PPM <= debt * factor or target * PPM <= factor:
        return debt
    missing = (target * debt - weighted) * PPM
    return min(debt, max(0, ceil_div(missing, target * PPM - factor)))


def min_close(
    equity: int, requirement: int, notional: int, margin_ppm: int, bonus_ppm: int, target: int
) -> int:
    """Return the least µUSD of a perp's notional to close for equity ≥ target · requirement.

    Args:
        equity: the account's equity in µUSD.
        requirement: the account's margin requirement in µUSD.
        notional: the leg's notional in µUSD.
        margin_ppm: requirement that a unit of the leg's notional adds.
        bonus_ppm: the liquidator's bonus as a share of the closed notional.
        target: wanted equity / requirement in ppm.
    """
    missing = target * requirement - equity * PPM
    if missing <= 0:
        return 0
    relief = target * margin_ppm - bonus_ppm * PPM
    if relief <= 0:
        return notional
    return min(notional, ceil_div(missing * PPM, relief))


def impact_ppm(points: Sequence[tuple[int, int]], size: int) -> int | None:
    """Interpolate a sale's price impact between (size, impact) points; None beyond the last."""
    below_size, below_impact = 0, 0
    for point_size, impact in points:
        if size <= point_size:
            span = point_size - below_size
            return below_impact + ceil_div((impact - below_impact) * (size - below_size), span or 1)
        below_size, below_impact = point_size, impact
    return None


def price_gap_ppm(points: Sequence[tuple[int, int]]) -> int:
    """Return what a sale of any size loses against the oracle: a curve's impact at size 1."""
    return points[0][1] if points and points[0][0] == 1 else 0


def largest_within(points: Sequence[tuple[int, int]], limit_ppm: int) -> int:
    """Return the largest size whose impact stays within a limit."""
    best, below_size, below_impact = 0, 0, 0
    for point_size, impact in points:
        if impact <= limit_ppm:
            best = point_size
        elif impact > below_impact:
            headroom = (
                (point_size - below_size) * (limit_ppm - below_impact) // (impact - below_impact)
            )
            return max(best, below_size + max(0, headroom))
        below_size, below_impact = point_size, impact
    return best


def whole_if_dust(size: int, position_size: int, min_left: int, allowed: int) -> int:
    """Return `size`, adjusted so that the rest of the position is zero or at least `min_left`.

    Args:
        size: the desired size.
        position_size: the position's size.
        min_left: the smallest remainder that the venue accepts.
        allowed: the maximum that one call may close.
    """
    remainder = position_size - size
    if remainder <= 0:
        return min(position_size, allowed)
    if remainder >= min_left:
        return size
    if position_size <= allowed:
        return position_size
    return max(0, position_size - min_left)


def without_dust(size: int, full_size: int, max_partial: int, allowed: int) -> int:
    """Return the size nearest to the desired one that leaves no dust, or 0 if there is none.

    Args:
        size: the desired size.
        full_size: the size that repays all of the debt or seizes all of the collateral.
        max_partial: the largest size that leaves enough of both.
        allowed: the maximum that one call may close.
    """
    if size <= max_partial:
        return size
    return full_size if full_size <= allowed else max(0, min(max_partial, allowed))
