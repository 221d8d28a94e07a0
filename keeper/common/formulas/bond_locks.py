"""Compute what a liquidation locks of a bond. The network's rules and the backtests both use this.

Prices and values are in µUSD, and bonds and locks in the bond's smallest unit. Snapshots depend on
these results, so a change raises `RULE_SET`.
"""

from typing import Protocol

from keeper.common.units import PPM, ceil_div


class LockRules(Protocol):
    """The governed parameters of locks."""

    @property
    def lock_minimum(self) -> int:
        """The smallest lock in µUSD."""

    @property
    def lock_price_ppm(self) -> int:
        """The share of the price that a lock covers."""

    @property
    def lock_value_ppm(self) -> int:
        """The share of the closed value that a lock covers."""

    @property
    def bond_per_unit(self) -> int:
        """The bond's smallest units that are worth 1 µUSD."""


def lock_for(value: int, price: int, rules: LockRules) -> int:
    """Return the lock for closing `value` at `price`."""
    lock_uusd = max(
        rules.lock_minimum,
        ceil_div(price * rules.lock_price_ppm, PPM),
        ceil_div(value * rules.lock_value_ppm, PPM),
    )
    return lock_uusd * rules.bond_per_unit


def price_within(bond: int, rules: LockRules) -> int:
    """Return the highest price whose own lock fits into a free bond."""
    return max(0, bond) // rules.bond_per_unit * PPM // max(1, rules.lock_price_ppm)


def free_bond(bond: int, locked: int, charged: int) -> int:
    """Return what is left of a bond after the locks of open awards and after penalties."""
    return max(0, bond - locked - charged)
