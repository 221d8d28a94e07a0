"""Index the standby orders by stage and size, and update the index as their records change.

    Locked ─▶ LIVE ── cancelled or over, and its fills are claimed ─▶ ENDED ─▶ Unlocked
    an order is OWING while one of its fills is not claimed, and can be LIVE at the same time

Anyone can lock dust, or make records on a loan's chain for terms that were never locked, so a view
must not read them all. As in order_book.py, an update costs only the changes, and the contents
depend on the tables and times alone. The book leaves out locks whose terms do not fit the network,
which only `Standby.escape` returns.
"""

import threading
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from heapq import merge

from keeper.chain.index.table import Table
from keeper.common.storage.rows import Rows
from keeper.common.units import ChainId
from keeper.contracts.records.events import address, unsigned
from keeper.contracts.standby import (
    CLAIMED_TOPIC,
    FILLED_TOPIC,
    LOCKED_TOPIC,
    UNLOCKED_TOPIC,
    UPDATED_TOPIC,
    Lock,
    StandbyProgress,
    StandbyTerms,
)
from keeper.settings.network import NetworkSpec, Token
from keeper.snapshot.decisions import AgreedPrice, Context
from keeper.snapshot.settlement.order_book import changed_ids, value_uusd

_TOPICS = (LOCKED_TOPIC, CLAIMED_TOPIC, UNLOCKED_TOPIC, UPDATED_TOPIC, FILLED_TOPIC)
_UNTOUCHED = StandbyProgress()
_Entry = tuple[int, bytes]
"""A sort key and an order's id."""


class StandbyStage(Enum):
    """An order's state in the tables."""

    LIVE, OWING, ENDED = auto(), auto(), auto()


@dataclass(frozen=True, slots=True)
class StandbyOrder:
    """An open lock and the records of its two chains. Amounts are in the asset.

    Args:
        id, lock: the order's id and its `Locked` event.
        asset: the terms' asset, on the funding chain.
        progress: its state on the loan's chain.
        ended: whether no further fill is possible.
        fills: payee → its fills with their fees.
        claims: payee → the fills and the premiums that it has claimed.
    """

    id: bytes
    lock: Lock
    asset: Token
    progress: StandbyProgress
    ended: bool
    fills: Mapping[bytes, int]
    claims: Mapping[bytes, tuple[int, int]]

    @property
    def terms(self) -> StandbyTerms:
        """The order's terms."""
        return self.lock.terms

    def claimed(self, payee: bytes) -> tuple[int, int]:
        """Return the fills and the premiums that a payee has claimed."""
        return self.claims.get(payee, (0, 0))

    def unclaimed(self) -> dict[bytes, int]:
        """Return payee → the part of its fills that it has not claimed, if there is one."""
        return {
            payee: rest
            for payee, total in self.fills.items()
            if (rest := total - self.claimed(payee)[0]) > 0
        }


class StandbyBook:
    """The open standby orders of one network.

    Invariant: an order of `_orders` is in exactly the sorted lists that `_places` returns for it.
    """

    def __init__(self, network: NetworkSpec) -> None:
        self.network = network
        self._contracts = {
            spec.id: contract for spec in network.chains if (contract := spec.contract("Standby"))
        }
        self._assets: dict[tuple[ChainId, bytes, ChainId, bytes], Token] = {}
        self._tables: Mapping[ChainId, Table] = {}
        self._events: dict[tuple[ChainId, bytes], Rows] = {}
        """By chain and topic, the tables' records of the events that have any."""
        self._times: Mapping[ChainId, int] = {}
        self._orders: dict[bytes, StandbyOrder] = {}
        self.live: list[_Entry] = []
        """The orders that have not ended, by the time of their lock."""
        self.owing: list[_Entry] = []
        """The orders that have unclaimed fills, by the time of their lock."""
        self.ended: list[_Entry] = []
        """The orders of the stage ENDED, by the time of their lock."""
        self._ends: dict[ChainId, list[_Entry]] = {chain: [] for chain in self._contracts}
        """By loan's chain, the orders by the time of their last possible fill."""
        self._by_size = defaultdict[tuple[StandbyStage, bool, Token, ChainId], list[_Entry]](list)
        """By stage, whether the lock holds shares, and asset: the orders by negated amount."""

    def update(self, tables: Mapping[ChainId, Table], times: Mapping[ChainId, int]) -> None:
        """Follow these tables. No order expires on a loan's chain that has no time."""
        old_tables, old_times = self._tables, self._times
        self._tables, self._times = dict(tables), dict(times)
        touched: set[bytes] = set()
        for chain, contract in self._contracts.items():
            before, after = old_tables.get(chain), tables.get(chain)
            if before is not after:
                for topic in _TOPICS:
                    touched |= changed_ids(contract + topic, before, after)
            first, last = sorted((old_times.get(chain, 0), times.get(chain, 0)))
            ends = self._ends[chain]
            passed = ends[bisect_left(ends, (first,)) : bisect_left(ends, (last,))]
            touched.update(order_id for _, order_id in passed)
        if not touched:
            return
        self._events = {
            (chain, topic): rows
            for chain in self._contracts.keys() & tables.keys()
            for topic in _TOPICS
            if (rows := tables[chain].events.get(self._contracts[chain] + topic))
        }
        for order_id in sorted(touched):  # neighbouring records are faster to read
            self._remove(order_id)
            if (order := self._read(order_id)) is not None:
                self._add(order)

    def __len__(self) -> int:
        return len(self._orders)

    def get(self, order_id: bytes) -> StandbyOrder | None:
        """Return an order whose lock is open, or None."""
        return self._orders.get(order_id)

    def largest(
        self,
        stage: StandbyStage,
        prices: Mapping[bytes, AgreedPrice],
        without: Container[ChainId] = (),
    ) -> Iterator[StandbyOrder]:
        """Yield the orders of a stage by the value of their lock, or of their unclaimed fills.

        Locks of shares come last, because anyone can deploy a vault whose shares cost nothing.
        Orders that are funded on a chain in `without` are left out.
        """

        def valued(
            shares: bool, asset: Token, chain: ChainId
        ) -> Iterator[tuple[bool, int, int, bytes]]:
            for negated, order_id in self._by_size[stage, shares, asset, chain]:
                yield shares, -value_uusd(asset, -negated, prices), negated, order_id

        lists = [
            valued(shares, asset, chain)
            for at, shares, asset, chain in self._by_size
            if at is stage and chain not in without
        ]
        return (self._orders[order_id] for *_, order_id in merge(*lists))

    def _rows(self, chain: ChainId, topic: bytes, order_id: bytes) -> list[tuple[bytes, bytes]]:
        """Return the last indexed argument, as an address, and the data of an order's records."""
        rows = self._events.get((chain, topic))
        return (
            [(address(key[-1]), data) for key, data in rows.starting((order_id,))] if rows else []
        )

    def _asset(self, terms: StandbyTerms) -> Token | None:
        """Return the asset of terms that fit the network, or None."""
        pair = terms.funding_chain, terms.asset, terms.loan_chain, terms.debt_token
        if pair not in self._assets and terms.fits(self.network):
            tokens = self.network.chain(terms.funding_chain).tokens
            self._assets[pair] = next(token for token in tokens if token.address == terms.asset)
        return self._assets.get(pair)

    def _read(self, order_id: bytes) -> StandbyOrder | None:
        locks = [row for at in self._contracts for row in self._rows(at, LOCKED_TOPIC, order_id)]
        if not locks:
            return None
        lock = Lock.decode(locks[0][1])
        terms, funding, loan = lock.terms, lock.terms.funding_chain, lock.terms.loan_chain
        if (asset := self._asset(terms)) is None or self._rows(funding, UNLOCKED_TOPIC, order_id):
            return None
        updates = self._rows(loan, UPDATED_TOPIC, order_id)
        progress = StandbyProgress.decode(updates[0][1]) if updates else _UNTOUCHED
        return StandbyOrder(
            id=order_id,
            lock=lock,
            asset=asset,
            progress=progress,
            ended=progress.is_final(terms, self._times.get(loan, 0)),
            fills={
                payee: unsigned(data, 0) for payee, data in self._rows(loan, FILLED_TOPIC, order_id)
            },
            claims={
                payee: (unsigned(data, 0), unsigned(data, 1))
                for payee, data in self._rows(funding, CLAIMED_TOPIC, order_id)
            },
        )

    def _places(self, order: StandbyOrder) -> list[tuple[list[_Entry], int]]:
        """Return the sorted lists that hold an order, and its sort key in each."""
        lock, terms = order.lock, order.lock.terms
        kind = terms.holds_shares, order.asset, terms.funding_chain
        places = [(self._ends[terms.loan_chain], terms.final_at)]
        if not order.ended:
            places += [(self._by_size[StandbyStage.LIVE, *kind], -lock.value), (self.live, lock.at)]
        if order.fills and (owed := sum(order.unclaimed().values())):
            places += [(self._by_size[StandbyStage.OWING, *kind], -owed), (self.owing, lock.at)]
        elif order.ended:
            by_size = self._by_size[StandbyStage.ENDED, *kind]
            places += [(by_size, -lock.value), (self.ended, lock.at)]
        return places

    def _add(self, order: StandbyOrder) -> None:
        self._orders[order.id] = order
        for rows, key in self._places(order):
            insort(rows, (key, order.id))

    def _remove(self, order_id: bytes) -> None:
        if (order := self._orders.pop(order_id, None)) is not None:
            for rows, key in self._places(order):
                del rows[bisect_left(rows, (key, order_id))]


_per_thread = threading.local()


def standby_book(context: Context) -> StandbyBook:
    """Return this thread's book at a view's cut. It is valid until the thread's next call."""
    book: StandbyBook | None = getattr(_per_thread, "book", None)
    if book is None or book.network != context.network:
        book = StandbyBook(context.network)
    _per_thread.book = None  # an update that raises must not leave a half-updated book behind
    book.update(context.tables, {chain: block.timestamp for chain, block in context.cut.items()})
    _per_thread.book = book
    return book


def has_standby(context: Context) -> bool:
    """Return whether the network's contracts serve standby orders."""
    return any(at.contract("Standby") for at in context.network.chains)
