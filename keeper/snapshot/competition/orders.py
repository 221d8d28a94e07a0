"""Auction cross-chain orders in the rounds of the liquidation auction.

Keepers bid a rebate that they will pay to the order's user. The best bidders (ranks) get turns to
fill it. Each names a payee, the address that receives the order's input. A winner is liable while
it can be slashed (charged). An order's spread is its input's value less its output's.

`context.tables` holds each chain's latest contract events at the cut. `context.outstanding` lists
the decisions in flight, and `context.executed` those that this cut first shows as carried out.

    view v     the order is final ─▶ task           bidders commit to a rebate
    view v+2   the reveals are agreed ─▶ award      the winner fills the order

    award ─▶ a final fill, by anyone ─▶ the claim pays this turn's rebate from the order's input
          ─▶ a final block after the window has no fill ─▶ Penalty; the next rank gets a window

A settler before contract version 4 cannot divide the input. There, the rank whose payee the fill
names owes its rebate from its margin account (rebates.py), and any other payee ends the award.

No contract knows of an award, so the order contract (ERC-7683's settler) accepts anyone's fill.
See docs/explanation/auctions.md.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from itertools import islice

from keeper.common.abi import word
from keeper.common.formulas.second_price import EligibleBid, settle
from keeper.common.hashing import keccak
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, ceil_div
from keeper.contracts.records.intents import OpenOrder, find_order
from keeper.settings.parameters import Parameters
from keeper.snapshot import clock
from keeper.snapshot.bitcoin import age_s
from keeper.snapshot.breaker_levels import finality_broken
from keeper.snapshot.competition.bids import MAX_PRICE
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.order_state import (
    PASSED_BYTES,
    AwardOutcome,
    OrderAuctions,
    OrderAward,
    OrderResult,
    OrderTask,
    Rank,
    Rebate,
)
from keeper.snapshot.competition.rebates import GRACE_S, RebateFunds, RebatePayer
from keeper.snapshot.competition.rounds import RevealedBids
from keeper.snapshot.competition.state import Charge
from keeper.snapshot.competition.tasks.task import bond_lock
from keeper.snapshot.decisions import Context
from keeper.snapshot.settlement.attest import pays_rebates
from keeper.snapshot.settlement.deliverable import Deliverable, deliverable_orders
from keeper.snapshot.settlement.order_book import OrderStage, fill_payee, order_book

MAX_TASKS = 64
"""Maximum orders open for bids. Keepers fill the others in turn (network/runners/filling). The
largest inputs get the places, because an input must be locked, whereas the spread of an order that
cannot be filled costs nothing.

Flood: anyone can open orders, whose input is locked meanwhile. The smallest get no auction, and so
no rebate.
"""
TASK_VIEWS = 60
"""Views after which keepers stop bidding for a task. It then loses its place."""
MAX_EVALUATED, MAX_PASSED = 128, 1_024
"""Orders that a view evaluates for a place, and orders that are remembered to have lost theirs.

Flood: anyone can open orders, whose input is locked meanwhile. The smallest are evaluated last.
"""
MIN_INPUT_UUSD = 10 * 10**6
"""A smaller order is not auctioned: its rebate would be a few cents."""
MAX_OPEN = 256
"""Maximum awards and owed rebates together, which keeps the agreed state below 100 kB.

Flood: anyone can open orders, whose input is locked meanwhile. At the bound, keepers fill orders
without an auction.
"""
MAX_RESULTS = 16
"""Ended awards that the state keeps for display."""
CALLS_PER_FILL = 2
"""Transactions of a delivery: the approval and the fill."""


def order_lock(value: int, rebate: int, parameters: Parameters) -> int:
    """Return the lock for an order. It covers the rebate twice: a penalty pays the user half."""
    return bond_lock(value, 2 * rebate, parameters)


def after_failure(context: Context, before: OrderAuctions) -> OrderAuctions:
    """Return the state after a view whose rule raised: no keeper is liable, and none pays twice."""
    paid = {decision.leaf for decision in context.executed}
    return replace(
        before,
        awards=tuple(replace(award, liable=False) for award in before.awards),
        rebates=tuple(rebate for rebate in before.rebates if rebate.leaf not in paid),
    )


class OrderStep:
    """The order auctions of one view: call `update_awards`, then `auction`.

    Args:
        context: the view's inputs.
        before: the parent's state.
        missed_turn: charges a winner that did not deliver, at least this many µUSD.
        defaulted: charges a keeper that did not pay its rebate.
    """

    def __init__(
        self,
        context: Context,
        before: OrderAuctions,
        missed_turn: Callable[[Charge, int], None],
        defaulted: Callable[[Charge], None],
    ) -> None:
        self.context, self.state = context, before
        self._missed_turn, self._defaulted = missed_turn, defaulted
        self._rules, self._now = context.parameters.competition, context.now_ms // 1000
        self._funds: dict[bytes, RebateFunds] = {}
        self.payer = RebatePayer(context)

    def _order(self, order_id: bytes) -> OpenOrder | None:
        """Return an order, also if this view is the first to see it closed."""
        found = (find_order(spec, table, order_id) for spec, table in self.context.chains_at_cut())
        return next(filter(None, found), None)

    # --- awards and rebates

    def update_awards(self) -> None:
        """End the awards that the cut decides, pass on missed turns, and pay rebates."""
        for award in self.state.awards:
            after = self._update_award(award)
            updated = (after if other is award else other for other in self.state.awards)
            self.state = replace(
                self.state, awards=tuple(other for other in updated if other is not None)
            )
        if self.state.rebates:
            self._pay_rebates()

    def _update_award(self, award: OrderAward) -> OrderAward | None:
        order, chain = self._order(award.task.order), award.destination
        result = OrderResult(
            award.task.order,
            award.task.view,
            award.view,
            award.ranks[0].keeper,
            AwardOutcome.MISSED,
        )
        if order is None:
            self._record(result)
            return None
        if self._broke_finality(order):  # its records prove neither a fill nor a missed turn
            return replace(award, liable=False)
        payee = fill_payee(self.context.network.chain(chain), self.context.tables[chain], order)
        if payee is not None:
            self._on_filled(award, order, payee, result)
            return None
        liable = award.liable and not self._was_stalled(award)
        if self.context.cut[chain].timestamp <= award.until:
            return replace(award, liable=liable, last_view_s=self._now)
        if liable and award.lock:
            # Without a beneficiary, the whole penalty goes to the insurance fund.
            unpaid = award.ranks[0].rebate
            self._missed_turn(Charge(award.id, award.keeper, award.lock, bytes(20)), unpaid)
        for turn in range(award.turn + 1, len(award.ranks)):
            until = self._window_end(award.ranks[turn].keeper, chain)
            if until <= order.fill_deadline:
                return replace(award, turn=turn, until=until, lock=0, last_view_s=self._now)
        self._record(result)
        return None

    def _broke_finality(self, order: OpenOrder) -> bool:
        chains = (order.origin, order.destination)
        return any(finality_broken(self.context, chain) for chain in chains)

    def _was_stalled(self, award: OrderAward) -> bool:
        """Return whether consensus or the destination chain stalled during the window."""
        context = self.context
        chain = award.destination
        window = self._window_length(award.destination)
        if award.last_view_s < award.until and 2 * (self._now - award.last_view_s) >= window:
            return True
        if age_s(context, chain) > context.parameters.breakers.state_soft_age_s:
            return True
        return clock.stalled(context, chain, award.until - window, award.until, window)

    def _on_filled(
        self, award: OrderAward, order: OpenOrder, payee: bytes, result: OrderResult
    ) -> None:
        """Record a fill. It is credited to the rank whose payee receives the order's input."""
        waiting = range(award.turn, len(award.ranks))
        rank = next((rank for rank in waiting if word(award.ranks[rank].payee) == payee), None)
        if pays_rebates(self.context, order):
            self._await_claim(award, order, rank, result)
            return
        if rank is None:
            self._record(replace(result, outcome=AwardOutcome.OUTSIDER))
            return
        keeper = award.ranks[rank].keeper
        value = 0 if keeper == order.user else award.ranks[rank].rebate  # it would pay itself
        result = replace(
            result, outcome=AwardOutcome.DELIVERED, keeper=keeper, rank=rank, rebate=value
        )
        if not value:
            self._record(result)
            return
        lock = order_lock(value=0, rebate=value, parameters=self.context.parameters)
        owed = Rebate(award.id, result, order.user, order.origin, lock, self._now + GRACE_S)
        self.state = replace(self.state, rebates=(*self.state.rebates, owed))

    def _await_claim(
        self, award: OrderAward, order: OpenOrder, rank: int | None, result: OrderResult
    ) -> None:
        """Keep the rebate until the order is claimed, so that every attestation names the same."""
        result = replace(
            result, outcome=AwardOutcome.OUTSIDER, rebate=award.ranks[award.turn].rebate
        )
        if rank is not None:
            keeper = award.ranks[rank].keeper
            result = replace(result, outcome=AwardOutcome.DELIVERED, keeper=keeper, rank=rank)
        if tokens := award.rebate_tokens(order.input_amount):
            owed = Rebate(award.id, result, order.user, order.origin, lock=0, due=0, tokens=tokens)
            self.state = replace(self.state, rebates=(*self.state.rebates, owed))
        else:
            self._record(result)

    def _is_claimable(self, order_id: bytes) -> bool:
        book = order_book(self.context.network, self.context.tables, self.context.cut)
        return book.get(order_id, OrderStage.FILLED) is not None

    def _pay_rebates(self) -> None:
        if not self.state.rebates:
            return
        paid = {decision.leaf for decision in self.context.executed}
        in_flight = {decision.leaf for decision in self.context.outstanding}
        # `send` pays a rebate or postpones it, and returns None if the keeper has defaulted.
        remaining = []
        for rebate in self.state.rebates:
            if rebate.leaf in paid or (
                rebate.tokens and not self._is_claimable(rebate.result.order)
            ):
                self._record(rebate.result)
            elif rebate.tokens or rebate.leaf in in_flight:
                remaining.append(rebate)
            elif (after := self.payer.send(replace(rebate, leaf=b""))) is not None:
                remaining.append(after)
            else:
                self._defaulted(Charge(rebate.id, rebate.result.keeper, rebate.lock, rebate.user))
                self._record(replace(rebate.result, outcome=AwardOutcome.UNPAID))
        self.state = replace(self.state, rebates=tuple(remaining))

    def _record(self, result: OrderResult) -> None:
        self.state = replace(self.state, results=(*self.state.results, result)[-MAX_RESULTS:])

    # --- windows

    def _window_length(self, chain: ChainId) -> int:
        # `exclusive_blocks` is a winner's time per transaction, and `start_blocks` the delay before
        # its window; both are seconds here. `min_turn` is the least time that the chain needs.
        return CALLS_PER_FILL * max(
            self._rules.exclusive_blocks, clock.min_turn(self.context, chain)
        )

    def _window_end(self, keeper: bytes, chain: ChainId) -> int:
        """Return the end of a new window. A keeper delivers its orders one after the other."""
        start = clock.now_on(self.context, chain) + self._rules.start_blocks
        queued = [
            award.until + CALLS_PER_FILL * clock.min_turn(self.context, chain)
            for award in self.state.awards
            if (award.keeper, award.destination) == (keeper, chain)
        ]
        return max([start + self._window_length(chain), *queued])

    # --- tasks and new awards

    def auction(
        self, bids: RevealedBids, free_bonds: FreeBonds, cooling_down: Collection[bytes]
    ) -> None:
        """Update the tasks, and award those that the revealed vectors bid for.

        Args:
            bids: those of the rounds that conclude in this view.
            free_bonds: the free bonds after this view's liquidation awards.
            cooling_down: keepers that rank last because they missed a turn.
        """
        remaining, passed = [], self.state.passed
        for task, order in self._tasks():
            award = self._award(task, order, bids, free_bonds, cooling_down)
            if award is not None:
                free_bonds.free[award.keeper] -= award.lock
                self.state = replace(self.state, awards=(*self.state.awards, award))
            elif self.context.view >= task.view + TASK_VIEWS:
                passed = (passed + task.order[:PASSED_BYTES])[-MAX_PASSED * PASSED_BYTES :]
            else:
                remaining.append(task)
        self.state = replace(self.state, tasks=tuple(remaining), passed=passed)

    def _candidates(self) -> Iterator[OpenOrder]:
        """Return the waiting orders that have no award and may become tasks."""
        context, passed = self.context, self.state.passed
        book = order_book(context.network, context.tables, context.cut)
        awarded = {award.task.order for award in self.state.awards}
        skipped = {passed[at : at + PASSED_BYTES] for at in range(0, len(passed), PASSED_BYTES)}
        waiting = (
            order
            for order in book.largest(OrderStage.WAITING, context.prices, MIN_INPUT_UUSD)
            if order.id not in awarded and order.id[:PASSED_BYTES] not in skipped
        )
        return islice(waiting, MAX_EVALUATED)

    def _tasks(self) -> list[tuple[OrderTask, OpenOrder]]:
        context = self.context
        if not context.network.contracts.takes_orders:
            return []
        since = {task.order: task.view for task in self.state.tasks}
        tasks, earliest = [], dict[tuple[ChainId, ChainId], int | None]()
        for deliverable in deliverable_orders(context.network, context.tables, self._candidates()):
            order = deliverable.open
            if (lane := (order.origin, order.destination)) not in earliest:
                usable = order.destination in context.cut and not self._broke_finality(order)
                earliest[lane] = self._window_end(b"", order.destination) if usable else None
            until, values = earliest[lane], self._values(deliverable)
            if until is None or until > order.fill_deadline or not values:
                continue
            input_side, output_side = values
            if input_side > output_side:
                view = since.get(order.id, context.view)
                spread = min(input_side - output_side, MAX_PRICE - 1)
                tasks.append((OrderTask(order.id, view, output_side, spread), order))
                if len(tasks) == MAX_TASKS:
                    break
        return sorted(tasks, key=lambda row: (-row[0].spread, row[0].order))[:MAX_TASKS]

    def _values(self, deliverable: Deliverable) -> tuple[int, int] | None:
        """Return the value of an order's input and output, or None without fresh prices."""
        input_side, output_side = (
            self.context.prices.get(asset)
            for asset in (deliverable.input_asset, deliverable.output_asset)
        )
        if input_side is None or output_side is None or input_side.stale or output_side.stale:
            return None
        unit_in, unit_out = (
            10 ** (d + PRICE_DECIMALS - QUOTE_DECIMALS) for d in deliverable.decimals
        )
        return (
            deliverable.order.input_amount * input_side.price_e8 // unit_in,
            ceil_div(deliverable.order.output_amount * output_side.price_e8, unit_out),
        )

    def _award(
        self,
        task: OrderTask,
        order: OpenOrder,
        bids: RevealedBids,
        free_bonds: FreeBonds,
        cooling_down: Collection[bytes],
    ) -> OrderAward | None:
        vectors = bids.for_task(task.order, task.view)
        if not vectors or len(self.state.awards) + len(self.state.rebates) >= MAX_OPEN:
            return None
        offers: dict[bytes, EligibleBid] = {}
        payees: dict[bytes, bytes] = {}
        from_input = pays_rebates(self.context, order)
        for vector, price in vectors:
            payee, keeper, bid = vector.payee, vector.bidder, min(price, task.spread)
            if payee is None:
                continue
            bid = bid if from_input else self._payable_bid(keeper, bid)
            lock = order_lock(task.value, bid, self.context.parameters)
            in_time = self._window_end(keeper, order.destination) <= order.fill_deadline
            if in_time and self._has_bond_for(keeper, lock, free_bonds):
                offers[keeper] = EligibleBid(keeper, bid, keeper in cooling_down)
                payees[keeper] = payee
        id_ = keccak(b"order" + task.order + self.context.view.to_bytes(8, "big"))
        # `settle` runs one second-price auction. Each rank wins it among the remaining bidders.
        ranks: list[Rank] = []
        while len(ranks) < self._rules.ranks and (
            outcome := settle(id_, list(offers.values()), reserve=0, recent=(), rules=self._rules)
        ):
            keeper = offers.pop(outcome.ranks[0]).bidder
            rebate = outcome.price
            if rebate and not from_input:
                rebate = max(rebate, self._funds[keeper].minimum)
            ranks.append(Rank(keeper, payees[keeper], rebate))
        if not ranks:
            return None
        return OrderAward(
            id=id_,
            task=task,
            view=self.context.view,
            destination=order.destination,
            ranks=tuple(ranks),
            turn=0,
            until=self._window_end(ranks[0].keeper, order.destination),
            lock=order_lock(task.value, ranks[0].rebate, self.context.parameters),
            last_view_s=self._now,
        )

    def _payable_bid(self, keeper: bytes, bid: int) -> int:
        """Return the part of a bid that the keeper's account can pay in one transfer."""
        if keeper not in self._funds:
            self._funds[keeper] = self.payer.funds(keeper)
        funds = self._funds[keeper]
        bid = min(bid, funds.maximum - self.state.rebates_promised(keeper))
        return bid if bid >= funds.minimum else 0

    def _has_bond_for(self, keeper: bytes, lock: int, free_bonds: FreeBonds) -> bool:
        """Return whether a keeper can take one more order. Half of its free bond stays free.

        Anyone can open orders, and they must not use up the bond that liquidations need.
        """
        open_count = sum(award.keeper == keeper for award in self.state.awards)
        open_count += sum(rebate.result.keeper == keeper for rebate in self.state.rebates)
        locked = self.state.locks().get(keeper, 0) + lock
        return (
            open_count < self._rules.open_awards and locked <= free_bonds.free.get(keeper, 0) - lock
        )
