"""How quickly a position's health can fall, learnt from what its own prices did. Pure.

    past prices of every part ─▶ health as it would have been ─▶ σ, worst fall within each time
                                                             λ(L) of the margin model ◀─┘

λ(L) = max(J(L), worst seen) + 5 · max(σ_ewma, 2 σ_long) · √L, as `keeper.margin.latency` has it.
J is what ETH lost within L on 17 August 2023, since a calm past knows no crash; where the parts
hardly move against each other, as two dollars or two forms of ether do, a part of it.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import pairwise

from keeper.common.units import PPM
from keeper.guard.position import Position, TokenPosition
from keeper.margin.latency import SECONDS_PER_MINUTE, latency_haircut, root_up
from keeper.settings.parameters import LatencyParameters, UnderlyingParameters

Series = Sequence[tuple[int, int]]
"""(unix seconds, value), ascending."""

TIMES = LatencyParameters((5, 15, 30, 60, 300, 1_200, 3_600, 14_400, 86_400), 5)
CRASH_PPM = (11_000, 19_000, 25_000, 28_000, 65_000, 75_000, 80_000, 90_000, 120_000)
"""J: what ETH lost within each of `TIMES`; below a minute, between the prices of two minutes."""
LIVELY_PPM = 100
"""σ per √minute from which a pair counts as one that can crash: ETH had 128 on its calmest day."""
LEAST_PART = 10
"""Of J, the least part that is reckoned with: pegs break."""
ENOUGH_S = 6 * 3_600
"""A shorter past says nothing about how lively a pair is."""
SPECK = 100
"""What is worth less than this part of the debt moves no health; a stranger can give it."""
RECENT = 60
"""Changes over which σ_ewma forgets half."""


@dataclass(frozen=True, slots=True)
class Volatility:
    """How a position's health moved.

    Args:
        ewma_ppm, long_ppm: volatility per √minute, of late and over all of the past.
        worst_ppm: largest fall within each of `TIMES`.
        known_s: how long a past is known.
    """

    ewma_ppm: int = 0
    long_ppm: int = 0
    worst_ppm: tuple[int, ...] = (0,) * len(CRASH_PPM)
    known_s: int = 0

    def fall(self, seconds: int) -> int:
        """Return λ: the part of its health in ppm that a position may lose within a time."""
        return _fall(self, max(seconds, 1))

    def holds_s(self, health_ppm: int) -> int:
        """Return for how long a health stays above one, by λ: the longest of `TIMES`, or 0."""
        safe = [s for s in TIMES.bucket_s if health_ppm * (PPM - self.fall(s)) > PPM * PPM]
        return max(safe, default=0)


@lru_cache(1024)
def _fall(pace: Volatility, seconds: int) -> int:
    known = pace.known_s >= ENOUGH_S
    usual = pace.long_ppm if known else max(pace.long_ppm, LIVELY_PPM)
    part = max(PPM // LEAST_PART, min(PPM, usual * PPM // LIVELY_PPM))
    jumps = tuple(
        max(crash * part // PPM, seen)
        for crash, seen in zip(CRASH_PPM, pace.worst_ppm, strict=True)
    )
    moved = UnderlyingParameters(b"", 0, jumps, pace.ewma_ppm, usual, 0, 0)
    return latency_haircut(TIMES, moved, seconds)


def pace_of(path: Series) -> Volatility:
    """Return how a value moved, by its past."""
    if len(path) < 2 or path[-1][0] <= path[0][0]:
        return Volatility()
    squares = [
        (end - begin, (move := abs(after - before) * PPM // before) * move * SECONDS_PER_MINUTE)
        for (begin, before), (end, after) in pairwise(_minutely(path))
        if before > 0
    ]
    known = path[-1][0] - path[0][0]
    long = sum(square for _, square in squares) // max(known, ENOUGH_S)  # one jump is no habit
    ewma = long
    for time, square in squares:
        ewma += (square // max(time, SECONDS_PER_MINUTE) - ewma) // RECENT
    return Volatility(root_up(ewma), root_up(long), _worst(path), known)


def _minutely(path: Series) -> Series:
    """Return values a minute apart at least, and the last: a quick jump is no less rare."""
    kept = [path[0]]
    for now, value in path[1:-1]:
        if now >= kept[-1][0] + SECONDS_PER_MINUTE:
            kept.append((now, value))
    return (*kept, path[-1])


def _worst(path: Series) -> tuple[int, ...]:
    """Return the largest fall within each of `TIMES`, from any value to any later one."""
    found = []
    for time in TIMES.bucket_s:
        worst, highest = 0, deque[tuple[int, int]]()  # values that only fall: the first is highest
        for now, value in path:
            while highest and highest[-1][1] <= value:
                highest.pop()
            highest.append((now, value))
            while highest[0][0] < now - time:
                highest.popleft()
            if highest[0][1] > 0:
                worst = max(worst, (highest[0][1] - value) * PPM // highest[0][1])
        found.append(worst)
    return tuple(found)


def position_pace(position: Position, past: Mapping[bytes, Series]) -> Volatility:
    """Return how a position's health moved.

    A part whose past nobody tells may be as lively as any, however calm the others were.
    """
    pace = pace_of(health_path(position, past))
    parts = (*position.debts, *position.collaterals)
    unknown = [part.value for part in parts if not past.get(part.token)]
    return replace(pace, known_s=0) if sum(unknown) * SPECK > position.debt else pace


def health_path(position: Position, past: Mapping[bytes, Series]) -> Series:
    """Return what the position's health would have been at each known price of its parts.

    Args:
        position: as it is now.
        past: prices by token, in any unit: how they moved is what counts. A part without any counts
            at its present price.
    """
    parts = (*position.debts, *position.collaterals)
    known = [past[part.token] for part in parts if past.get(part.token)]
    if not known:
        return ()
    begin = max(series[0][0] for series in known)
    times = sorted({at for series in known for at, _ in series if at >= begin})
    found = []
    for at in times:
        owed = sum(_worth(debt, past, at) for debt in position.debts)
        good = sum(
            _worth(collateral, past, at) * collateral.threshold_ppm
            for collateral in position.collaterals
        )
        if owed:
            found.append((at, good // owed))
    return tuple(found)


def _worth(part: TokenPosition, past: Mapping[bytes, Series], at: int) -> int:
    series = past.get(part.token)
    price = part.price
    if series and series[-1][1] > 0:
        price = price * series[max(bisect_right(series, (at, 1 << 255)) - 1, 0)][1] // series[-1][1]
    worth: int = part.amount * price // 10**part.decimals
    return worth
