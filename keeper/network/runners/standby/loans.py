"""Know the health factors of one chain's watched loans from one RPC call per poll. No I/O.

An endpoint's gas cap allows a few hundred loans per call. A poll therefore reads the loans that
were read longest ago, and one loan per token for that token's price. The other health factors are
computed from their last reading and the new prices. The contract checks each of them again.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice

from keeper.chain.port import Call
from keeper.common.units import PPM
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import Position, TokenPosition

LOANS_PER_POLL = 200
"""At up to 120,000 gas each, this many fit under a gas cap of 30 million."""

LoanKey = tuple[LendingMarket, bytes]
"""A market and a borrower."""


@dataclass(frozen=True, slots=True)
class LoanReads:
    """The borrowers of each market in one reading, and the calls for them."""

    markets: Sequence[tuple[LendingMarket, list[bytes], list[Call]]]

    @property
    def calls(self) -> list[Call]:
        """The calls of all markets."""
        return [call for _, _, calls in self.markets for call in calls]


class WatchedLoans:
    """The latest position of each watched loan, or why it could not be read."""

    def __init__(self) -> None:
        self.positions: dict[LoanKey, Position] = {}
        self.errors: dict[LoanKey, str] = {}
        self._queue: dict[LoanKey, None] = {}
        """The watched loans, with the one that was read longest ago first."""
        self._loaded: dict[LendingMarket, frozenset[bytes]] = {}
        self._prices: dict[tuple[LendingMarket, bytes], int] = {}

    def watch(self, keys: Collection[LoanKey]) -> None:
        """Replace the watched loans."""
        for key in self._queue.keys() - keys:
            self.forget(key)
            del self._queue[key]
        self._queue.update(dict.fromkeys(keys))

    def forget(self, key: LoanKey) -> None:
        """Discard a loan's reading, so that the next poll reads it."""
        self.positions.pop(key, None)
        self.errors.pop(key, None)

    def borrowers(self) -> dict[LendingMarket, list[bytes]]:
        """Return the watched borrowers of each market."""
        return _by_market(self._queue)

    def on_loaded(self, market: LendingMarket, borrowers: Sequence[bytes]) -> bool:
        """Record the borrowers for which `market.refresh` has returned; return if any is new."""
        before, self._loaded[market] = self._loaded.get(market, frozenset()), frozenset(borrowers)
        return not before >= self._loaded[market]

    def health_ppm(self, key: LoanKey) -> int | None:
        """Return a loan's health factor at the newest prices, or None if it is unknown."""
        position = self.positions.get(key)
        if position is None:
            return None
        collateral, collateral_now = self._values(key[0], position.collaterals)
        debt, debt_now = self._values(key[0], position.debts)
        if not (collateral and debt_now):
            return position.health_ppm
        return position.health_ppm * collateral_now * debt // (collateral * debt_now)

    def _values(self, market: LendingMarket, parts: Sequence[TokenPosition]) -> tuple[int, int]:
        """Return the weighted value of some tokens at their reading, and at the newest prices."""
        then = now = 0
        for part in parts:
            value = part.value * (part.threshold_ppm or PPM)
            then += value
            now += value * self._prices[market, part.token] // max(part.price, 1)
        return then, now

    def reads(self) -> LoanReads:
        """Return the reads of the next poll. They include every loan that has no reading."""
        loaded = [key for key in self._queue if key[1] in self._loaded.get(key[0], ())]
        unread = [key for key in loaded if key not in self.positions and key not in self.errors]
        priced = {
            (key[0], part.token): key
            for key, position in self.positions.items()
            if key[1] in self._loaded[key[0]]
            for part in (*position.collaterals, *position.debts)
        }
        rows = _by_market(dict.fromkeys([*loaded[:LOANS_PER_POLL], *unread, *priced.values()]))
        return LoanReads([(market, row, market.reads(row)) for market, row in rows.items()])

    def update(self, reads: LoanReads, outputs: Sequence[bytes], block_time_s: int) -> bool:
        """Decode a reading. Return False if a market has changed its calls since `reads`."""
        remaining, is_complete = iter(outputs), True
        for market, borrowers, calls in reads.markets:
            own = list(islice(remaining, len(calls)))
            if not self._loaded[market] >= set(borrowers) or market.reads(borrowers) != calls:
                is_complete = False
                continue
            try:
                positions = market.positions(borrowers, own, block_time_s)
            except ValueError as error:
                positions = [str(error)] * len(borrowers)
            for borrower, position in zip(borrowers, positions, strict=True):
                if (key := (market, borrower)) in self._queue:
                    self._record(key, position)
        return is_complete

    def _record(self, key: LoanKey, position: Position | str) -> None:
        self._queue[key] = self._queue.pop(key)
        self.forget(key)
        if isinstance(position, str):
            self.errors[key] = position
            return
        self.positions[key] = position
        for part in (*position.collaterals, *position.debts):
            self._prices[key[0], part.token] = part.price


def _by_market(keys: Iterable[LoanKey]) -> dict[LendingMarket, list[bytes]]:
    borrowers: dict[LendingMarket, list[bytes]] = {}
    for market, borrower in keys:
        borrowers.setdefault(market, []).append(borrower)
    return {market: sorted(row) for market, row in borrowers.items()}
