"""Bid for orders as the filling policy decides, and start the deliveries of those that it wins.

    final view ─▶ open orders ─┐                            ┌▶ auctioned: a bid
    own tokens at the head ────┴▶ MarketView ─▶ policy ─▶ Act
                                                            └▶ not auctioned: deliver in turn
    an award that is this keeper's turn ─▶ `Deliveries`

The funds are those of the settlement account, on every chain. They are reserved from the bid until
the delivery, so two bids never count on the same tokens. Relayers claim the payment for it.

For an order that is not auctioned, keepers take turns: the order's id selects the first, and the
next may try after each `TURN_MS`. A second delivery fails in its simulation and is not sent.

To deliver (fill) a cross-chain order is to pay its output on the destination chain. `_newest` is
the latest finalized snapshot.

A `Deliverable` is an open order: `open` is its `Open` event, and `order` its decoded terms. A
`Place` is (chain, asset), and a table holds one chain's latest contract events.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from itertools import islice

import msgspec
import structlog
import trio

from keeper.chain.gas_estimates import CallKind
from keeper.chain.index.watcher import Watcher
from keeper.common.errors import RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.pending_work import PendingWork
from keeper.common.timing.round_robin import RoundRobin, turn_of
from keeper.common.units import ChainId
from keeper.network.objects import FillingStatus
from keeper.network.runners.auction.bidder import Bidder, DesiredBid
from keeper.network.runners.filling.deliveries import Deliveries, reservation_of
from keeper.network.runners.filling.early import EarlyFills
from keeper.network.runners.filling.expired import ExpiredOrders
from keeper.network.runners.filling.funds import (
    Place,
    read_filler_funds,
    rebate_funds,
    transfer_refusal,
)
from keeper.network.runners.filling.orders import delivery_income, orders_of
from keeper.network.runners.loop import Decider, PolicyLoop
from keeper.network.runners.skips import RepeatedSkips
from keeper.settings.network import NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.governance import governance_in
from keeper.snapshot.competition.order_state import NO_ORDERS, OrderAward, OrderTask
from keeper.snapshot.competition.orders import TASK_VIEWS
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.settlement.deliverable import MAX_AMOUNT, Deliverable, deliverable_orders
from keeper.snapshot.settlement.order_book import DUST_UUSD, OrderBook, OrderStage
from keeper.snapshot.types import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.request import Mode
from keeper.transactions.reservations import Reservation, TokenUse
from policies import api

log = structlog.get_logger(__name__)

TURN_MS = 4_000
"""Time for one keeper to deliver and have it mined before the next one may try."""
MAX_ORDERS = 512
"""Orders that one round considers besides the auctioned ones.

Flood: anyone can open orders, whose input is locked meanwhile. The smallest are left out.
"""
MAX_BIDS = 16
"""Orders that one round bids for; each needs a simulated transfer first.

Flood: anyone can open orders, whose input is locked meanwhile. The policy's last choices wait for
another round.
"""

CURRENT_VIEW_S = 10
"""The prices of an older view do not value an early order, because consensus has stalled."""


class Filler(PolicyLoop):
    """One keeper's bids for orders, and its deliveries, in one epoch."""

    def __init__(
        self,
        network: NetworkSpec,
        parameters: Parameters,
        executor: Executor,
        watchers: Mapping[ChainId, Watcher],
        policy: Decider,
        build_view: Callable[[Snapshot], Awaitable[api.MarketView]],
        account: bytes,
        member_index: int | None,
        committee_size: int,
        metrics: Metrics,
        bidder: Bidder,
        early: EarlyFills | None = None,
    ) -> None:
        """Compose the filler; nothing runs yet.

        Args:
            network: the contents of network.json.
            parameters: the initial parameters.
            executor: sends the transactions.
            watchers: one per chain.
            policy: chooses the orders and the rebates.
            build_view: makes a view of a snapshot; orders and funds are added here.
            account: address that holds the funds and is paid, on every chain.
            member_index: this member's index; None for a keeper outside the committee, whose
                turn is last.
            committee_size: the number of members.
            metrics: the metrics registry.
            bidder: holds this keeper's bids in flight.
            early: finds the orders that are not final, and limits their deliveries.
        """
        super().__init__(policy)
        self._network, self._parameters = network, parameters
        self._executor, self._watchers = executor, watchers
        self._build_view, self._bidder, self._early = build_view, bidder, early
        self._account = account
        self._member_index = member_index
        self._committee_size = committee_size
        self._turns = RoundRobin[bytes](committee_size, TURN_MS)
        self._auctions = NO_ORDERS
        self._book = OrderBook(network)
        self._open_orders: dict[bytes, Deliverable] = {}
        self._refused: dict[bytes, str] = {}
        self._bids: list[DesiredBid] = []
        self._funds: dict[ChainId, tuple[int, dict[Token, int]]] = {}
        """The block and the balances of each chain's latest reading."""
        self._rounds = FailedAttempts("read of the funds for orders")
        self._checks = FailedAttempts("check of an order's delivery")
        self._skips = RepeatedSkips("bid for an order")
        self.expired = ExpiredOrders()
        self.deliveries = Deliveries(executor, watchers, account, metrics)
        self._final_at = 0.0
        if self.early_limit:
            self._poll_after_s = network.tick_ms / 1000
        executor.reservations.register(TokenUse.ORDER_FILL, self._reservations)
        self.lanes: Callable[[], tuple[api.BridgeQuote, ...]] = tuple
        """Returns the bridge routes that the routing policy may use."""

    @property
    def early_limit(self) -> int:
        """The most µUSD that this keeper delivers for orders that are not final."""
        return self._early.status().limit_uusd if self._early else 0

    def status(self) -> Json[FillingStatus]:
        """Return the filler's part of the status page."""
        return FillingStatus(
            account="0x" + self._account.hex(),
            rebate_funds_uusd=self._rebate_funds(),
            unfillable={"0x" + order.hex(): reason for order, reason in self._refused.items()},
            early=self._early.status().json() if self._early else None,
        ).json()

    def pending(self) -> Iterator[PendingWork]:
        """Yield the undelivered orders, and the requests and limits that keep it from filling."""
        for worker in (self.deliveries, self._rounds, self._checks, self._skips, self._early):
            if worker is not None:
                yield from worker.pending()

    def taken_orders(self) -> set[bytes]:
        """Return the orders that this keeper has bid for, is delivering or has delivered."""
        return self._committed_orders().keys() | self.deliveries.delivered

    def on_final(self, snapshot: Snapshot) -> None:
        """Update the order auctions from a finalized snapshot, and schedule a round."""
        self._auctions = auctions_in(snapshot.state.rules).orders
        own = (award for award in self._auctions.awards if award.keeper == self._bidder.address)
        self.deliveries.set_awards({award.task.order: award for award in own})
        self._final_at = trio.current_time()
        super().on_final(snapshot)

    def take_bids(self) -> list[DesiredBid]:
        """Return the policy's latest bids, once, for orders that are open and funded.

        They are reserved once the bidder has them, so the caller commits without an `await`.
        """
        bids, self._bids = self._bids, []
        tasks, committed = {task.order for task in self._auctions.tasks}, self._committed_orders()
        taken, funded = Counter[Place](), []
        for bid in bids:
            one = self._open_orders.get(bid.subject)
            if one is not None and bid.subject in tasks and bid.subject not in committed:
                place = one.open.destination, one.output_asset
                if self._is_funded(one, taken[place]):
                    taken[place] += one.order.output_amount
                    funded.append(bid)
        return funded

    # --- deciding

    async def _poll(self, nursery: trio.Nursery) -> None:
        """Look for early orders between the views of a resting network, which they do not wake."""
        is_current = trio.current_time() < self._final_at + CURRENT_VIEW_S
        if self._early and self._newest and is_current and await self._early.update(self._newest):
            await self._round(self._newest, nursery)

    async def _round(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        try:
            await self._decide(snapshot, nursery)
        except RemoteFault as fault:
            log.warning("funds_not_read", error=str(fault))
            self._rounds.finish(self._network.hub, str(fault))
        else:
            self._rounds.finish(self._network.hub)

    async def _decide(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        self._read_orders(snapshot)
        nursery.start_soon(self.deliveries.undelivered.update, self._open_orders)
        for order in self.deliveries.owed():
            if order in self._open_orders and order not in self.deliveries.in_progress:
                self._start(self._open_orders[order], nursery)
        unavailable = {
            award.task.order for award in self._auctions.awards if self._exclusive(award)
        }
        tasks = self._tasks(snapshot)
        unavailable |= {*self._committed_orders(), *self.deliveries.attempted()}
        unavailable |= self._refused.keys() & tasks.keys()
        candidates = {
            order: deliverable
            for order, deliverable in self._open_orders.items()
            if order not in unavailable
        }
        early = await self._early.update(snapshot) if self._early else {}
        early = {order: early[order] for order in early if order not in self._open_orders}
        if not (candidates or early or self._policy.follows_every_view):
            self._bids = []
            return
        outcome = await self._policy.decide(await self._view(snapshot, candidates, tasks, early))
        bids: list[DesiredBid] = []
        candidates |= early
        if self._executor.mode is Mode.LIVE:
            destinations = {order: one.open.destination for order, one in candidates.items()}
            self._skips.record(outcome.decisions, destinations)
            self.expired.record(outcome.decisions, destinations)
        for act in (decision for decision in outcome.decisions if isinstance(decision, api.Act)):
            # The order is removed, so a repeated decision has no effect.
            if (deliverable := candidates.pop(act.task, None)) is None:
                continue
            if self._early and act.task in early:
                if self._is_funded(deliverable) and self._early.begin(deliverable, snapshot):
                    self._start(deliverable, nursery)
            elif (task := tasks.get(act.task)) is None:
                if self._is_funded(deliverable):
                    self._start(deliverable, nursery)
            elif act.price >= 0 and len(bids) < MAX_BIDS:
                # The spread, the order's input value minus its output value, is the highest rebate.
                price, payee = min(act.price, task.spread), self._account
                bid = DesiredBid(act.task, price, task.value, profit=act.profit, payee=payee)
                chain = deliverable.open.destination
                units = self._executor.gas.with_approval(chain, CallKind.FILL_ORDER)
                bids.append(replace(bid, chain=chain, gas_units=units))
        checked: list[DesiredBid] = []
        async with trio.open_nursery() as checks:
            for bid in bids:
                checks.start_soon(self._accept_if_fillable, bid, checked)
        self._bids = [bid for bid in bids if bid in checked]

    def _read_orders(self, snapshot: Snapshot) -> None:
        """Read the orders at the view's cut, as far as these blocks are indexed here."""
        tables = {}
        for ref in snapshot.header.cut:
            table = self._watchers[ref.chain].index.at(ref.number, ref.hash, ref.account_root)
            if table is not None:
                tables[ref.chain] = table
        book, waiting = self._book, OrderStage.WAITING
        book.update(tables, {ref.chain: ref.timestamp for ref in snapshot.header.cut})
        # Orders that this keeper has dealt with stay known, and take no place among the largest.
        known = {task.order for task in self._auctions.tasks}
        known |= {award.task.order for award in self._auctions.awards} | self._bidder.subjects()
        known |= {*self.deliveries.attempted(), *self._refused}
        largest = book.largest(waiting, snapshot.state.prices, DUST_UUSD)
        orders = [order for order_id in sorted(known) if (order := book.get(order_id, waiting))]
        orders += islice((order for order in largest if order.id not in known), MAX_ORDERS)
        self._open_orders = {
            order.open.id: order for order in deliverable_orders(self._network, tables, orders)
        }
        self.deliveries.keep_only(self._open_orders)
        self.expired.update(self._open_orders, lambda one: bool(book.get(one, OrderStage.EXPIRED)))
        self._refused = {k: reason for k, reason in self._refused.items() if k in self._open_orders}

    def _tasks(self, snapshot: Snapshot) -> dict[bytes, OrderTask]:
        """Return the orders to bid for. Only a live keeper bids, because a winner must deliver."""
        if self._executor.mode is not Mode.LIVE:
            return {}
        oldest = snapshot.header.view - TASK_VIEWS
        return {task.order: task for task in self._auctions.tasks if task.view >= oldest}

    def _start(self, deliverable: Deliverable, nursery: trio.Nursery) -> None:
        prices = {} if self._newest is None else self._newest.state.prices
        income = delivery_income(deliverable, self._auctions, prices)
        early = None if deliverable.open.id in self._open_orders else self._early
        self.deliveries.start(nursery, deliverable, income, early)

    def _exclusive(self, award: OrderAward) -> bool:
        """Return whether other keepers leave an awarded order alone.

        The turn of the award's next keeper begins when the missed window is final. If the order
        would expire before that, any keeper may fill it once the window has ended.
        """
        deliverable = self._open_orders.get(award.task.order)
        now = self._watchers[award.destination].time
        if deliverable is None or self._newest is None or now <= award.until:
            return True
        finality = now - self._newest.cut[award.destination].timestamp
        return deliverable.open.fill_deadline > award.until + 2 * finality + 60

    async def _view(
        self,
        snapshot: Snapshot,
        candidates: Mapping[bytes, Deliverable],
        tasks: Mapping[bytes, OrderTask],
        early: Mapping[bytes, Deliverable],
    ) -> api.MarketView:
        base_view = await self._build_view(snapshot)
        self._turns.set_ready(candidates.keys() - tasks.keys(), base_view.now_ms)
        turns = {k: int(self._turns.due_at(k, self._turn(k))) for k in candidates if k not in tasks}
        funds = self._rebate_funds()
        rebates = {
            order: task.spread if self._rebate_from_input(order) else min(task.spread, funds)
            for order, task in tasks.items()
        }
        ends = {
            chain
            for candidate in (*candidates.values(), *early.values())
            for chain in (candidate.open.origin, candidate.open.destination)
        }
        chains = {chain: self._watchers[chain].chain for chain in sorted(ends)}
        self._funds, rows = await read_filler_funds(self._network, chains, self._account), []
        for chain, (block, balances) in self._funds.items():
            reserved = self._executor.reservations.reserved(chain, block)
            for token, balance in balances.items():
                leaving = api.Wide(min(reserved[token.address], MAX_AMOUNT))
                # The zero is the amount that is arriving over a bridge.
                rows.append(
                    api.Holding(chain, token.asset, api.Wide(balance), api.Wide(0), leaving)
                )
        parameters, gas = self._parameters_at(snapshot), self._executor.gas.with_approval

        def shown(orders: Mapping[bytes, Deliverable]) -> tuple[api.Order, ...]:
            return tuple(
                msgspec.structs.replace(
                    order, gas_units=gas(ChainId(order.destination), CallKind.FILL_ORDER)
                )
                for order in orders_of(self._network, parameters, snapshot, orders, turns, rebates)
            )

        return msgspec.structs.replace(
            base_view,
            inventory=tuple(rows),
            orders=shown(candidates),
            early_orders=shown(early),
            bridges=self.lanes(),
        )

    def _turn(self, order: bytes) -> int:
        first = int.from_bytes(order[:4], "big")
        return (
            self._committee_size
            if self._member_index is None
            else turn_of(self._member_index, self._committee_size, first)
        )

    def _parameters_at(self, snapshot: Snapshot) -> Parameters:
        return governance.in_force(self._parameters, governance_in(snapshot.state.rules))

    async def _accept_if_fillable(self, bid: DesiredBid, accepted: list[DesiredBid]) -> None:
        """Add a bid to `accepted` unless the token would reject the delivery."""
        deliverable = self._open_orders[bid.subject]
        if not self._is_funded(deliverable):
            return
        chain = deliverable.open.destination
        try:
            reason = await transfer_refusal(self._watchers[chain].chain, self._account, deliverable)
        except RemoteFault as fault:
            log.warning("order_not_checked", order=bid.subject.hex(), error=str(fault))
            self._checks.finish(chain, str(fault))
            return
        self._checks.finish(chain)
        if reason:
            self._refused[bid.subject] = reason
            log.warning("order_unfillable", order=bid.subject.hex(), why=reason)
        else:
            accepted.append(bid)

    # --- funds

    def _rebate_from_input(self, order: bytes) -> bool:
        """Return whether the order's settler pays the rebate, so that a bid needs no funds."""
        found = self._open_orders.get(order)
        if found is None:
            return False
        return self._network.contracts_on(found.open.origin).pays_rebates_from_input

    def _rebate_funds(self) -> int:
        if self._newest is None:
            return 0
        keeper, snapshot = self._bidder.address, self._newest
        balance = rebate_funds(self._network, self._parameters_at(snapshot), snapshot, keeper)
        return max(0, balance - self._auctions.rebates_promised(keeper))

    def _committed_orders(self) -> dict[bytes, Deliverable]:
        """Return the orders that this keeper has bid for, has won, or is delivering."""
        order_ids = set(self.deliveries.owed())
        order_ids |= self._bidder.subjects() - self.deliveries.delivered
        return {
            order: self._open_orders[order] for order in order_ids if order in self._open_orders
        } | self.deliveries.in_progress

    def _reservations(self, chain: ChainId) -> list[Reservation]:
        committed = self._committed_orders().values()
        return [reservation_of(one) for one in committed if one.open.destination == chain]

    def _is_funded(self, deliverable: Deliverable, taken: int = 0) -> bool:
        """Return whether the latest balance covers an order, `taken` and what is reserved."""
        chain, row = deliverable.open.destination, reservation_of(deliverable)
        block, balances = self._funds.get(chain, (0, {}))
        balance = sum(units for token, units in balances.items() if token.address == row.token)
        free = balance - taken - self._executor.reservations.reserved(chain, block)[row.token]
        if free < row.amount:
            log.info("order_exceeds_funds", order=row.subject.hex(), amount=row.amount)
        return free >= row.amount
