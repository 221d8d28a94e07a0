"""Compress a day of candles into the price steps that the devnet's guard scenario plays.

Calm stretches are dropped. Every new low is approached in steps of 1 %, so a fall of 9 % within one
minute takes nine steps. Rebounds of 3 % or more and the closing price take one step each.
"""

from collections.abc import Iterable
from pathlib import Path

from keeper.common.errors import ConfigError
from policies.data.series import Candle, ReadOptions, read, without_advice

STEP_PERCENT, REBOUND_PERCENT = 1, 3
MAX_REBOUNDS = 8
"""Keeps a file of many days from lengthening the replay."""
MIN_FALL_PERCENT, MAX_FALL_PERCENT = 17, 50
"""A smaller fall cannot liquidate a loan that opens above the health factor at which the guard
acts. A larger one is a momentary price spike."""


def compressed(bars: Iterable[Candle], start: int) -> list[int]:
    """Return the steps, scaled so that the first candle opens at `start`."""
    steps: list[int] = []
    first = rebounds = close = 0
    shown = lowest = peak = start
    for bar in bars:
        first = first or bar.open
        low, close = bar.low * start // first, bar.close * start // first
        lowest = min(lowest, low)
        while lowest <= (step := shown * (100 - STEP_PERCENT) // 100):
            if peak * 100 >= shown * (100 + REBOUND_PERCENT) and rebounds < MAX_REBOUNDS:
                steps.append(peak)
                rebounds += 1
            steps.append(step)
            shown = peak = step
        peak = max(peak, close)
    return [*steps, *([lowest] if lowest < shown else []), close]


def steps_of(path: Path, start: int) -> list[int]:
    """Return the steps of a price file.

    Raises:
        ConfigError: it cannot be read, has several markets, or falls too little or too far.
    """
    try:
        all_series = read(path, ReadOptions(timed=False))
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the prices: {without_advice(error)}", where=str(path)
        ) from error
    if len(all_series) != 1:
        raise ConfigError("the file must have the prices of one market", where=str(path))
    steps = compressed(all_series[0], start)
    fall = 100 - min(start, *steps) * 100 / start
    if not MIN_FALL_PERCENT <= fall <= MAX_FALL_PERCENT:
        raise ConfigError(
            f"the lowest price is {fall:.1f} % below the first",
            where=str(path),
            remedy=f"this scenario needs a fall of {MIN_FALL_PERCENT} to {MAX_FALL_PERCENT} %;"
            " `keeper guard backtest` takes any prices",
        )
    return steps
