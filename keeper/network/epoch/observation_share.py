"""Measure how often final blocks carry this member's observation, on which its rewards depend."""

from collections import deque

from keeper.common.units import PPM
from p2p.consensus.effects import Finalized

WINDOW_BLOCKS = 300
"""The newest blocks that count: five minutes at the default tick."""
MIN_BLOCKS = 30
"""Fewer blocks give no share, because a starting member misses the first few."""


class ObservationShare:
    """One member's share in the blocks after a tick, at which its session began."""

    def __init__(self, me: int, after_tick: int) -> None:
        self._me, self._after_tick = me, after_tick
        self._included = deque[bool](maxlen=WINDOW_BLOCKS)

    def on_final(self, block: Finalized) -> None:
        """Count a final block."""
        if block.tick > self._after_tick:
            self._included.append(any(one.signer == self._me for one in block.observations))

    @property
    def ppm(self) -> int | None:
        """The share of the newest blocks, or None while there are too few."""
        blocks = len(self._included)
        return PPM * sum(self._included) // blocks if blocks >= MIN_BLOCKS else None
