"""Estimate each chain's block rate, for contracts that measure time in blocks (clock.py).

    cut of this view ─┐
    an older cut ─────┴─▶ blocks per second ─▶ head = cut + age of the cut · block rate

If finality takes twenty minutes, a lifetime counted from the last final block ends before anyone
can act. If a block takes a quarter of a second, a hundred blocks are too short. The estimates use
only agreed blocks and their timestamps, so every keeper gets the same result.
"""

from collections.abc import Mapping
from functools import lru_cache

from keeper.common.codec import Codec, Spread
from keeper.common.units import ChainId, ceil_div
from keeper.snapshot.decisions import Context, CutBlock

STATE = "pace"
"""Key of the block rates in the agreed state."""
SPAN_S = 600
"""Minimum age of the older cut once the network has run that long, so that bursts average out."""
SHORTEST_S = 30
"""Shortest span from which a rate is estimated."""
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
    """Return the blocks that a chain produces in a time, rounded up; 0 if the rate is unknown."""
    ref, known = context.cut[chain], _marks(context.block_rates).get(chain)
    number, at = known[0] if known else (ref.number, ref.timestamp)
    passed = ref.timestamp - at
    return 0 if passed < SHORTEST_S else ceil_div(seconds * (ref.number - number), passed)


def seconds_of(context: Context, chain: ChainId, blocks: int) -> int:
    """Return the seconds that some blocks take, rounded up; 0 if the rate is unknown."""
    ref, known = context.cut[chain], _marks(context.block_rates).get(chain)
    number, at = known[0] if known else (ref.number, ref.timestamp)
    passed, made = ref.timestamp - at, ref.number - number
    return 0 if passed < SHORTEST_S or not made else ceil_div(blocks * passed, made)


def head(context: Context, chain: ChainId) -> int:
    """Estimate a chain's current block number.

    The extrapolation is capped at the hard age limit. An older chain may have halted, and its
    collateral no longer counts anyway.
    """
    ref, limits = context.cut[chain], context.parameters.breakers
    lag = ceil_div(context.now_ms, 1000) - ref.timestamp
    ahead = blocks_in(context, chain, max(0, min(lag, limits.state_hard_age_s)))
    return ref.number + max(ahead, context.network.chain(chain).finality_depth)
