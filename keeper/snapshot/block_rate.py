"""Estimate each chain's block rate, for contracts that measure time in blocks (clock.py).

    cut of this view ─┐
    an older cut ─────┴─▶ blocks per second ─▶ head = cut + age of the cut · block rate

If finality takes twenty minutes, a lifetime counted from the last final block ends before anyone
can act. If a block takes a quarter of a second, a hundred blocks are too short. The estimates use
only agreed blocks and their timestamps, so every keeper gets the same result.
"""

from collections.abc import Mapping
from functools import lru_cache

from keeper.common.storage.codec import Codec, Inline
from keeper.common.units import ChainId, ceil_div
from keeper.snapshot.decisions import Context, CutBlock

STATE_KEY = "pace"
"""Key of the block rates in the agreed state."""
SPAN_S = 600
"""Minimum age of the older cut once the network has run that long, so that bursts average out."""
MIN_SPAN_S = 30
"""Shortest span from which a rate is estimated."""
Sample = tuple[int, int]
"""Number and time of a block."""
Samples = Mapping[ChainId, Inline[tuple[Sample, Sample]]]
_CODEC = Codec[Samples](Samples, blank={})
_decode = lru_cache(maxsize=8)(_CODEC.decode)


def encode(samples: Samples) -> bytes:
    """Return the bytes for the agreed state."""
    return _CODEC.encode(samples)


def block_rates_in(states: Mapping[str, bytes]) -> Samples:
    """Return the samples among a snapshot's rule states."""
    return _decode(states.get(STATE_KEY, b""))


def advance(previous: Samples, cut: Mapping[ChainId, CutBlock]) -> Samples:
    """Return the state after a view: per chain an old sample, and the one that will replace it."""
    samples = dict(previous)
    for chain, block in cut.items():
        current = (block.number, block.timestamp)
        old, new = samples.get(chain, (current, current))
        if block.timestamp >= new[1] + SPAN_S:
            old, new = new, current
        samples[chain] = old, new
    return samples


def blocks_in(context: Context, chain: ChainId, seconds: int) -> int:
    """Return the blocks that a chain produces in a time, rounded up; 0 if the rate is unknown."""
    block, pair = context.cut[chain], context.block_rates.get(chain)
    number, timestamp = pair[0] if pair else (block.number, block.timestamp)
    elapsed = block.timestamp - timestamp
    return 0 if elapsed < MIN_SPAN_S else ceil_div(seconds * (block.number - number), elapsed)


def seconds_for(context: Context, chain: ChainId, blocks: int) -> int:
    """Return the seconds that some blocks take, rounded up; 0 if the rate is unknown."""
    return _seconds(context.block_rates, context.cut[chain], blocks)


def block_ms(samples: Samples, block: CutBlock) -> int:
    """Return the time between blocks at a cut; 0 if it is unknown."""
    return _seconds(samples, block, 1_000)


def _seconds(samples: Samples, block: CutBlock, blocks: int) -> int:
    pair = samples.get(block.chain)
    number, timestamp = pair[0] if pair else (block.number, block.timestamp)
    elapsed, produced = block.timestamp - timestamp, block.number - number
    return 0 if elapsed < MIN_SPAN_S or not produced else ceil_div(blocks * elapsed, produced)


def head(context: Context, chain: ChainId) -> int:
    """Estimate a chain's current block number.

    The extrapolation covers at most `state_hard_age_s`. A chain with an older cut may have halted,
    and its collateral no longer secures new positions anyway.
    """
    block, limits = context.cut[chain], context.parameters.breakers
    lag = ceil_div(context.now_ms, 1000) - block.timestamp
    ahead = blocks_in(context, chain, max(0, min(lag, limits.state_hard_age_s)))
    # `finality_depth` is the number of confirmations after which a block counts as final.
    return block.number + max(ahead, context.network.chain(chain).finality_depth)
