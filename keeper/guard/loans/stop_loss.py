"""Decide what a stop loss may do, for the keeper, its rehearsal and the set-up's chart.

The contract lets a stop loss sell any loan of its owner in its market. The guard therefore follows
the debt's shares. A stop loss is in doubt if they reached zero, fell by more than half, or changed
between two distant readings. It then sells only as a last resort, until its owner confirms it.
The shares that the guard itself has repaid count as neither a fall nor a change.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import accumulate

import trio
from msgspec import structs

from keeper.common.units import PPM
from keeper.guard.known_loan import CHANGED, REPAID, KnownLoan
from keeper.guard.planner.cover import stop_text
from keeper.guard.port import FundingSource
from keeper.guard.store import GuardStore, OrderKey
from keeper.venues.loans.position import Position
from keeper.venues.loans.trigger import MARGIN_PPM

GAP_S, GAP_BLOCKS = 30, 2
"""Between readings that are further apart in both, a loan may have been replaced by another."""
REPAID_S = 15
"""A loan has ended once blocks this far apart show no debt. One such answer may be wrong."""
MIN_STOP_HEALTH_PPM = PPM + MARGIN_PPM
"""A stop loss protects a loan that still has this health factor at the stop price."""


def stop_source(sale: FundingSource, loan: Position, stop_ppm: int, doubt: str) -> FundingSource:
    """Return a sale that its order allows only from `stop_ppm` of today's price down."""
    if loan.is_repaid:
        return replace(sale, capacity=0, backing=0)
    sale = replace(sale, doubt=doubt) if doubt else replace(sale, stop_ppm=stop_ppm)
    if stop_ppm >= PPM and loan.health_ppm < sale.below_ppm:
        return sale if doubt else replace(sale, due=stop_text(sale.asset))
    at_stop = min(loan.health_ppm * stop_ppm // PPM, sale.below_ppm)
    if len(loan.collaterals) > 1 or at_stop < MIN_STOP_HEALTH_PPM:
        # The loan can be liquidated before the stop price.
        return replace(sale, capacity=0, backing=0 if doubt else sale.backing)
    return replace(sale, below_ppm=at_stop)


@dataclass(frozen=True, slots=True, order=True)
class Repayment:
    """The shares of a debt that the guard has repaid in a block; one less if they are rounded."""

    block: int
    shares: int


@dataclass(frozen=True, slots=True)
class StopReading:
    """A loan at one block, with the debt's token and the unused limit of its stop loss."""

    position: Position
    timestamp: int
    token: bytes
    total_left: int
    repayments: Sequence[Repayment] = ()

    def follows(self, earlier: StopReading) -> bool:
        """Return whether there is no gap between two readings."""
        blocks = abs(self.position.block - earlier.position.block)
        return abs(self.timestamp - earlier.timestamp) <= GAP_S or blocks <= GAP_BLOCKS


def _after_repayments(known: KnownLoan, reading: StopReading, *, is_followed: bool) -> KnownLoan:
    """Apply the guard's new repayments to a record, unless they leave a gap unexplained."""
    block = reading.position.block
    new = sorted(one for one in reading.repayments if known.repaid_block < one.block <= block)
    if not (new and known.shares):
        return known
    shares = KnownLoan.of(reading.position, reading.token).shares
    # A reading can precede a receipt, so the recorded shares may include the older repayments.
    sums = list(accumulate((one.shares for one in reversed(new)), initial=0))
    is_explained = any(
        0 <= known.shares - repaid - shares <= count for count, repaid in enumerate(sums)
    )
    if not (is_followed or is_explained):
        return known
    highest = known.highest_shares * shares // (shares + sums[-1])
    return KnownLoan(shares=shares, highest_shares=highest, repaid_block=new[-1].block)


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
        self._repaid_at: dict[OrderKey, int] = {}
        """The timestamp of the first of the latest readings without a debt."""

    def load(self, store: GuardStore) -> None:
        """Take the loans that a command has stored or removed."""
        self._store, earlier, self._stored = store, self._stored, store.known_loans()
        for key, known in list(self._known.items()):
            if self._stored.get(key) not in (earlier.get(key), known):
                del self._known[key]
                self._last.pop(key, None)

    def observe(self, key: OrderKey, reading: StopReading) -> str:
        """Take a reading, and return why its stop loss is in doubt, or an empty string."""
        position, token, last = reading.position, reading.token, self._last.get(key)
        is_followed = last is not None and reading.follows(last)
        known = self._known.get(key) or self._stored.get(key) or self._unknown
        if known is None or (last and is_followed and 0 < reading.total_left < last.total_left):
            # A stop loss that has sold a part of the loan goes on with the rest.
            known = self._known[key] = KnownLoan.of(position, token)
        known = _after_repayments(known, reading, is_followed=is_followed)
        if doubt := known.doubt(position, token, is_followed=is_followed):
            self._last.pop(key, None)
            if known.debts:  # a later loan can pass through the amounts that release 0.4 stored
                self._known[key] = KnownLoan(ended=doubt)
        else:
            self._known[key] = known.with_shares(KnownLoan.of(position, token).shares)
            self._last[key] = reading
        if doubt != REPAID:
            self._repaid_at.pop(key, None)
        elif reading.timestamp >= self._repaid_at.setdefault(key, reading.timestamp) + REPAID_S:
            # A later loan of the same amount can have exactly the same shares.
            self._known[key] = structs.replace(self._known.get(key, known), shares=0)
        return doubt

    async def save(self) -> None:
        """Store the known loans that have changed."""
        for key, known in list(self._known.items()):
            if self._store and known != self._stored.get(key):
                await trio.to_thread.run_sync(self._store.save_known_loan, key, known)
                self._stored[key] = known
