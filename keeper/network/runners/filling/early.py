"""Find the orders that expire before they are final, and limit the value delivered for them.

An *early fill* delivers such an order. If a reorg removes the order, nobody pays for the delivery.
The *exposure* is the value of the early fills whose outcome is not final yet. An order with a later
deadline is left out: it is auctioned once it is final, and the rebate would come from its filler.
"""

from collections.abc import Iterator, Mapping
from dataclasses import astuple, dataclass
from heapq import nlargest

import structlog

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef
from keeper.common.abi import word
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.hashing import keccak
from keeper.common.pending_work import PendingWork, pending_read
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.intents import OPEN_TOPIC, OpenOrder, decode_order
from keeper.network.live.income import delivery_entry
from keeper.network.objects import EarlyFillStatus
from keeper.network.runners.filling.orders import order_values
from keeper.node.income.ledger import IncomeLedger
from keeper.settings.network import NetworkSpec
from keeper.settings.waits import expected_waits
from keeper.snapshot.settlement.deliverable import Deliverable, deliverable_orders
from keeper.snapshot.settlement.order_book import DUST_UUSD, value_uusd
from keeper.snapshot.types import Snapshot
from policies.records.income import IncomeKind

log = structlog.get_logger(__name__)

MAX_ORDERS = 256
"""The unfinalized orders that are kept.

Flood: anyone can open orders, whose input is locked meanwhile. The smallest wait until they are
final.
"""
MAX_SETTLED = 16
"""The fills that one round settles. Each takes two or three requests, which delay the policy."""
_TABLE = """CREATE TABLE early_fills (id BLOB PRIMARY KEY, data_hash BLOB, origin INTEGER,
    destination INTEGER, deadline INTEGER, block INTEGER, block_hash BLOB, final_block INTEGER,
    received INTEGER, paid INTEGER)"""


@dataclass(frozen=True, slots=True)
class _Fill:
    """A stored early fill. `block` had its order, while `final_block` was final. Values: µUSD."""

    id: bytes
    data_hash: bytes
    origin: ChainId
    destination: ChainId
    deadline: int
    block: int
    block_hash: bytes
    final_block: BlockNumber
    received: int
    paid: int


class EarlyFills:
    """The early fills of the address `account`, within an exposure of `limit` µUSD."""

    def __init__(
        self,
        network: NetworkSpec,
        watchers: Mapping[ChainId, Watcher],
        store: Store,
        account: bytes,
        limit: int,
    ) -> None:
        self._network, self._watchers, self._store = network, watchers, store
        self._account, self._limit, self._ledger = account, limit, IncomeLedger(store)
        self._settlers = {s.id: found for s in network.chains if (found := s.contract("Intents"))}
        store.table("early_fills", 1, _TABLE, added=True)
        self._fills = {row[0]: _Fill(*row) for row in store.read("SELECT * FROM early_fills")}
        self._lost_races: set[bytes] = set()
        self._waits = expected_waits(network) if limit else {}
        self._seen: dict[bytes, tuple[OpenOrder, BlockRef]] = {}
        self._last_read: dict[ChainId, tuple[int, int]] = {}
        """The number and the time of each chain's last block whose orders were read."""
        self._errors: dict[ChainId, str] = {}

    @property
    def room(self) -> int:
        """The µUSD that may still be delivered early."""
        exposed = (fill for fill in self._fills.values() if fill.id not in self._lost_races)
        return self._limit - sum(fill.paid for fill in exposed)

    def status(self) -> EarlyFillStatus:
        """Return the exposure and its limit."""
        errors = {str(chain): error for chain, error in self._errors.items()}
        exposure = self._limit - self.room
        return EarlyFillStatus(limit_uusd=self._limit, exposure_uusd=exposure, errors=errors)

    def pending(self) -> Iterator[PendingWork]:
        """Yield the chains whose newest orders cannot be read."""
        for chain, error in self._errors.items():
            yield pending_read("read of the orders that are not final", chain, error)

    async def update(self, snapshot: Snapshot) -> dict[bytes, Deliverable]:
        """Settle the fills that are final, and return the orders that the limit has room for."""
        for chain in self._settlers:
            try:
                if self._limit:
                    await self._read(chain)
                for fill in list(self._final_fills(snapshot, chain))[:MAX_SETTLED]:
                    await self._settle(fill, snapshot)
            except (RemoteFault, StoreBlockedError) as error:
                if chain not in self._errors:
                    log.warning("early_orders_not_read", chain=chain, error=str(error))
                self._errors[chain] = str(error)
            else:
                self._errors.pop(chain, None)
        largest = nlargest(MAX_ORDERS, self._unexpired(snapshot))
        self._seen = {order: self._seen[order] for value, order in largest if value >= DUST_UUSD}
        finals = {chain: self._watchers[chain].index.newest for chain in self._settlers}
        tables = {chain: final.table for chain, final in finals.items() if final}
        orders = deliverable_orders(self._network, tables, (row[0] for row in self._seen.values()))
        room, prices = self.room, snapshot.state.prices
        return {
            order.open.id: order
            for order in orders
            if order.open.id not in self._fills and 0 < order_values(order, prices)[1] <= room
        }

    async def _read(self, chain: ChainId) -> None:
        watcher = self._watchers[chain]
        head, now_s = watcher.head, watcher.time
        if head is None:
            return
        longest_life_s = self._waits[chain].early_deadline_s
        number, read_s = self._last_read.get(chain, (0, 0))
        if number < head.number and now_s < read_s + longest_life_s:
            first, settlers = BlockNumber(number + 1), [self._settlers[chain]]
            for event in await watcher.chain.history(settlers, first, head, [OPEN_TOPIC]):
                order = decode_order(chain, event.topics[1], event.data)
                if order and order.fill_deadline <= read_s + longest_life_s:
                    self._seen[order.id] = order, event.block
        self._last_read[chain] = head.number, now_s

    def _unexpired(self, snapshot: Snapshot) -> Iterator[tuple[int, bytes]]:
        """Yield the value of the input and the id of each order that can still be filled."""
        for order, _ in self._seen.values():
            is_known = order.destination in self._settlers
            if is_known and self._watchers[order.destination].time < order.fill_deadline:
                for token in self._network.chain(order.origin).tokens:
                    if token.address == order.input_token:
                        yield value_uusd(token, order.input_amount, snapshot.state.prices), order.id

    def begin(self, deliverable: Deliverable, snapshot: Snapshot) -> bool:
        """Add an order of the last `update` to the exposure; return whether it may be delivered."""
        received, paid = order_values(deliverable, snapshot.state.prices)
        if paid > self.room:
            return False
        order, block = self._seen[deliverable.open.id]
        final_block = BlockNumber(snapshot.cut[order.origin].number)
        fill = _Fill(
            order.id, order.data_hash, order.origin, order.destination, order.fill_deadline,
            block.number, block.hash, final_block, received, paid,
        )  # fmt: skip
        try:
            with self._store.durable() as rows:
                rows.execute("REPLACE INTO early_fills VALUES (?,?,?,?,?,?,?,?,?,?)", astuple(fill))
        except StoreBlockedError as error:
            self._errors[order.origin] = str(error)
            return False
        self._fills[order.id] = fill
        return True

    async def has_vanished(self, order: OpenOrder) -> bool:
        """Return whether the order of an early fill is missing from its origin's newest state.

        Raises:
            RemoteFault: the chain did not answer.
        """
        if order.id not in self._fills:
            return False
        chain = self._watchers[order.origin].chain
        query = encode_call("Intents", "orders", order.id)
        locked = await chain.call(self._settlers[order.origin], query, (await chain.head()).ref)
        return (unsigned(locked, 2), locked[96:128]) != (order.input_amount, order.data_hash)

    def on_lost_race(self, order: bytes) -> None:
        """Free the exposure of a fill that has reverted behind a rival's.

        It stays stored, so that it is booked if a reorg puts it before the rival's.
        """
        if order in self._fills:
            self._lost_races.add(order)

    def release(self, order: bytes, *, offer_again: bool = False) -> None:
        """Take an order out of the exposure."""
        if not offer_again:
            self._seen.pop(order, None)
        self._lost_races.discard(order)
        if self._fills.pop(order, None):
            try:
                with self._store.cached() as rows:
                    rows.execute("DELETE FROM early_fills WHERE id = ?", (order,))
            except StoreBlockedError as error:  # the next start settles it again
                log.warning("early_fill_not_stored", error=str(error))

    def _final_fills(self, snapshot: Snapshot, origin: ChainId) -> Iterator[_Fill]:
        """Yield the fills whose order can no longer be opened or filled on any branch."""
        for fill in self._fills.values():
            final_s = min(snapshot.cut[end].timestamp for end in (fill.origin, fill.destination))
            if fill.origin == origin and final_s > fill.deadline:
                yield fill

    async def _settle(self, fill: _Fill, snapshot: Snapshot) -> None:
        """Book what the final blocks show, also for a fill whose receipt this keeper never saw."""
        chain, settler = self._watchers[fill.destination].chain, self._settlers[fill.destination]
        query = encode_call("Intents", "filled", keccak(fill.id + fill.data_hash))
        if await chain.call(settler, query, (await chain.head()).ref) != word(self._account):
            self._ledger.cancel(IncomeKind.DELIVERIES, fill.id)
        elif await self._is_order_final(fill, snapshot):
            self._ledger.book(delivery_entry(fill.id, fill.origin, fill.received - fill.paid, 0))
        else:
            log.warning("early_fill_lost", order=fill.id.hex(), chain=fill.origin, uusd=fill.paid)
            self._ledger.book(delivery_entry(fill.id, fill.origin, -fill.paid, 0))
        self.release(fill.id)

    async def _is_order_final(self, fill: _Fill, snapshot: Snapshot) -> bool:
        """Ask the chain, because a table drops an order that is paid."""
        chain, last = self._watchers[fill.origin].chain, snapshot.cut[fill.origin].number
        opened, final = await chain.by_number([min(fill.block, last), last])
        if opened.ref.hash == fill.block_hash:
            return True
        settlers = [self._settlers[fill.origin]]
        events = await chain.history(settlers, fill.final_block, final.ref, [OPEN_TOPIC])
        return any(event.topics[1] == fill.id for event in events)
