"""Judge the age of a chain's newest block from its timestamp.

    age = max(the local clock, the chain's clock) − the block's timestamp

An endpoint can fall behind while it still shows new blocks, so movement does not prove freshness.

The chain's clock is the latest time that recent timestamps imply, continued on the monotonic clock.
It reveals lag when the local clock is behind, or when a test chain was moved forward in time. A
forward jump of the local clock counts only as far as a block's timestamp confirms it, as after a
suspension. A local clock that is ahead from the start cannot be told from lag, so the head counts
as stale and the message names both causes.

On a chain that makes blocks on demand, an old head is normal. Only a block that is already old when
it first appears shows lag there. Every chain without `ChainTraits` is treated in this way.
"""

import math
from dataclasses import dataclass

from keeper.common.chains.facts import FACTS
from keeper.common.formatting import chain_name

STALE_S = 15
"""The shortest age at which a head is stale. It allows for propagation and a clock's error."""
_STALE_BLOCKS = 3
"""On a slow chain, the limit covers one missed slot and the next block's propagation."""
_CHAIN_CLOCK_MEMORY_S = 600.0
"""The chain's clock is set again after this long, so that one false timestamp does not last."""
_OWN_CLOCK_S = 86_400
"""An unlisted chain that is this far behind the local clock is a test chain or a fork, whose
timestamps say nothing about lag."""


@dataclass(frozen=True, slots=True)
class HeadAge:
    """The age of a block at the time when an endpoint reported it as its newest.

    Args:
        seconds: not negative.
        stale: why the block is too old to describe the present, or an empty string.
    """

    seconds: float = 0.0
    stale: str = ""


class HeadClock:
    """Computes the `HeadAge` of each head of one chain, in the order in which they are read."""

    def __init__(self, chain: int) -> None:
        self._chain, self._facts = chain, FACTS.get(chain)
        self.limit_s = max(STALE_S, _STALE_BLOCKS * self._facts.block_s if self._facts else 0)
        """A head that is older than this is stale."""
        self._local_offset, self._chain_offset = math.inf, -math.inf
        """Each clock minus the monotonic time."""
        self._reference = 0, 0, -math.inf
        """The number, timestamp and monotonic time of the block that set the chain's clock."""
        self._newest: tuple[int, int] | None = None
        self._read_at, self._lag_s = -math.inf, 0.0

    def observe(self, number: int, timestamp: int, now: float, unix_s: float) -> HeadAge:
        """Return the age of a head that was read at the monotonic time `now`."""
        self._local_offset = min(max(self._local_offset, timestamp - now), unix_s - now)
        self._set_chain_clock(number, timestamp, now)
        offset = max(self._local_offset, self._chain_offset)
        age_s = max(0.0, now + offset - timestamp)
        if self._facts is None and unix_s - timestamp > _OWN_CLOCK_S:
            age_s = 0.0
        elif self._facts is None or self._facts.on_demand:
            if self._newest not in (None, (number, timestamp)):
                self._lag_s = max(0.0, self._read_at + offset - timestamp)
            age_s = self._lag_s
        self._newest, self._read_at = (number, timestamp), now
        if age_s <= self.limit_s:
            return HeadAge(age_s)
        return HeadAge(
            age_s,
            f"the newest block of {chain_name(self._chain)} is {age_s:.0f} s old: the endpoint"
            " lags, the chain has halted, or this machine's clock is ahead",
        )

    def _set_chain_clock(self, number: int, timestamp: int, now: float) -> None:
        reference_number, reference_timestamp, set_at = self._reference
        is_disproven = number >= reference_number and timestamp < reference_timestamp
        has_expired = now - set_at > _CHAIN_CLOCK_MEMORY_S and number != reference_number
        if is_disproven or has_expired or timestamp - now > self._chain_offset:
            self._chain_offset, self._reference = timestamp - now, (number, timestamp, now)
