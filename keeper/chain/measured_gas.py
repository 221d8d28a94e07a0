"""Estimate the gas of a kind of work from this keeper's own receipts."""

from collections import deque
from collections.abc import Hashable, Sequence
from contextlib import suppress

import trio

from keeper.chain.port import Chain
from keeper.common.errors import RemoteFault

RECENT = 8
"""Figures kept per kind: enough to include expensive cases, and few enough to drop an outlier."""
READ_S = 5.0
"""Timeout for reading receipts. A missed measurement leaves the earlier estimate in place."""


class MeasuredGas:
    """The gas of the latest successful work of each kind, such as a fill on one chain.

    Args:
        assumed: the estimate for a kind that was not measured yet.
    """

    def __init__(self, assumed: int) -> None:
        self._assumed = assumed
        self._used: dict[Hashable, deque[int]] = {}

    def record(self, kind: Hashable, gas_used: int) -> None:
        """Record the gas of one successful piece of work."""
        self._used.setdefault(kind, deque(maxlen=RECENT)).append(gas_used)

    async def measure(self, kind: Hashable, chain: Chain, transactions: Sequence[bytes]) -> None:
        """Record the total gas of some transactions, if all of them have a successful receipt."""
        with trio.move_on_after(READ_S), suppress(RemoteFault):
            receipts = await chain.receipts(transactions)
            used = [one.gas_used for one in receipts if one is not None and one.succeeded]
            if len(used) == len(transactions):
                self.record(kind, sum(used))

    def units(self, kind: Hashable) -> int:
        """Return the highest recent figure, so that one receipt shows a rise in gas costs."""
        return max(self._used.get(kind, ()), default=self._assumed)
