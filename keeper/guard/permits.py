"""Decide what the guard may send in shadow mode: only rescues under an owner's signed orders.

The command that stores an order also stores its permit, which covers all orders of that account.
Orders from release 0.7 and earlier have none, so an upgrade never makes a home send.
"""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass

from keeper.guard.port import FundingSource
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.store import GuardStore
from keeper.transactions.request import Mode

MAX_DELIVERIES = 16
"""A transfer's later attempts at delivery are cancelled after a restart, and then made again."""


def order_key(account: bytes, use: FundingSource | Rescue) -> bytes:
    """Return the key of the order that a source or a rescue uses; empty for the keeper's funds.

    It is the order's digest. An account has at most one unwind order, which has the account's key.
    """
    return use.order or (account if use.method is RescueMethod.UNWIND else b"")


@dataclass(frozen=True, slots=True)
class HeldOrders:
    """The keys of one account's signed orders outside live mode, and of those that may be used."""

    signed: frozenset[bytes] = frozenset()
    permitted: frozenset[bytes] = frozenset()

    def limit(self, account: bytes, sources: Iterable[FundingSource]) -> list[FundingSource]:
        """Return the sources under the permitted orders."""
        return [source for source in sources if order_key(account, source) in self.permitted]


def task_keys(store: GuardStore, permits: Container[bytes]) -> Iterator[bytes]:
    """Yield the keys of the transactions of the stored rescues that use a permitted order."""
    for rescue in store.rescues():
        if order_key(rescue.account, rescue) in permits:
            yield from map(rescue.key, range(len(rescue.sends) + MAX_DELIVERIES))


def held_orders(store: GuardStore, mode: Mode, keeper: str) -> dict[bytes, HeldOrders]:
    """Return the orders by account key, except those for the wallet of the address `keeper`."""
    if mode is Mode.LIVE:
        return {}
    signed = {account: {account} for account in store.orders()}
    for account, orders in store.signed_orders().items():
        from keeper.guard.orders.typed_data import digest  # only for a keeper that has orders

        signed.setdefault(account, set()).update(
            digest(one.order)
            for one in orders
            if "0x" + one.order.terms.owner.hex() != keeper.lower()
        )
    permits = store.permits() if mode is Mode.SHADOW else frozenset()
    return {
        key: HeldOrders(frozenset(own), frozenset(own if permits & own else ()))
        for key, own in signed.items()
    }
