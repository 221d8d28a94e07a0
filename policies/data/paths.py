"""Prices inside a candle, of which only the open, high, low and close are known."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from math import isqrt
from random import Random


def straight_path(corners: Sequence[int], length_ms: int, step_ms: int) -> Iterator[int]:
    """Yield a price every step along straight lines of equal duration between the corners.

    The corners are the prices to pass through, usually open, low, high and close. The first step's
    slope reveals the low, so a policy could read it ahead of time.
    """
    last = len(corners) - 1
    for offset in range(0, length_ms, step_ms):
        part, into = divmod(offset * last, length_ms)
        left, right = corners[part], corners[part + 1]
        yield left + (right - left) * into // length_ms


def random_path(candle: Sequence[int], ticks: int, rng: Random) -> Iterator[int]:
    """Yield `ticks` prices of a random walk from the open towards the close.

    The walk stays within the candle, and reaches the low and the high at random ticks in a random
    order. With two ticks it reaches only the extreme that is farther from the open.

    Args:
        candle: open, low, high and close.
        ticks: how many prices to yield.
        rng: the source of randomness.
    """
    first, low, high, close = candle
    extremes = sorted((low, high), key=lambda price: -abs(price - first))[: ticks - 1]
    anchors = dict(zip(rng.sample(range(1, ticks), len(extremes)), extremes, strict=True))
    max_noise = abs(high - low) // isqrt(ticks)
    for (start, price), (end, goal) in pairwise(
        [(0, first), *sorted(anchors.items()), (ticks, close)]
    ):
        yield price
        for ticks_left in range(end - start, 1, -1):
            price += (goal - price) // ticks_left + rng.randint(-max_noise, max_noise)
            price = max(low, min(high, price))
            yield price
