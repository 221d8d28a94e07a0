"""Decide what the guard may send in shadow mode. Every other mode sends all or nothing.

An upgrade must never make a home send, so each permission is a stored *permit*. Adding a loan
stores one for all of its sources. Signing an order stores one for all orders of that account, which
is all that an exchange account gets, and all that a loan from release 0.8 or earlier has.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from keeper.guard.port import FundingSource
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.guard.store import GuardStore
from keeper.transactions.request import Mode

MAX_DELIVERIES = 16
"""A transfer's later attempts at delivery are cancelled after a restart, and then made again."""
WITHHELD = "the keeper may send only the rescues under signed orders"
DUST_DIVISOR = 100
"""Anyone can send the guard dust, so funds below this fraction of the debt are not withheld."""


def loan_key(account: bytes) -> bytes:
    """Return the key of the permit for all sources of a loan."""
    return b"loan " + account


def order_key(account: bytes, use: FundingSource | Rescue) -> bytes:
    """Return the key of the order that a source or a rescue uses; empty for the keeper's funds.

    It is the order's digest. An account has at most one unwind order, which has the account's key.
    """
    return use.order or (account if use.method is RescueMethod.UNWIND else b"")


def is_permitted(permits: Container[bytes], rescue: Rescue) -> bool:
    """Return whether some permits cover a rescue."""
    return loan_key(rescue.account) in permits or order_key(rescue.account, rescue) in permits


@dataclass(frozen=True, slots=True)
class Permission:
    """What the guard may send for one account outside live mode.

    Args:
        signed, permitted: the keys of its signed orders, and of those that may be used.
        is_whole: all of its sources may be used.
        can_be_whole: if it is a loan, repeating `keeper guard add` would permit that.
    """

    signed: frozenset[bytes] = frozenset()
    permitted: frozenset[bytes] = frozenset()
    is_whole: bool = False
    can_be_whole: bool = False

    @property
    def sends(self) -> bool:
        """Whether any of its rescues is sent."""
        return self.is_whole or bool(self.permitted)

    def limit(
        self,
        account: bytes,
        sources: Iterable[FundingSource],
        reserves: Mapping[str, int],
        debt: int,
    ) -> Iterator[FundingSource]:
        """Yield the sources to plan with. Funds beside permitted orders are shown as unusable."""
        for source in sources:
            if self.is_whole or not self.permitted or order_key(account, source) in self.permitted:
                yield source
            elif reserves.get(source.reserve, 0) * DUST_DIVISOR > debt:
                yield replace(source, unusable=WITHHELD)


def without_permit(store: GuardStore, loans: Iterable[GuardedAccount]) -> set[bytes]:
    """Return the keys of those loans whose sources are not all permitted."""
    permits = store.permits()
    return {loan.key for loan in loans if loan_key(loan.key) not in permits}


def task_keys(store: GuardStore, permits: Container[bytes]) -> Iterator[bytes]:
    """Yield the keys of the transactions of the stored rescues that some permits cover."""
    for rescue in store.rescues():
        if is_permitted(permits, rescue):
            yield from map(rescue.key, range(len(rescue.sends) + MAX_DELIVERIES))


def permissions(store: GuardStore, mode: Mode, keeper: str) -> dict[bytes, Permission]:
    """Return them by account key. An order for the wallet of `keeper` counts as its own funds."""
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
    found = {}
    for key in (guarded.key for guarded in store.guarded_accounts()):
        own = frozenset(signed.get(key, ()))
        is_whole = loan_key(key) in permits
        permitted = own if is_whole or permits & own else frozenset()
        found[key] = Permission(own, permitted, is_whole, mode is Mode.SHADOW)
    return found
