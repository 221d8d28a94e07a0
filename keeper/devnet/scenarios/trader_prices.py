"""Find the worst minutes in a price file, and the prices through which they pass."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby, pairwise
from pathlib import Path

from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.devnet.feeds import read_candles
from policies.data.series import Candle

STEP_S = 5
"""The time between two prices. A minute reaches its low after 30 s, and then its close."""
MINUTES = range(4, 16)
"""The replay has the fewest of these minutes in which the price falls by `MIN_FALL_PPM`."""
MIN_FALL_PPM = 50_000
"""At full leverage, a fall of about 3 % starts a liquidation."""
_FIRST_TIME_MS = 10**11
"""A smaller time is the line number of a row without one."""


def read_minutes(path: Path) -> list[Candle]:
    """Return a file's candles, with those of one minute joined. A longer one counts as a minute."""
    candles = read_candles(path)
    if candles[0].at_ms < _FIRST_TIME_MS:
        return candles
    minutes = (list(rows) for _, rows in groupby(candles, lambda candle: candle.at_ms // 60_000))
    return [replace(rows[-1], low=min(row.low for row in rows)) for rows in minutes]


def worst_fall(candles: Sequence[Candle], minutes: int) -> tuple[int, int]:
    """Return the largest fall in ppm within the minutes after a close, and that close's index."""
    falls = (
        (
            PPM
            - min(later.low for later in candles[start + 1 : start + 1 + minutes])
            * PPM
            // candle.close,
            start,
        )
        for start, candle in enumerate(candles[:-1])
    )
    return max(falls, default=(0, 0))


def crash_steps(path: Path) -> tuple[int, ...]:
    """Return a price for every `STEP_S` of a file's worst minutes.

    Raises:
        ConfigError: the file cannot be read, or has no crash.
    """
    candles, fall_ppm, start = read_minutes(path), 0, 0
    for minutes in MINUTES:
        fall_ppm, start = worst_fall(candles, minutes)
        if fall_ppm >= MIN_FALL_PPM:
            break
    else:
        raise ConfigError(
            f"the price falls by at most {max(0, fall_ppm) * 100 / PPM:.1f} % in {minutes} minutes",
            where=str(path),
            remedy=f"the scenario trader needs a fall of {MIN_FALL_PPM * 100 // PPM} %",
        )
    return price_steps(candles[start : start + 1 + minutes])


def price_steps(candles: Sequence[Candle]) -> tuple[int, ...]:
    """Return a price for every `STEP_S` from the first close, through each later low and close."""
    turns, parts = [candles[0].close], 30 // STEP_S
    for candle in candles[1:]:
        turns += candle.low, candle.close
    steps = (
        old + (new - old) * part // parts for old, new in pairwise(turns) for part in range(parts)
    )
    return (*steps, turns[-1])
