"""Index the open cross-chain orders by outcome and size, and update the index as records change.

    Open ─▶ WAITING ─┬─ a fill at the destination ──────────────────▶ FILLED  ─┐
                     └─ the destination's time passes the deadline ─▶ EXPIRED ─┴─▶ Closed

Anyone can open orders and deliver fills, so a view must not read them all. The book compares the
tables with those of its last update, which costs only the changes. Its contents depend on the
tables and times alone, and not on the order of updates.

It leaves out orders with a chain, settler or input token that network.json does not list.
"""

import threading
from bisect import bisect_left, insort
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum, auto
from heapq import merge

from keeper.chain.index.table import Table
from keeper.common.abi import word
from keeper.common.storage.rows import Rows
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId
from keeper.contracts.records.events import WORD_BYTES, address
from keeper.contracts.records.intents import (
    CLOSED_TOPIC,
    FILLED_TOPIC,
    OPEN_TOPIC,
    OpenOrder,
    find_order,
)
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.snapshot.decisions import AgreedPrice, CutBlock

DUST_UUSD = 250_000
"""Keepers ignore orders with a smaller input, which `Intents.escape` refunds. It is a quarter of
the settler's minimum, so that an order survives a fall of its token's price."""
OVERDUE_S = 3 * 86_400
"""A filled order is overdue this long after its deadline. Its user can escape with the input after
seven days, so it must then precede larger orders, which cost only their gas while they are new."""
_ONE_DOLLAR_E8 = 10**PRICE_DECIMALS
_NO_ROWS = Rows()


class OrderStage(IntEnum):
    """An open order's state in the tables."""

    WAITING, FILLED, EXPIRED = auto(), auto(), auto()


_Key = tuple[bytes, ChainId]
"""An order's id and origin."""
_Bucket = tuple[OrderStage, bool, ChainId, ChainId, bytes]
"""Status, whether overdue, origin, destination and input token: within these, amounts are ordered
like values."""


def value_uusd(token: Token, amount: int, prices: Mapping[bytes, AgreedPrice]) -> int:
    """Return the value of an amount, rounded down. A token without a price counts as one dollar."""
    price = prices[token.asset].price_e8 if token.asset in prices else _ONE_DOLLAR_E8
    unit: int = 10 ** (token.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
    return amount * price // unit


def fill_payee(spec: ChainSpec, table: Table, order: OpenOrder) -> bytes | None:
    """Return the 32-byte payee of an order's fill on this chain, or None if it has none."""
    settler = spec.contract("Intents")
    if settler is not None:
        for topics, data in table.starting(settler, FILLED_TOPIC, (order.id, order.data_hash)):
            if len(topics) == 3 and len(data) >= WORD_BYTES:
                return data[:WORD_BYTES]
    return None


class OrderBook:
    """The open orders of one network.

    Invariant: every order is in `_deadlines` once, and in the bucket of its status, if it has one.
    An order whose fill names no valid address has none: it can be neither claimed nor refunded.
    """

    def __init__(self, network: NetworkSpec) -> None:
        self.network = network
        self._specs = {spec.id: spec for spec in network.chains if spec.contract("Intents")}
        self._settlers = {at: word(s.contract("Intents") or b"") for at, s in self._specs.items()}
        self._tokens = {(s.id, t.address): t for s in network.chains for t in reversed(s.tokens)}
        """By chain and address. The first entry of an address that is listed twice applies."""
        self._tables: Mapping[ChainId, Table] = {}
        self._times: Mapping[ChainId, int] = {}
        self._orders: dict[_Key, OpenOrder] = {}
        self._bucket_of: dict[_Key, _Bucket] = {}
        self._buckets: dict[_Bucket, list[tuple[int, bytes]]] = {}
        """Sorted (−input amount, id)."""
        self._deadlines: dict[ChainId, list[tuple[int, _Key]]] = {at: [] for at in self._specs}
        """By destination, sorted."""

    def update(self, tables: Mapping[ChainId, Table], times: Mapping[ChainId, int]) -> None:
        """Follow these tables. No order expires on a destination that has no time."""
        old_tables, old_times = self._tables, self._times
        self._tables, self._times = dict(tables), dict(times)
        touched: list[_Key] = []
        for chain, spec in self._specs.items():
            before, after = old_tables.get(chain), tables.get(chain)
            if before is not after:
                settler = spec.contract("Intents") or b""
                for topic in (OPEN_TOPIC, CLOSED_TOPIC):
                    # Sorted ids are faster to look up and to insert.
                    for order_id in sorted(changed_ids(settler + topic, before, after)):
                        self._reread(spec, order_id)
                        touched.append((order_id, chain))
                filled = changed_ids(settler + FILLED_TOPIC, before, after)
                touched.extend((order_id, origin) for order_id in filled for origin in self._specs)
            first, last = sorted((old_times.get(chain, 0), times.get(chain, 0)))
            deadlines = self._deadlines[chain]
            for delay in (0, OVERDUE_S):
                start, end = (bisect_left(deadlines, (at - delay,)) for at in (first, last))
                touched.extend(key for _, key in deadlines[start:end])
        for key in dict.fromkeys(touched):
            if key in self._orders:
                self._shelve(key)

    def get(self, order_id: bytes, status: OrderStage) -> OpenOrder | None:
        """Return an order if it has this status."""
        for key in ((order_id, origin) for origin in self._specs):
            if key in self._bucket_of and self._bucket_of[key][0] is status:
                return self._orders[key]
        return None

    def largest(
        self,
        status: OrderStage,
        prices: Mapping[bytes, AgreedPrice],
        minimum: int = 0,
        without: Collection[ChainId] = (),
        without_origins: Collection[ChainId] = (),
    ) -> Iterator[OpenOrder]:
        """Yield the orders of a status by the value of their input, largest first.

        Overdue orders precede all others.

        Args:
            status: the orders' status.
            prices: by asset.
            minimum: the least input in µUSD. Smaller orders cost no time.
            without: chains that must be neither origin nor destination.
            without_origins: chains that must not be the origin.
        """

        def valued(
            overdue: bool, origin: ChainId, token: Token, bucket: list[tuple[int, bytes]]
        ) -> Iterator[tuple[bool, int, int, _Key]]:
            for negated, order_id in bucket:
                if (value := value_uusd(token, -negated, prices)) < minimum:
                    return
                yield not overdue, -value, negated, (order_id, origin)

        buckets = [
            valued(overdue, origin, self._tokens[origin, token], bucket)
            for (kind, overdue, origin, destination, token), bucket in self._buckets.items()
            if kind is status and origin not in without and destination not in without
            if origin not in without_origins
        ]
        return (self._orders[key] for *_, key in merge(*buckets))

    def _reread(self, origin: ChainSpec, order_id: bytes) -> None:
        key, table = (order_id, origin.id), self._tables.get(origin.id)
        if key in self._orders:
            self._unshelve(key)
            old = self._orders.pop(key)
            deadlines = self._deadlines[old.destination]
            del deadlines[bisect_left(deadlines, (old.fill_deadline, key))]
        order = None if table is None else find_order(origin, table, order_id)
        if order is None or order.closed or order.settler != self._settlers.get(order.destination):
            return
        if (origin.id, order.input_token) in self._tokens:
            self._orders[key] = order
            insort(self._deadlines[order.destination], (order.fill_deadline, key))

    def _shelve(self, key: _Key) -> None:
        self._unshelve(key)
        order = self._orders[key]
        table = self._tables.get(order.destination)
        payee = None if table is None else fill_payee(self._specs[order.destination], table, order)
        past_deadline = self._times.get(order.destination, 0) - order.fill_deadline
        if payee is None:
            status = OrderStage.EXPIRED if past_deadline > 0 else OrderStage.WAITING
        elif payee == word(address(payee)):
            status = OrderStage.FILLED
        else:
            return
        overdue = status is OrderStage.FILLED and past_deadline > OVERDUE_S
        bucket = status, overdue, order.origin, order.destination, order.input_token
        self._bucket_of[key] = bucket
        insort(self._buckets.setdefault(bucket, []), (-order.input_amount, order.id))

    def _unshelve(self, key: _Key) -> None:
        if (bucket := self._bucket_of.pop(key, None)) is not None:
            order, rows = self._orders[key], self._buckets[bucket]
            del rows[bisect_left(rows, (-order.input_amount, order.id))]


def changed_ids(event: bytes, before: Table | None, after: Table | None) -> set[bytes]:
    """Return the order ids whose records of an event (address ‖ topic) differ between tables."""
    old, new = (_NO_ROWS if t is None else t.events.get(event, _NO_ROWS) for t in (before, after))
    return set() if old is new else {topics[0] for topics in new.changed(old) if topics}


_per_thread = threading.local()


def order_book(
    network: NetworkSpec, tables: Mapping[ChainId, Table], cut: Mapping[ChainId, CutBlock]
) -> OrderBook:
    """Return this thread's book at a cut. It is valid until the thread's next call."""
    book: OrderBook | None = getattr(_per_thread, "book", None)
    if book is None or book.network != network:
        book = OrderBook(network)
    _per_thread.book = None  # an update that raises must not leave a half-updated book behind
    book.update(tables, {chain: block.timestamp for chain, block in cut.items()})
    _per_thread.book = book
    return book
