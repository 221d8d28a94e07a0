"""Random crashes, second by second, for the guard's own backtest."""

import math
import random
from collections.abc import Iterable

from keeper.guard.loans import backtest
from keeper.guard.loans.backtest import BacktestOutcomes, ModelLoan
from keeper.guard.rescue import GuardSettings

SPAN_S = 2 * 3600
Path = tuple[list[int], ModelLoan]
"""A price each second, in 10**-8 USD, and the position that meets them."""


def draw(rng: random.Random, fall: tuple[float, float] = (0.25, 0.5)) -> Path:
    """Return a crash: a fall of 25 to 50 % within two hours, with jumps of up to some percent."""
    depth, begin = -math.log(1 - rng.uniform(*fall)), rng.randrange(60, SPAN_S // 2)
    end = begin + rng.randrange(600, SPAN_S // 2)
    price, prices = 2000.0, []
    for now in range(SPAN_S):
        step = rng.gauss(0, 0.8 / math.sqrt(365 * 86_400))
        if begin <= now < end:
            step -= depth / (end - begin)
        if rng.random() < 4 / SPAN_S:
            step -= rng.expovariate(1 / 0.015)
        price *= math.exp(step)
        prices.append(int(price * 10**8))
    return prices, backtest.random_loan(rng, 1.3, 1.55)


def play(path: Path, settings: GuardSettings) -> BacktestOutcomes:
    """Return how one position ends, with and without a guard."""
    prices, case = path
    return backtest.replay([case], settings, enumerate(prices))


def shares(paths: Iterable[Path], settings: GuardSettings) -> dict[str, int]:
    """Return the counts of each outcome over some price paths."""
    ended = [play(path, settings) for path in paths]
    names = (
        "positions",
        "savable",
        "lost",
        "lost_though_savable",
        "lost_after_late_transfer",
        "unguarded_lost",
    )
    return {name: sum(getattr(outcome, name) for outcome in ended) for name in names}
