"""Compute the latency haircut λ, for price risk during the time L that it takes to reach funds.

    L = time to finality + the bridge's p95 latency + time to execute, rounded up to one of a few
        fixed durations (buckets)
    λ = J(L) + k · max(σ_ewma, 2 σ_long) · √(L / 60 s)

σ_ewma and σ_long are the recent and the long-run volatility per minute, and k is a parameter.
Scaling by √time alone understates the price jumps of crash days, so J adds a fixed amount per
bucket. Above the last bucket λ is 100 %: funds unreachable for that long count as worthless.

For new credit and withdrawals, L also includes the age of the chain's agreed block.
"""

from bisect import bisect_left
from math import isqrt

from keeper.common.units import PPM, ceil_div
from keeper.settings.parameters import ChainParameters, LatencyParameters, UnderlyingParameters

SECONDS_PER_MINUTE = 60


def time_to_act(chain: ChainParameters, age_s: int) -> int:
    """Return the latency in seconds, before it is rounded up to a bucket.

    Raises:
        ValueError: the age is negative.
    """
    if age_s < 0:
        raise ValueError(
            f"state of chain {chain.chain} is {age_s} s old: an age cannot be negative"
        )
    return age_s + chain.finality_s + chain.bridge_p95_s + chain.execution_s


def bucket(latency: LatencyParameters, time_s: int) -> int | None:
    """Return the index of the smallest bucket that covers the time, or None above the last."""
    index = bisect_left(latency.bucket_s, time_s)
    return index if index < len(latency.bucket_s) else None


def sqrt_ceil(value: int) -> int:
    """Return the square root rounded up."""
    return isqrt(value - 1) + 1 if value > 0 else 0


def latency_haircut(
    latency: LatencyParameters, underlying: UnderlyingParameters, time_s: int
) -> int:
    """Return λ in ppm, rounded up, at most 100 %."""
    index = bucket(latency, time_s)
    if index is None:
        return PPM
    sigma = max(underlying.sigma_ewma_ppm, 2 * underlying.sigma_long_ppm) * latency.k
    variance = ceil_div(sigma * sigma * latency.bucket_s[index], SECONDS_PER_MINUTE)
    return min(PPM, underlying.jump_ppm[index] + sqrt_ceil(variance))
