"""Divide a pool's deleveraging among the positions of all its markets.

The highest gain per dollar is closed first, and positions with the same one shrink in the same
proportion. Neither depends on an account's size. A market is closed only down to a net value of 0,
because further closes would add to the pool's risk. Amounts are µUSD.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from heapq import merge
from itertools import groupby, islice, takewhile
from operator import attrgetter
from typing import NamedTuple

from keeper.common.legs import Leg
from keeper.common.units import ceil_div
from keeper.snapshot.competition.tasks.task import Market, RequiredClose

_RANK = attrgetter("gain_bps")


class Excess(NamedTuple):
    """A market's value to close, its longs less its shorts, and the move that its pool covers."""

    value: int
    net: int
    move_ppm: int


class RankedPosition(NamedTuple):
    """A position that deleveraging may close, with its gain per dollar."""

    gain_bps: int
    market: Market
    account: bytes
    leg: Leg
    value: int


def share_excesses(
    excesses: Mapping[Market, Excess],
    queues: Mapping[Market, Iterable[RankedPosition]],
    close_of: Callable[[RankedPosition, int], RequiredClose | None],
    min_value: int,
    max_tasks: int,
) -> Iterator[RequiredClose]:
    """Yield closes that lower a pool's requirement as much as closing every excess would.

    Args:
        excesses: those of one pool.
        queues: each market's positions, the highest gain per dollar first.
        close_of: plans the close of about a value; None once the market's limit is used up.
        min_value: the smallest close that pays for its gas.
        max_tasks: the most closes, and so the most positions that share a part.
    """
    moves = {market: max(1, excess.move_ppm) for market, excess in excesses.items()}
    rooms = {market: abs(excess.net) for market, excess in excesses.items()}
    risk = sum(excess.value * moves[market] for market, excess in excesses.items())

    def is_needed(candidate: RankedPosition) -> bool:
        value = min(rooms[candidate.market], risk // moves[candidate.market])
        return max_tasks > 0 and value >= max(1, min_value)

    ranked = merge(
        *(takewhile(is_needed, queue) for queue in queues.values()), key=_RANK, reverse=True
    )
    for _, equals in groupby(ranked, _RANK):
        while group := list(islice(equals, max_tasks)):
            values = Counter[Market]()
            for candidate in group:
                values[candidate.market] += candidate.value
            closable = {market: min(value, rooms[market]) for market, value in values.items()}
            group_risk = sum(max(0, value) * moves[market] for market, value in closable.items())
            removed = min(risk, group_risk)
            for candidate in filter(is_needed, group):
                market = candidate.market
                part = candidate.value * closable[market] * removed
                value = max(min_value, ceil_div(part, values[market] * group_risk))
                if (close := close_of(candidate, value)) is None:
                    rooms[market] = 0
                    continue
                rooms[market] -= close.value
                risk -= close.value * moves[market]
                max_tasks -= 1
                yield close
