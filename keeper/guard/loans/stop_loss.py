"""Decide what a stop loss may do, for the keeper, its rehearsal and the set-up's chart.

The contract lets a stop loss sell any loan of its owner in its market. The guard therefore follows
the debt's shares. A stop loss is in doubt if they reached zero, fell by more than half, or changed
between two distant readings. It then sells only as a last resort, until its owner confirms it.
"""

from dataclasses import dataclass, replace

import trio

from keeper.common.units import PPM
from keeper.guard.known_loan import CHANGED, KnownLoan
from keeper.guard.loans.trigger import MARGIN_PPM
from keeper.guard.planner.cover import stop_text
from keeper.guard.port import FundingSource
from keeper.guard.position import Position
from keeper.guard.store import GuardStore, OrderKey

GAP_S, GAP_BLOCKS = 30, 2
"""Between readings that are further apart in both, a loan may have been replaced by another."""
MIN_STOP_HEALTH_PPM = PPM + MARGIN_PPM
"""A stop loss protects a loan that still has this health factor at the stop price."""


def stop_source(sale: FundingSource, loan: Position, stop_ppm: int, doubt: str) -> FundingSource:
    """Return a sale that its order allows only from `stop_ppm` of today's price down."""
    if loan.is_repaid:
        return replace(sale, capacity=0, backing=0)
    if doubt:
        text = f"its stop loss sells only as a last resort, because {doubt}"
        sale = replace(sale, is_in_doubt=True, warning=sale.warning or text)
    else:
        sale = replace(sale, stop_ppm=stop_ppm)
    if stop_ppm >= PPM and loan.health_ppm < sale.below_ppm:
        return sale if doubt else replace(sale, due=stop_text(sale.asset))
    at_stop = min(loan.health_ppm * stop_ppm // PPM, sale.below_ppm)
    if len(loan.collaterals) > 1 or at_stop < MIN_STOP_HEALTH_PPM:
        # The loan can be liquidated before the stop price.
        return replace(sale, capacity=0, backing=0 if doubt else sale.backing)
    return replace(sale, below_ppm=at_stop)


@dataclass(frozen=True, slots=True)
class StopReading:
    """A loan at one block, with the debt's token and the unused limit of its stop loss."""

    position: Position
    timestamp: int
    token: bytes
    total_left: int

    def follows(self, earlier: "StopReading") -> bool:
        """Return whether there is no gap between two readings."""
        blocks = abs(self.position.block - earlier.position.block)
        return abs(self.timestamp - earlier.timestamp) <= GAP_S or blocks <= GAP_BLOCKS


class StopLoans:
    """Follows the loan of each stop loss. It makes no request, and only `save` writes.

    A stop loss without a known loan is in doubt if it `is_foreign`. Otherwise release 0.3 has
    stored it, and it is for the loan of the first reading.
    """

    def __init__(self, *, is_foreign: bool) -> None:
        self._unknown = KnownLoan(ended=CHANGED) if is_foreign else None
        self._store: GuardStore | None = None
        self._stored, self._known = dict[OrderKey, KnownLoan](), dict[OrderKey, KnownLoan]()
        self._last: dict[OrderKey, StopReading] = {}

    def load(self, store: GuardStore) -> None:
        """Take the loans that a command has stored or removed."""
        self._store, earlier, self._stored = store, self._stored, store.known_loans()
        for key, known in list(self._known.items()):
            if self._stored.get(key) not in (earlier.get(key), known):
                del self._known[key]
                self._last.pop(key, None)

    def block_to_read(self, key: OrderKey) -> int:
        """Return the block whose shares a record of release 0.4 lacks, or 0."""
        known = self._known.get(key) or self._stored.get(key)
        return known.block if known and not known.ended else 0

    def add_shares(self, key: OrderKey, shares: int) -> None:
        """Complete that record, unless the owner has confirmed a loan meanwhile."""
        if self.block_to_read(key):
            self._known[key] = KnownLoan(shares=shares, highest_shares=shares)

    def observe(self, key: OrderKey, reading: StopReading) -> str:
        """Take a reading, and return why its stop loss is in doubt, or an empty string."""
        position, token, last = reading.position, reading.token, self._last.get(key)
        is_followed = last is not None and reading.follows(last)
        known = self._known.get(key) or self._stored.get(key) or self._unknown
        if known is None or (last and is_followed and 0 < reading.total_left < last.total_left):
            # A stop loss that has sold a part of the loan goes on with the rest.
            known = self._known[key] = KnownLoan.of(position, token)
        if doubt := known.doubt(position, token, is_followed=is_followed):
            self._last.pop(key, None)
        else:
            self._known[key] = KnownLoan.of(position, token, known.highest_shares)
            self._last[key] = reading
        return doubt

    async def save(self) -> None:
        """Store the known loans that have changed."""
        for key, known in list(self._known.items()):
            if self._store and known != self._stored.get(key):
                await trio.to_thread.run_sync(self._store.save_known_loan, key, known)
                self._stored[key] = known
