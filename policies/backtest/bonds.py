"""A keeper's bond in a backtest, by the network's formulas. Amounts are in µUSD."""

from collections import deque

import msgspec

from keeper.common.formulas.bond_locks import free_bond, lock_for
from policies.api import Bond, BondLock
from policies.backtest.network_terms import TERMS
from policies.records.bid_steps import within_bond


class AuctionedBid(msgspec.Struct, frozen=True, array_like=True):
    """The tested policy's bid in one auction.

    Args:
        at_ms: the time of the award.
        asked: the policy's price.
        scaled: what that comes to at the awarded bonus.
        counted: the bid after it was also lowered to the free bond.
        best_rival: the highest other bid, or 0.
        price: what the winner pays.
        won: whether the policy won.
    """

    at_ms: int
    asked: int
    scaled: int
    counted: int
    best_rival: int
    price: int
    won: bool


def lock_of(value: int, price: int) -> int:
    """Return what closing `value` at `price` locks."""
    return lock_for(value, price, TERMS) // TERMS.bond_per_unit


def covered_bid(price: int, value: int, free: int) -> int | None:
    """Return a bid, lowered to what a free bond covers; None if it cannot lock `value` at all."""
    return within_bond(price, value, free * TERMS.bond_per_unit, TERMS)


class SimulatedBond:
    """One bond. Invariant: its locks and penalties never exceed it."""

    def __init__(self, keeper: bytes, amount: int) -> None:
        self._keeper = keeper
        self._amount = amount
        self._locks = deque[BondLock]()
        self._charged = 0
        self.locked = 0
        self._shown = Bond(keeper=keeper, total=amount, free=amount)

    @property
    def total(self) -> int:
        """The bond after its penalties."""
        return self._amount - self._charged

    @property
    def free(self) -> int:
        """The amount that further awards can lock."""
        return free_bond(self._amount, self.locked, self._charged)

    def lock(self, amount: int, until_ms: int) -> None:
        """Lock an amount until a time, which is not before the end of any other lock."""
        assert amount <= self.free, "locks exceed the bond"
        self._locks.append(BondLock(amount=amount, until_ms=until_ms))
        self.locked += amount
        self._show()

    def charge(self, amount: int) -> None:
        """Take a penalty."""
        self._charged += amount
        self._show()

    def release(self, now_ms: int) -> None:
        """End the locks of the awards that are final."""
        while self._locks and self._locks[0].until_ms <= now_ms:
            self.locked -= self._locks.popleft().amount
            self._show()

    def shown(self) -> Bond:
        """Return the bond as a policy sees it."""
        return self._shown

    def _show(self) -> None:
        self._shown = Bond(self._keeper, self.total, self.free, tuple(self._locks))
