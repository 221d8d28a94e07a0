"""Find the orders that still wait for a filler, for a routing policy's view.

An order stays open in the final state until its fill is final. A policy that followed such orders
would move funds for nothing.
"""

from collections.abc import Mapping
from itertools import islice

from keeper.bridges.port import BridgeRead
from keeper.bridges.reader import read_all
from keeper.chain.port import BlockRef, Call
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.network.runners.context import NodeContext
from keeper.network.runners.filling.orders import orders_of
from keeper.network.runners.filling.runner import MAX_ORDERS
from keeper.snapshot.settlement.deliverable import Deliverable, deliverable_orders
from keeper.snapshot.settlement.order_book import DUST_UUSD, OrderBook, OrderStage
from keeper.snapshot.types import EpochSetting, Snapshot
from policies import api


class WaitingOrders:
    """The final orders that have not expired, and that no one has filled."""

    def __init__(self, node: NodeContext, setting: EpochSetting) -> None:
        self._network, self._watchers, self._setting = node.network, node.watchers, setting
        self._book = OrderBook(node.network)

    async def read(
        self, snapshot: Snapshot, heads: Mapping[ChainId, BlockRef]
    ) -> tuple[api.Order, ...]:
        """Return the orders without a fill at these blocks, with one batch of reads per chain."""
        orders = [
            order
            for order in self._open_at(snapshot)
            if order.open.fill_deadline >= self._watchers[order.open.destination].time
        ]
        chains = {chain: watcher.chain for chain, watcher in self._watchers.items()}
        payees = await read_all(chains, list(map(_payee_read, orders)), heads, faults={})
        waiting = {
            order.open.id: order
            for order, payee in zip(orders, payees, strict=True)
            if not any(payee or b"")
        }
        parameters = snapshot.parameters(self._setting)
        return orders_of(self._network, parameters, snapshot, waiting, turns={}, rebates={})

    def _open_at(self, snapshot: Snapshot) -> list[Deliverable]:
        tables = {}
        for ref in snapshot.header.cut:
            table = self._watchers[ref.chain].index.at(ref.number, ref.hash, ref.account_root)
            if table is not None:
                tables[ref.chain] = table
        self._book.update(tables, {ref.chain: ref.timestamp for ref in snapshot.header.cut})
        largest = self._book.largest(OrderStage.WAITING, snapshot.state.prices, DUST_UUSD)
        return list(deliverable_orders(self._network, tables, islice(largest, MAX_ORDERS)))


def _payee_read(order: Deliverable) -> BridgeRead:
    query = encode_call("Intents", "filled", keccak(order.open.id + order.open.data_hash))
    return BridgeRead(order.open.destination, Call(order.settler, query))
