"""Compute how long an account stays above a health factor under the margin model's worst losses.

    legs ─▶ net exposure per underlying ─▶ × worst move ─▶ loss by time ─▶ seconds above a floor

This gives the deadline of an order that tops up the account (deadline.py). Exposures to one
underlying are netted across venues. Losses of different underlyings are added, with no offset.

Governance sets the worst assumed price move (`latency_haircut`) for each of several durations
(`bucket_s`). Prices are in 10**-8 USD. The health factor is equity divided by `requirement`, the
maintenance margin.
"""

from collections.abc import Iterable, Mapping

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ceil_div
from keeper.flows.deadline import seconds_left
from keeper.margin.engine import AccountMargin
from keeper.margin.latency import latency_haircut
from keeper.settings.parameters import MarginParameters


def exposures(
    parameters: MarginParameters, prices: Mapping[bytes, int], legs: Iterable[Leg]
) -> dict[bytes, int]:
    """Return underlying → net exposure in µUSD, rounded away from zero.

    Raises:
        KeyError: a leg has no price, or its market has no parameters.
    """
    exposure: dict[bytes, int] = {}
    for leg in legs:
        if not leg.size:
            continue
        perp = leg.kind is LegKind.PERP
        market = parameters.market_of[leg.market] if perp else parameters.asset_of[leg.market]
        value = ceil_div(abs(leg.size) * prices[leg.market], 10 ** (market.decimals + 2))
        is_short = leg.kind is LegKind.DEBT or leg.size < 0
        exposure[market.underlying] = exposure.get(market.underlying, 0) + (
            -value if is_short else value
        )
    return exposure


def losses_by_time(
    parameters: MarginParameters, exposure: Mapping[bytes, int]
) -> list[tuple[int, int]]:
    """Return (seconds, largest loss within them in µUSD) for each of these durations."""

    def loss(underlying: bytes, seconds: int) -> int:
        haircut = latency_haircut(parameters.latency, parameters.underlying_of[underlying], seconds)
        return ceil_div(abs(exposure[underlying]) * haircut, PPM)

    return [
        (seconds, sum(loss(underlying, seconds) for underlying in sorted(exposure)))
        for seconds in parameters.latency.bucket_s
    ]


def seconds_above(
    parameters: MarginParameters,
    prices: Mapping[bytes, int],
    legs: Iterable[Leg],
    margin: AccountMargin,
    health_ppm: int,
) -> int:
    """Return for how long an account stays at or above a health floor; 0 if it may not.

    Raises:
        KeyError: a leg has no price, or its market has no parameters.
    """
    losses = losses_by_time(parameters, exposures(parameters, prices, legs))
    return seconds_left(margin.equity, margin.requirement, losses, health_ppm)
