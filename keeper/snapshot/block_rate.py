"""How fast each chain makes blocks, for contracts that count them (clock.py).

    cut of this view ─┐
    an older cut ─────┴─▶ blocks a second ─▶ head = cut + how long ago it was · pace

Where finality takes twenty minutes, a life counted from the last final block is over before anybody
can act; where a block takes a quarter of a second, a hundred of them are no life. Both are read off
the agreed blocks and their times, so every keeper finds the same.
"""

from collections.abc import Mapping
from functools import lru_cache

from keeper.common.codec import Codec, Spread
from keeper.common.units import ChainId, ceil_div
from keeper.snapshot.decisions import Context, CutBlock

STATE = "pace"
"""Name of the state in the book."""
SPAN_S = 600
"""An older cut is at least as old, once the network runs so long: bursts even out."""
SHORTEST_S = 30
"""From less nothing is concluded."""
Mark = tuple[int, int]
"""Number and time of a block."""
Marks = Mapping[ChainId, Spread[tuple[Mark, Mark]]]
_CODEC = Codec[Marks](Marks, blank={})
_marks = lru_cache(maxsize=8)(_CODEC.decode)


def advance(state: bytes, cut: Mapping[ChainId, CutBlock]) -> bytes:
    """Return the state after a view: per chain an old mark, and the one that will replace it."""
    marks = dict(_marks(state))
    for chain, ref in cut.items():
        here = (ref.number, ref.timestamp)
        old, new = marks.get(chain, (here, here))
        if ref.timestamp >= new[1] + SPAN_S:
            old, new = new, here
        marks[chain] = old, new
    return _CODEC.encode(marks)


def blocks_in(context: Context, chain: ChainId, seconds: int) -> int:
    """Return how many blocks a chain makes in a time, rounded up; 0 while nobody knows."""
    ref, known = context.cut[chain], _marks(context.pace).get(chain)
    number, at = known[0] if known else (ref.number, ref.timestamp)
    passed = ref.timestamp - at
    return 0 if passed < SHORTEST_S else ceil_div(seconds * (ref.number - number), passed)


def seconds_of(context: Context, chain: ChainId, blocks: int) -> int:
    """Return how long a chain takes for so many blocks, rounded up; 0 while nobody knows."""
    ref, known = context.cut[chain], _marks(context.pace).get(chain)
    number, at = known[0] if known else (ref.number, ref.timestamp)
    passed, made = ref.timestamp - at, ref.number - number
    return 0 if passed < SHORTEST_S or not made else ceil_div(blocks * passed, made)


def head(context: Context, chain: ChainId) -> int:
    """Return about which block a chain is at now.

    A chain that has not been heard of for the hard age counts for nothing anyway, and may stand
    still: no more than that is added.
    """
    ref, limits = context.cut[chain], context.parameters.breakers
    lag = ceil_div(context.now_ms, 1000) - ref.timestamp
    ahead = blocks_in(context, chain, max(0, min(lag, limits.state_hard_age_s)))
    return ref.number + max(ahead, context.network.chain(chain).finality_depth)
