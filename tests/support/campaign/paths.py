"""Price paths for the economic properties: random ones, and the minutes of real crash days."""

from dataclasses import dataclass
from random import Random

from policies.data.series import read
from tests.support.shared_data import shared_path

FIRST_PRICE, LOWEST, HIGHEST = 2_000.0, 600.0, 5_000.0
CRASH_DAYS = (
    *(f"binanceus_BTC_USD_{day}.json.xz" for day in ("2021-05-19", "2021-10-21", "2022-06-13")),
    *(f"coinbase_ETH_USD_{day}.jsonl.xz" for day in ("2024-04-13", "2024-08-05", "2025-10-10")),
    *(f"kraken_ETH_USD_{day}.jsonl.xz" for day in ("2025-02-03", "2026-01-31")),
)
GRADUAL_STEP, LARGEST_JUMP = 0.03, 0.6
_DEVIATION, _HEARTBEAT_S = 0.005, 600
"""A real day's minute is played if its price has moved this much, or after this time."""


@dataclass(frozen=True)
class PricePath:
    """Each step is a price and the seconds for which it lasts.

    A gradual path moves by at most `GRADUAL_STEP` in one finality period and five minutes.
    """

    steps: tuple[tuple[float, int], ...]
    is_gradual: bool = False

    @property
    def direction(self) -> int:
        """1 if the price that is furthest from the first is higher, and otherwise -1."""
        furthest = max((price - FIRST_PRICE for price, _ in self.steps), key=abs)
        return 1 if furthest > 0 else -1


def through(targets: list[float], final_s: int, most: float = GRADUAL_STEP) -> PricePath:
    """Return the path that visits some prices, by steps of at most a share."""
    price, steps = FIRST_PRICE, []
    for target in targets:
        while price != target:
            price = max(price * (1 - most), min(price * (1 + most), target))
            steps.append((price, final_s + 300))
    return PricePath(tuple(steps), most <= GRADUAL_STEP)


def random_path(draw: Random, final_s: int) -> PricePath:
    """Return a path within -70 % and +150 %. A third of them turn once, and a third jump."""
    fall, rise = draw.uniform(LOWEST, 1_400), draw.uniform(2_600, HIGHEST)
    targets = [draw.choice([LOWEST, fall, rise, HIGHEST])]
    if draw.random() < 1 / 3:
        targets.append(draw.uniform(LOWEST, HIGHEST))
    jumps = draw.random() < 1 / 3
    return through(targets, final_s, draw.uniform(0.1, LARGEST_JUMP) if jumps else GRADUAL_STEP)


def crash_day(name: str) -> PricePath:
    """Return the closing prices of one of `CRASH_DAYS`, scaled to begin at `FIRST_PRICE`."""
    (series,) = read(shared_path(f"data/{name}"))
    first = last = next(iter(series))
    steps = []
    for candle in series:
        seconds = (candle.at_ms - last.at_ms) // 1_000
        if seconds >= _HEARTBEAT_S or abs(candle.close / last.close - 1) >= _DEVIATION:
            steps.append((FIRST_PRICE * last.close / first.close, seconds))
            last = candle
    return PricePath(tuple(steps))
