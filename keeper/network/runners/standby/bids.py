"""Show the duties in auction to the protection policy, and turn its acts into bids.

    final view ─▶ duties in auction, own duties, inventory ─▶ policy ─▶ Act ─▶ the auction runner

A duty that no keeper wants stays in auction, so the policy sees it again only in the next period,
or when the inventory has changed or a bid has ended. The periods are equal for all keepers, which
therefore bid in the same round.

A policy assigns its inventory to the best orders that it sees. It is therefore not shown those that
the bond excludes. An order that it wanted and did not get, for whatever reason, is deferred: the
policy sees it only after it has decided on the others.

An owner can request for all its orders in one transaction. Whatever the policy wants, a keeper
therefore takes no more duties on a chain than it can send fills within their shortest window,
and pay their gas at a crash's fee. It takes none where endpoints refuse a fill at that fee.

A bid that finds no place keeps one free from much less profitable bids, including renewals. Small
orders therefore hold a keeper's places only until their duties end.

A bid reserves its inventory until it has lost. It is refused if that inventory is not free.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace

import msgspec
import trio

from keeper.common.amounts import format_units
from keeper.common.formulas.standby import DUTY_S, RENEWAL_S
from keeper.common.units import ChainId, symbol_text
from keeper.network.runners.auction.bidder import Bidder, DesiredBid
from keeper.network.runners.auction.market_view import ExecutionCosts, market_view
from keeper.network.runners.loop import Decider, PolicyLoop
from keeper.network.runners.standby.capacity import max_duties
from keeper.network.runners.standby.orders import KnownOrder
from keeper.network.runners.standby.service import StandbyService, wide
from keeper.snapshot.competition.duty_state import DutyTask
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.reservations import DUTIES, Reservation, TokenUse
from policies import api

PERIOD_MS = 30_000
MAX_OFFERS = 3
"""Bids for one duty per period, and before its order is deferred. A bid can miss its round."""
DEFERRED_S = 600.0
"""The attempts for an order are forgotten this long after the last one."""
MAX_BIDS = 24
"""Bids per round, which leaves places in the keeper's one commitment for liquidations.

Flood: each standby order locks its funds. The policy's last choices wait for another round.
"""
FRESH_S, READ_S = 10.0, 5.0
"""The age up to which the inventory is not read again for a bid, and how long that may take."""
LOAN_WAIT_S = 10.0
"""The longest time that a new order waits for its loan's reading, which shows a certain rescue."""
UNPLACED_S = 600.0
"""A refused or declined bid is remembered this long, because the orders in auction rotate."""
BETTER_FACTOR = 2
"""Duties give up their places only for more than this multiple of their summed profit."""


@dataclass(frozen=True, slots=True)
class _Unplaced:
    """A bid that the cap on duties has refused. `until` is on trio's clock."""

    task: DutyTask
    window_s: int
    daily_profit: int
    until: float


def _daily_profit(task: DutyTask, act: api.Act | None) -> int:
    return max(0, act.profit) * DUTY_S // (task.end - task.start) if act else 0


class DutyBidder(PolicyLoop):
    """One keeper's bids for duties in one epoch.

    Args:
        service: the node's standby orders.
        policy: prices the duties.
        setting: the epoch's constants.
        costs, bidder: the auction runner's.
        free_bond: returns the bond that no bid or award needs, in its smallest unit.
    """

    def __init__(
        self,
        service: StandbyService,
        policy: Decider,
        setting: EpochSetting,
        costs: ExecutionCosts,
        bidder: Bidder,
        free_bond: Callable[[], int],
    ) -> None:
        super().__init__(policy)
        self._service, self._setting, self._costs = service, setting, costs
        self._bidder, self._free_bond = bidder, free_bond
        self._table = service.executor.reservations
        self._table.register(TokenUse.DUTY_BID, self._reservations)
        self.lanes: Callable[[], tuple[api.BridgeQuote, ...]] = tuple
        """Returns the bridge routes that the routing policy may use."""
        self._bids: dict[bytes, DesiredBid] = {}
        self._bid_for: dict[bytes, DutyTask] = {}
        """The tasks of the bids that may still win."""
        self._unplaced: dict[bytes, _Unplaced] = {}
        self._reasons: dict[bytes, tuple[DutyTask, str, float]] = {}
        """Why each order got no bid, and when that is forgotten."""
        self._unread_since: dict[bytes, float] = {}
        self._offers = Counter[bytes]()
        self._declined: set[bytes] = set()
        self._offered_in: object = None
        self._attempts: dict[bytes, tuple[int, float]] = {}
        """The number of recent attempts to get each order, and when they are forgotten."""

    def take_bids(self) -> list[DesiredBid]:
        """Return the policy's new bids, once."""
        bids, self._bids = self._bids, {}
        return list(bids.values())

    def _reservations(self, chain: ChainId) -> Iterator[Reservation]:
        """Yield the rows of the bids that may still win, also those of an earlier run."""
        orders = map(self._service.known.get, self._bidder.subjects() | self._bids.keys())
        here = (order for order in orders if order and order.terms.loan_chain == chain)
        return self._service.needs([(order, self._bid_for.get(order.id)) for order in here])

    def held(self) -> tuple[api.Duty, ...]:
        """Return a policy's rows for this keeper's duties, and for its bids that may still win."""
        service = self._service
        rows = {row.order: row for row in service.held()}
        for key, task in self._open_bids().items():
            if order := service.known.get(key):
                row = service.row(order, task, held=True)
                rows[key] = msgspec.structs.replace(row, auctioned=False)
        return tuple(rows.values())

    def _open_bids(self) -> dict[bytes, DutyTask]:
        subjects = self._bidder.subjects() | self._bids.keys()
        return {order: task for order, task in self._bid_for.items() if order in subjects}

    async def _round(self, snapshot: Snapshot, nursery: trio.Nursery) -> None:
        service, known = self._service, self._service.known
        self._update_unplaced()
        if service.is_live:
            per_unit = snapshot.parameters(self._setting).competition.bond_per_unit
            service.beyond_bond = known.beyond_bond(per_unit)
        if not known.state.tasks:
            self._bids.clear()  # no round would take them, and they reserve inventory
        if not known.state.tasks and not self._policy.follows_every_view:
            return
        known.update()
        if (open_bids := self._open_bids()) != self._bid_for:
            self._bid_for = open_bids
            self._declined.clear()
        period = snapshot.header.tick * self._setting.network.tick_ms // PERIOD_MS
        situation = period, [row.available - row.reserved for row in self._inventory()]
        if situation != self._offered_in:
            self._offers.clear()
            self._declined.clear()
            self._offered_in = situation
        offered = self._next_offers()
        self._update_unplaced()
        if not offered and not self._policy.follows_every_view:
            return
        fresh = await self._read_inventory({task.chain for _, task in offered.values()})
        outcome = await self._policy.decide(self._view(snapshot, offered))
        acts = {act.task: act for act in outcome.decisions if isinstance(act, api.Act)}
        skips = {one.task: one.why for one in outcome.decisions if isinstance(one, api.Skip)}
        self._declined |= offered.keys() - acts.keys()
        profits = {key: _daily_profit(task, acts.get(key)) for key, (_, task) in offered.items()}
        for key in sorted(offered, key=lambda key: -profits[key]):
            (order, task), act = offered[key], acts.get(key)
            self._unplaced.pop(key, None)
            self._reasons.pop(key, None)
            if act is None:
                inventory = service.chains[task.chain].inventory
                obstacle = inventory.obstacle(order.token.address)
                if inventory.gas().is_short:
                    obstacle = "its gas does not pay for a fill in a crash"
                why = skips.get(key) or "it is paused, has failed, or gave no reason"
                self._explain(task, (service.is_live and obstacle) or f"the policy declines: {why}")
                continue
            if act.price < 0 or not service.is_live:
                self._offers[key] = MAX_OFFERS
                why = "bids a negative rebate" if service.is_live else "is not in live mode"
                self._explain(task, f"the policy {why}")
            elif not self._is_funded(order, task, fresh) or not self._admit(
                order, task, profits[key]
            ):
                self._count_attempts(key, MAX_OFFERS)
                self._declined.clear()  # the funds that the policy assigned to it are free
            elif len(self._bids) < MAX_BIDS:
                self._count_attempts(key, 1)
                self._bids[key], self._bid_for[key] = self._bid(order, task, act), task
                known.vaults.add((order.terms.funding_chain, order.terms.token))
        self._update_unplaced()

    def _next_offers(self) -> dict[bytes, tuple[KnownOrder, DutyTask]]:
        """Return the tasks to show to the policy: the deferred ones only if there is no other."""
        known, now = self._service.known, trio.current_time()
        self._attempts = {key: row for key, row in self._attempts.items() if now < row[1]}
        deferred = {key for key, (count, _) in self._attempts.items() if count >= MAX_OFFERS}
        excluded = self._bid_for.keys() | self._declined | self._service.beyond_bond
        if not deferred.isdisjoint(self._bid_for):
            excluded |= deferred  # overlapping bids would never leave the whole inventory free
        offers, unread = {}, {}
        for task in known.state.tasks:
            order = None if task.order in excluded else known.get(task.order)
            if order is None or self._offers[order.id] >= MAX_OFFERS:
                continue
            if order.market is None:
                self._explain(task, f"it does not watch the market at 0x{order.terms.venue.hex()}")
                continue
            if order.is_trusted and not self._service.chains[task.chain].health_ppm(order):
                unread[order.id] = self._unread_since.get(order.id, now)
                if now < unread[order.id] + LOAN_WAIT_S:
                    continue
            offers[order.id] = order, task
        waited = (row for row in self._unread_since.items() if now < row[1] + UNPLACED_S)
        self._unread_since = dict(waited) | unread
        return {key: offer for key, offer in offers.items() if key not in deferred} or offers

    def _explain(self, task: DutyTask, reason: str) -> None:
        self._reasons[task.order] = task, reason, trio.current_time() + UNPLACED_S

    def _is_funded(self, order: KnownOrder, task: DutyTask, fresh: set[ChainId]) -> bool:
        """Return whether the inventory that a bid adds to its order's reservation is free now."""
        if task.chain not in fresh:
            self._explain(task, f"its inventory was not read within {READ_S:.0f} s")
            return False
        inventory = self._service.chains[task.chain].inventory
        (row,) = self._service.needs([(order, task)])
        more = row.amount - self._table.by_subject(task.chain)[order.id]
        reserved = self._table.reserved(task.chain, inventory.funds.number)[row.token]
        free = max(inventory.spendable()[row.token] - reserved, 0)
        if more > free:
            needs, has = (format_units(units, order.token.decimals) for units in (more, free))
            name = symbol_text(order.token.asset)
            self._explain(task, f"the duty needs {needs} {name}, and {has} are not reserved")
        return more <= free

    def _count_attempts(self, order: bytes, count: int) -> None:
        self._offers[order] += count
        before, _ = self._attempts.get(order, (0, 0.0))
        self._attempts[order] = before + count, trio.current_time() + DEFERRED_S

    def _update_unplaced(self) -> None:
        """Forget the refused bids that are old or whose orders need no keeper; report the rest."""

        def is_current(task: DutyTask, until: float) -> bool:
            order = self._service.known.get(task.order)
            return trio.current_time() < until and bool(order and not order.duty_at(task.start))

        self._unplaced = {k: b for k, b in self._unplaced.items() if is_current(b.task, b.until)}
        self._reasons = {k: row for k, row in self._reasons.items() if is_current(row[0], row[2])}
        self._service.declined = {key: reason for key, (_, reason, _) in self._reasons.items()}
        self._service.unplaced = Counter(bid.task.chain for bid in self._unplaced.values())

    def _admit(self, order: KnownOrder, task: DutyTask, daily_profit: int) -> bool:
        """Return whether a duty could be filled with all others. Record it if it lacks a place."""
        chain, windows = self._service.chains[task.chain], self._windows(order)
        if chain.inventory.endpoint_refusal() or chain.inventory.gas(len(windows)).is_short:
            return False
        # A better bid counts with its window, so that small orders with long windows cannot exclude
        # it. One whose window allows no fill at all keeps no place. Each of the duties that it
        # displaces is compared with an equal share of its profit.
        wanted = 1 + len(windows.keys() | {one.id for one, _ in self._service.duties(task.chain)})
        windows |= {
            key: bid.window_s
            for key, bid in self._unplaced.items()
            if bid.task.chain == task.chain
            if (places := max_duties(task.chain, bid.window_s, chain.latency_s))
            if bid.daily_profit > BETTER_FACTOR * daily_profit * max(1, wanted - places)
        }
        if len(windows) <= max_duties(task.chain, min(windows.values()), chain.latency_s):
            return True
        until = trio.current_time() + UNPLACED_S
        self._unplaced[order.id] = _Unplaced(task, order.terms.window, daily_profit, until)
        return False

    def _windows(self, order: KnownOrder) -> dict[bytes, int]:
        """Return the windows of an order, and of this keeper's duties and bids on its chain."""
        service, chain = self._service, order.terms.loan_chain
        held = service.duties(chain)
        if any(one.id == order.id for one, _ in held):
            # Duties that end without a bid do not count, so that only the excess is not renewed.
            # A view lists only some of them as tasks.
            horizon = service.chains[chain].funds.timestamp + RENEWAL_S
            held = [(one, duty) for one, duty in held if duty.end > horizon]
        bids = filter(None, map(service.known.get, self._bid_for))
        orders = (order, *(one for one, _ in held), *bids)
        return {one.id: one.terms.window for one in orders if one.terms.loan_chain == chain}

    def _bid(self, order: KnownOrder, task: DutyTask, act: api.Act) -> DesiredBid:
        me = self._bidder.address
        locked = max((duty.lock for duty in order.duties if duty.keeper == me), default=0)
        bid = DesiredBid(order.id, min(act.price, task.premium), value=0, profit=act.profit)
        return replace(bid, payee=self._service.account, lock=max(task.lock - locked, 0))

    async def _read_inventory(self, chains: set[ChainId]) -> set[ChainId]:
        """Read the chains that no poll has read lately, and return those with a recent reading."""
        works, oldest = self._service.chains, trio.current_time() - FRESH_S
        with trio.move_on_after(READ_S):
            async with trio.open_nursery() as nursery:
                for chain in chains:
                    if works[chain].funds.read_at < oldest:
                        nursery.start_soon(works[chain].inventory.read)
        return {chain for chain in chains if works[chain].funds.read_at >= oldest}

    def _inventory(self) -> tuple[api.Holding, ...]:
        """Return the tokens that could fill now. With too little gas for a crash, none could."""
        rows = []
        for at, chain in self._service.chains.items():
            if self._service.offers_duty_on(at):
                reserved = self._table.reserved(at, chain.funds.number, beyond=DUTIES)
                rows += [
                    api.Holding(
                        at, token.asset, wide(amount), wide(0), wide(reserved[token.address])
                    )
                    for token, amount in chain.inventory.offered(
                        is_live=self._service.is_live
                    ).items()
                ]
        return tuple(rows)

    def _view(
        self, snapshot: Snapshot, offered: Mapping[bytes, tuple[KnownOrder, DutyTask]]
    ) -> api.MarketView:
        service, rows = self._service, {row.order: row for row in self.held()}
        for key, (order, task) in offered.items():
            rows[key] = service.row(order, task, held=key in rows)
        # Without an agreed price of the native token, the lending market's counts, as for fills.
        gas = tuple(
            api.Gas(
                at,
                chain.inventory.balances.gas_price(at),
                self._costs.native_price(at, snapshot) or chain.inventory.balances.native_price(at),
            )
            for at, chain in service.chains.items()
            if not chain.funds.error
        )
        # The rules keep half of a keeper's free bond for liquidations.
        view = market_view(self._setting, snapshot, gas, {}, bond_free=self._free_bond() // 2)
        return msgspec.structs.replace(
            view,
            accounts=(),
            inventory=self._inventory(),
            bridges=self.lanes(),
            duties=tuple(rows.values()),
        )
