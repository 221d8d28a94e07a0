"""Collect the payouts that a claim has left in `Standby`.

Claimed shares stay there until a caller calls `pay`, and so does a token that is paused or blocks
the payee. No event shows that, and it can outlast the lock's records, so the keeper stores the
orders that may pay it.
"""

from collections.abc import Mapping
from contextlib import suppress

import trio

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Call
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts import encode_call, standby
from keeper.contracts.port import Call as ContractCall
from keeper.network.runners.attempts import submit_attempt
from keeper.network.runners.standby.orders import KnownOrders
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import VAULT_UPKEEP_PROFILE
from keeper.venues.loans.market import read_outputs

CHECK_S = 600.0
QUICK_CHECK_S, QUICK_CHECKS = 15.0, 12
"""After a lock of shares has changed, so many checks follow at this interval. A single one could
fail, or read a lagging node."""
MAX_RETRIES = 8
"""Payouts that one check tries on each chain. Each attempt costs ten calls.

Flood: an owner can make its own payout fail. All take turns.
"""
_TABLE = "CREATE TABLE standby_payers (id BLOB PRIMARY KEY, chain INTEGER NOT NULL) WITHOUT ROWID"


def served_orders(store: Store) -> dict[bytes, int]:
    """Return the funding chain of each order that may still pay this keeper."""
    store.table("standby_payers", 1, _TABLE, added=True)
    return dict(store.read("SELECT id, chain FROM standby_payers"))


class StandbyPayouts:
    """The orders that may owe one payee something.

    Args:
        contracts: the address of `Standby` on each chain.
        watchers, known, executor, store: the keeper's.
        payee: its settlement account.
    """

    def __init__(
        self,
        contracts: Mapping[ChainId, bytes],
        watchers: Mapping[ChainId, Watcher],
        known: KnownOrders,
        executor: Executor,
        store: Store,
        payee: bytes,
    ) -> None:
        self._contracts, self._watchers, self._known = contracts, watchers, known
        self._executor, self._store, self._payee = executor, store, payee
        self._orders = served_orders(store)
        self.refused: dict[bytes, str] = {}
        """The orders whose payout is still unpaid, with the cause."""
        self.checks = FailedAttempts("check of the standby payouts")

    def expect(self, orders: Mapping[bytes, int]) -> None:
        """Remember some orders, each with its funding chain."""
        if new := [row for row in orders.items() if row[0] not in self._orders]:
            self._orders.update(new)
            with suppress(StoreBlockedError), self._store.cached() as rows:
                rows.executemany("INSERT OR IGNORE INTO standby_payers VALUES (?, ?)", new)

    def has_served(self, order: object) -> bool:
        """Return whether this keeper has filled an order, or has had a duty for it."""
        return order in self._orders

    def is_expected(self, order: object, payee: object) -> bool:
        """Return whether a claim is for this keeper's own work. Anyone can name it as a payee."""
        return payee == self._payee and self.has_served(order)

    async def run(self) -> None:
        """Check and collect until cancelled."""
        seen: dict[bytes, tuple[int, int]] = {}
        quick_checks, due_at = 0, trio.current_time() + CHECK_S
        while True:
            await trio.sleep_until(min(due_at, trio.current_time() + QUICK_CHECK_S))
            if (claims := self._claims_of_shares()) != seen:
                seen, quick_checks = claims, QUICK_CHECKS
            if not quick_checks and trio.current_time() < due_at:
                continue
            quick_checks, due_at = max(quick_checks - 1, 0), trio.current_time() + CHECK_S
            for chain in self._contracts:
                with suppress(StoreBlockedError), self.checks.attempt(chain):
                    await self._check(chain)

    def _claims_of_shares(self) -> dict[bytes, tuple[int, int]]:
        """Return this payee's final claims on each open lock of shares that may pay it."""
        orders = filter(None, map(self._known.book.get, self._orders))
        return {one.id: one.claimed(self._payee) for one in orders if one.terms.holds_shares}

    async def _check(self, chain: ChainId) -> None:
        watcher, contract = self._watchers[chain], self._contracts[chain]
        orders = [order for order, at in self._orders.items() if at == chain]
        if not orders or watcher.index.newest is None:
            return
        self._known.update()
        unlisted = [order for order in orders if self._known.book.get(order) is None]
        closed = await self._closed(chain, unlisted) if unlisted else set()
        reads = [Call(contract, encode_call("Standby", "unpaid", at, self._payee)) for at in orders]
        unpaid = []
        for order, output in zip(orders, await read_outputs(watcher.chain, reads), strict=True):
            if any(output):
                unpaid.append(order)
                self.refused.setdefault(order, "it waits for the next check")
            elif output:
                self.refused.pop(order, None)
                if order in closed:
                    with self._store.cached() as rows:
                        rows.execute("DELETE FROM standby_payers WHERE id = ?", (order,))
                    del self._orders[order]
        for order in unpaid[:MAX_RETRIES]:
            self._orders[order] = self._orders.pop(order)  # the others go first next time
            await self._pay(order, chain)

    async def _closed(self, chain: ChainId, orders: list[bytes]) -> set[bytes]:
        """Return the orders whose lock is closed. An index that is catching up lacks open ones."""
        reads = [Call(self._contracts[chain], standby.balance_data(order)) for order in orders]
        outputs = await read_outputs(self._watchers[chain].chain, reads)
        return {
            order
            for order, output in zip(orders, outputs, strict=True)
            if output and standby.LockBalance.decode(output).closed
        }

    async def _pay(self, order: bytes, chain: ChainId) -> None:
        call = ContractCall(chain, self._contracts[chain], standby.pay_data(order, self._payee))
        deadline = self._watchers[chain].time + VAULT_UPKEEP_PROFILE.lifetime_s
        why = f"collect the payout of standby order {order.hex()[:16]}"
        try:
            outcome = await submit_attempt(
                self._executor,
                b"standby payout" + order,
                lambda key: VAULT_UPKEEP_PROFILE.request(key, call, deadline, why),
            )
        except RemoteFault as fault:
            self.refused[order] = str(fault)
            raise
        self.refused[order] = outcome.detail or outcome.status.value
        if outcome.succeeded:
            del self.refused[order]
