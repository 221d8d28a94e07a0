"""The clock that contracts go by: what a view writes into their leaves, and reads off their chains.

    present of the view ─┬─ + life ─▶ until()   expiry of a leaf        seconds
    its chain's cut ─────┼──────────▶ shown()   what has passed there   blocks in generation 1
    seconds ─────────────┴──────────▶ spell()   as long on this clock

A decision may be forgotten once `shown` is past its expiry: the contract refuses it from then on,
however far the chain lags. Where contracts count blocks, the present is reckoned (block_rate.py).
"""

from keeper.common.units import ChainId, ceil_div
from keeper.settings.network import SECONDS
from keeper.snapshot import block_rate
from keeper.snapshot.decisions import Context

LEAST_LIFE_S = 120
"""A decision must be sealed, sent and mined on a busy day."""
ERRAND_S = 600
"""Life of what no parameter gives one: a slow chain makes dozens of blocks in it."""
TURN_S, TURN_BLOCKS = 4, 3
"""A keeper's turn at a task, at least: one missed block costs no bond."""
NEVER = 2**62
"""Expiry of a decision on a ledger of coins: a transaction that was signed does not expire."""


def shown(context: Context, chain: ChainId) -> int:
    """Return the time in a chain's agreed final block, as its contracts told it there."""
    return context.clocks[chain]


def present(context: Context, chain: ChainId) -> int:
    """Return what a chain's contracts would take for the time now."""
    if context.network.generation == SECONDS:
        return ceil_div(context.now_ms, 1000)
    return block_rate.head(context, chain)


def spell(context: Context, chain: ChainId, seconds: int) -> int:
    """Return a number of seconds on this clock, rounded up; 0 while nobody knows."""
    if context.network.generation == SECONDS:
        return seconds
    return block_rate.blocks_in(context, chain, seconds)


def until(context: Context, chain: ChainId, life: int) -> int:
    """Return the expiry of a decision made now that lives so long, on this clock."""
    if context.network.chain(chain).ledger:
        return NEVER
    return present(context, chain) + max(life, spell(context, chain, LEAST_LIFE_S))


def errand(context: Context, chain: ChainId, blocks: int) -> int:
    """Return the expiry of what no parameter gives a life: so many blocks where those count."""
    life = ERRAND_S if context.network.generation == SECONDS else blocks
    return until(context, chain, life)


def turn(context: Context, chain: ChainId) -> int:
    """Return how long one keeper's turn lasts at least, on this clock."""
    if context.network.generation == SECONDS:
        return max(TURN_S, block_rate.seconds_of(context, chain, TURN_BLOCKS))
    return spell(context, chain, TURN_S)


def stalled(context: Context, chain: ChainId, start: int, end: int, turn_s: int) -> bool:
    """Return whether a chain lacked blocks for half a turn since the last cut, within a span."""
    before, now = context.previous_cut.get(chain), context.cut[chain]
    if not before or now.timestamp < start or before.timestamp > end:
        return False
    usual = block_rate.seconds_of(context, chain, now.number - before.number)
    return usual > 0 and 2 * (now.timestamp - before.timestamp - usual) >= turn_s
