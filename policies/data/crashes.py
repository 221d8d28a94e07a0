"""Three hours of prices around a crash: invented ones, or those in a user's price files."""

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import astuple, dataclass, replace
from datetime import UTC, datetime
from itertools import accumulate, pairwise
from random import Random

import numpy as np

from policies.data.initial_state import PRICE_UNIT
from policies.data.market_names import DEFAULT_MARKET
from policies.data.series import Series, usual_step

MINUTE_MS = 60_000
MINUTES_BEFORE, MINUTES_AFTER = 120, 60
"""The time before and after a crash's lowest price."""
MIN_FALL = 0.05
"""A smaller fall in a file is no crash, because it liquidates almost none of the accounts."""
MAX_CANDLE_MS = 60 * MINUTE_MS
"""Longer candles do not show how fast the price fell."""
_START_MS = int(datetime(2000, 1, 1, tzinfo=UTC).timestamp()) * 1000
_START_USD = 2_000


@dataclass(frozen=True, slots=True)
class Shape:
    """The measures of a crash."""

    depth: float
    """The fall from the highest price of the two hours before the low."""
    minutes: float
    """The time that the second half of that fall takes."""
    rebound: float
    """The share of the fall that is recovered an hour after the low."""
    volatility: float
    """The usual move of a minute within an hour of the low."""


REAL_SHAPES = {
    "2021-05-19": Shape(0.236, 9, 0.56, 0.0107),
    "2022-06-13": Shape(0.056, 33, 0.43, 0.0024),
    "2023-08-17": Shape(0.085, 4, 0.34, 0.0009),
    "2024-04-13": Shape(0.120, 4, 0.21, 0.0026),
    "2024-08-05": Shape(0.215, 3, 0.30, 0.0047),
    "2025-02-03": Shape(0.259, 4, 0.51, 0.0037),
    "2025-10-10": Shape(0.131, 6, 0.74, 0.0030),
    "2026-01-31": Shape(0.116, 7, 0.53, 0.0021),
}
"""Measured on one-minute candles of BTC (the first two days) and ETH."""


@dataclass(frozen=True, slots=True)
class CrashPrices:
    """The candles around a fall, and a few words that identify it."""

    series: Series
    about: str


def invented(rng: Random) -> CrashPrices:
    """Return an invented crash of ETH, whose shape lies between those of two real days."""
    one, other = (astuple(shape) for shape in rng.sample(list(REAL_SHAPES.values()), 2))
    weight = rng.random() / 3  # near one day, so that the extremes occur too
    shape = Shape(*(a ** (1 - weight) * b**weight for a, b in zip(one, other, strict=True)))
    power = math.log(0.5) / math.log(1 - shape.minutes / MINUTES_BEFORE)
    fall = [(at / MINUTES_BEFORE) ** power for at in range(MINUTES_BEFORE + 1)]
    rise = [1 - shape.rebound * math.sqrt(at / MINUTES_AFTER) for at in range(1, MINUTES_AFTER + 1)]
    noise = [0.0, *_bridge(MINUTES_BEFORE, rng), *_bridge(MINUTES_AFTER, rng)]
    # Half of a minute's move persists, and the rest is the candle's range.
    spread = shape.volatility / 2
    prices = [
        _START_USD * PRICE_UNIT * (1 - shape.depth * fallen) * math.exp(spread * offset)
        for fallen, offset in zip((*fall, *rise), noise, strict=True)
    ]
    rows = []
    for minute, (first, close) in enumerate(pairwise(prices)):
        low = min(first, close) * (1 - abs(rng.gauss(0, spread)))
        high = max(first, close) * (1 + abs(rng.gauss(0, spread)))
        rows.append((_START_MS + minute * MINUTE_MS, *map(round, (first, low, high, close))))
    about = f"an invented fall of {shape.depth * 100:.0f} %, half of it in {shape.minutes:.0f} min"
    return CrashPrices(Series(DEFAULT_MARKET, np.array(rows, dtype=np.int64)), about)


def _bridge(steps: int, rng: Random) -> list[float]:
    """Return a random walk from zero back to zero, without its start."""
    walk = list(accumulate(rng.gauss(0, 1) for _ in range(steps)))
    return [value - walk[-1] * at / steps for at, value in enumerate(walk, 1)]


def crashes_in(series: Series) -> list[CrashPrices]:
    """Return every fall of `MIN_FALL` within two hours, or else the deepest one. None overlap.

    Raises:
        ValueError: the candles are too long.
    """
    if (step_ms := usual_step(series.rows)) > MAX_CANDLE_MS:
        raise ValueError(
            f"{series.market} has candles of {step_ms / MAX_CANDLE_MS:g} hours, which do not show"
            " how fast the price fell; use candles of a minute, or at most an hour"
        )
    times, _, lows, highs, _ = series.rows.T
    firsts = np.searchsorted(times, times - MINUTES_BEFORE * MINUTE_MS)
    falls = 1 - lows / _highest_since(highs.tolist(), firsts.tolist())
    length_ms = (MINUTES_BEFORE + MINUTES_AFTER) * MINUTE_MS
    found: dict[int, CrashPrices] = {}
    while (fall := falls[low := int(falls.argmax())]) >= MIN_FALL or not found:
        end = np.searchsorted(times, times[low] + MINUTES_AFTER * MINUTE_MS, side="right")
        # A candle's length is the time to its neighbour, so two are needed.
        rows = series.rows[min(firsts[low], max(0, end - 2)) : max(end, 2)]
        moment = datetime.fromtimestamp(times[low] / 1000, UTC)
        about = f"{series.market} falls by {fall * 100:.0f} % until {moment:%Y-%m-%d %H:%M}"
        found[low] = CrashPrices(replace(series, rows=rows, notes=()), about)
        falls[abs(times - times[low]) <= length_ms] = -1
    return [found[low] for low in sorted(found)]


def _highest_since(highs: Sequence[int], firsts: Sequence[int]) -> list[int]:
    """Return for each candle the highest price from the candle `firsts` names up to it."""
    peaks = deque[int]()
    highest = []
    for at, first in enumerate(firsts):
        while peaks and highs[peaks[-1]] <= highs[at]:
            peaks.pop()
        peaks.append(at)
        while peaks[0] < first:
            peaks.popleft()
        highest.append(highs[peaks[0]])
    return highest
