"""Bring an owner's funds from another chain under a bridge order, for a protection order to use.

A keeper that sees the owner's count of transfers rise records that transfer as its own, without
transactions: it counts as incoming, and the keeper delivers it if the sender does not.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

import trio

from keeper.bridges.across.lane import Across
from keeper.bridges.known import chain_name
from keeper.bridges.port import LaneTerms, amount_after_fees, build_lane
from keeper.chain.concurrent import gather
from keeper.chain.gas_estimates import CallKind
from keeper.common.condition import Condition
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.guard.background import repeat
from keeper.guard.history import DAY_S
from keeper.guard.loans.quotes import BridgeRoute
from keeper.guard.orders.funding.foreign import SEARCH_S, Departures, foreign_transfer
from keeper.guard.orders.funding.loan_order import LoanOrder
from keeper.guard.orders.funding.service import SUPERSEDED, OrderFunding
from keeper.guard.orders.funding.transfers import (
    RouteOrder,
    fee_obstacle,
    largest_amount,
    rehearse,
    send,
    serves,
    smallest_amount,
)
from keeper.guard.orders.funding.unfound import SEARCHED_S
from keeper.guard.orders.funding.watched import OrderRehearsal
from keeper.guard.orders.model import BridgeOrder, Source
from keeper.guard.port import NOT_CHECKED, FundingSource, Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.guard.sources import protection_order
from keeper.guard.sources.own_bridge import crash_fill_fee, with_relayer_gas
from keeper.guard.sources.port import (
    GuardedLoan,
    LendingReading,
    Prepared,
    SourceOffer,
    SourceServices,
)
from keeper.guard.sources.signed_order import FAILED_PHASES, SignedOrders
from keeper.route.risk import failure_ppm
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.gas_reserve import transfer_gas
from keeper.venues.loans.position import find_token

_Transfer = tuple[bytes, ChainId, int]
"""Names a transfer among those to one chain: its owner, its origin, and its number."""


class BridgeOrders(SignedOrders[RouteOrder]):
    """The bridge orders of the guarded loans. It also rehearses those of exchange accounts."""

    def __init__(self, services: SourceServices, book: OrderFunding) -> None:
        super().__init__(services, book, book.route_orders)
        self._departures = Departures(services.balances)
        self._own: dict[ChainId, set[_Transfer]] = {}
        """By destination, this keeper's open transfers that have not failed."""

    def owns(self, rescue: Rescue) -> bool:
        """Return whether a rescue uses a bridge order."""
        return bool(rescue.order) and rescue.method is RescueMethod.TRANSFER

    def conditions(self) -> Iterator[Condition]:
        """Report the foreign transfers that were not found in time."""
        return self.book.unfound.conditions(self.balances.clock.unix_s())

    def offers(self, loan: GuardedLoan, reading: LendingReading) -> Iterator[SourceOffer]:
        """Yield an offer for each of a loan's orders, and keep their routes checked."""
        balances, routes = self.balances, self.services.routes
        for watched in self.book.bridge_orders(loan.account):
            order, view, need = watched.order, self.book.view(watched), None
            route = next((one for one in routes.into(reading.chain) if serves(one, order)), None)
            receiver, receiving = self._receiver(loan, order, route, reading)
            if route is not None:
                routes.keep_checked(route)
                route.ordered, origin = view.usable, order.terms.chain
                gas = watched.gas_limit or transfer_gas(balances.gas, origin, ordered=True)
                need = balances.gas_need(origin, gas)
            current = RouteOrder(watched, view, route, receiver)
            offer = self.offer(loan, current, _terms(current, receiving, balances), receiver)
            yield replace(offer, steps=(CallKind.BRIDGE_DELIVERY,), origin_gas=need)

    def _receiver(
        self,
        loan: GuardedLoan,
        order: BridgeOrder,
        route: BridgeRoute | None,
        reading: LendingReading,
    ) -> tuple[LoanOrder | None, FundingSource | None]:
        """Return the best protection order for the token that arrives, and its terms."""
        if route is None:
            return None, None
        wanted = order.terms.owner, Source.TOKEN, route.bridge.tokens(route.crossing)[1]
        for_fee, seconds = self.services.for_fee, reading.seconds
        receivers = [
            (one, protection_order.source_of(one, self.balances, seconds, for_fee=for_fee))
            for one in self.book.protection_orders(loan, reading.outputs)
            for terms in [one.order.terms]
            if (terms.owner, terms.funds.source, terms.funds.asset) == wanted
        ]
        if not receivers:
            return None, None
        return min(receivers, key=lambda row: (bool(row[1].unusable), row[1].cost_ppm))

    async def prepare(self, drafts: Sequence[Rescue], reading: LendingReading) -> list[Prepared]:
        """Prepare the transfers, and defer those whose number another one of this keeper has.

        An owner's transfers between two chains share a count, so they leave one after the other.
        """
        prepared = await super().prepare(drafts, reading)
        taken = set(self._own.get(reading.chain, ()))
        for at, _ in sorted(enumerate(drafts), key=lambda row: -row[1].amount):
            if isinstance(rescue := prepared[at], Rescue) and (transfer := self._transfer(rescue)):
                prepared[at] = None if transfer in taken else rescue
                taken.add(transfer)
        return prepared

    def _transfer(self, rescue: Rescue) -> _Transfer | None:
        current = self.latest.get((rescue.account, rescue.order))
        if current is None or not rescue.sends:
            return None
        terms = current.watched.order.terms
        return terms.owner, terms.chain, rescue.number

    def _has_foreign_transfer(self, planned: RouteOrder) -> bool:
        """Return whether another keeper's transfer has left since an order's loan was read."""
        order, last = planned.watched.order, self.book.view(planned.watched).last_transfer
        if last is None or last == (before := planned.view.last_transfer):
            return False
        is_next = before is not None and last.count == before.count + 1
        transfer = order.terms.owner, order.terms.chain, last.count
        return not (is_next and transfer in self._own.get(order.destination, ()))

    async def build(self, current: RouteOrder, draft: Rescue) -> Rescue:
        """Check the route, and return a draft with its transaction unless another keeper's left."""
        route, asset = current.route, current.receiver.asset if current.receiver else None
        if route is None or asset is None:
            raise ValueError("the order has no route")
        # Another keeper may have chosen another origin, so all of the account's are read again.
        own = (one for (key, _), one in self.latest.items() if key == draft.account)
        rivals, tracker = [one for one in own if not one.view.unusable], self.services.tracker
        origins = {one.watched.order.terms.chain for one in rivals}
        await gather(
            [
                partial(self.services.routes.check, [(route, asset.units(draft.amount))]),
                *(partial(tracker.read_origin, origin) for origin in origins),
            ]
        )
        if any(map(self._has_foreign_transfer, rivals)):
            return draft.ended(RescueState.SUPERSEDED, self.balances.clock.unix_s(), SUPERSEDED)
        current = replace(current, view=self.book.view(current.watched))
        deadline = tracker.tasks.deadline(current.watched.order.terms.chain)
        return _with_call(current, draft, self.balances, deadline)

    def is_done_by_another(self, current: RouteOrder, rescue: Rescue) -> bool:
        """Return whether the contract has counted a transfer with a failed rescue's number."""
        last = current.view.last_transfer
        return last is not None and last.count >= rescue.number

    def follow(self, progress: dict[bytes, RescueProgress], reading: LendingReading) -> None:
        """Mark the lost races, follow the foreign transfers, and add the new ones."""
        super().follow(progress, reading)
        for key, entry in progress.items():
            if self.owns(entry.rescue):
                progress[key] = followed = self._followed(entry)
                is_over = followed.phase in (Phase.DONE, Phase.FAILED)
                if is_over and key not in self.book.unfound.by_id:
                    self._departures.forget(entry.rescue)
        self._reopen_found(progress, reading)
        live = (one.rescue for one in progress.values() if one.phase not in FAILED_PHASES)
        self._own[reading.chain] = set(filter(None, map(self._transfer, filter(self.owns, live))))
        self._add_foreign(progress, reading)

    def _followed(self, entry: RescueProgress) -> RescueProgress:
        rescue, recorded = entry.rescue, self.book.recorded
        if entry.phase in FAILED_PHASES and not rescue.returned:
            recorded.discard((rescue.order, rescue.number))
            return entry
        if entry.phase is not Phase.SENDING:
            recorded.add((rescue.order, rescue.number))
        if not rescue.foreign or rescue.delivered:
            return entry
        current = self.latest.get((rescue.account, rescue.order))
        last = current.view.last_transfer if current else None
        if last is not None and last.count < rescue.number:
            recorded.discard((rescue.order, rescue.number))
            detail = "a reorg has undone the other keeper's transfer"
            return RescueProgress(rescue, Phase.FAILED, detail=detail, superseded=True)
        failure = self._departures.failure(rescue)
        if last is not None and last.count == rescue.number:  # earlier releases did not store it
            rescue = rescue.changed(sent_s=last.time)
        if (departure := rescue.departure or self._departures.find(rescue, last)) is None:
            detail = failure or "the logs do not show its transaction"
            now_s = self.balances.clock.unix_s()
            self.book.unfound.note(rescue.ended(RescueState.FAILED, now_s, detail))
            return RescueProgress(rescue, Phase.FAILED, detail=detail)
        found = rescue.changed(departure=departure)
        return replace(entry, rescue=found, detail=failure or entry.detail)

    def _reopen_found(self, progress: dict[bytes, RescueProgress], reading: LendingReading) -> None:
        """Search for the transfers that have ended unfound, and follow those that are found."""
        unfound, now_s = self.book.unfound.by_id, self.balances.clock.unix_s()
        for key, rescue in list(unfound.items()):
            assert rescue.crossing is not None
            if key in progress:
                if progress[key].phase is not Phase.FAILED:  # it is stored as open again
                    del unfound[key]
            elif now_s - rescue.ended_s > SEARCHED_S or rescue.chain not in self.balances.chains:
                del unfound[key]
                self._departures.forget(rescue)
            elif rescue.crossing.destination == reading.chain and (
                departure := self._departures.find(rescue, None)
            ):
                found = rescue.ended(RescueState.OPEN, 0, "").changed(departure=departure)
                progress[key] = RescueProgress(found, Phase.IN_TRANSIT, debited=True)

    def _add_foreign(self, progress: dict[bytes, RescueProgress], reading: LendingReading) -> None:
        # Another loan's attempt with the same number may have failed, and cleared `recorded`.
        live = [one for one in progress.values() if one.phase not in FAILED_PHASES]
        followed = {(one.rescue.order, one.rescue.number) for one in live}
        waiting = {one.rescue.account for one in live if one.phase is Phase.IN_TRANSIT}
        # A transfer of an order that serves several loans is taken to be for the weakest one that
        # does not wait for another transfer.
        bridged = [
            (key in waiting, reading.loans[key].position.health_ppm, key, one)
            for (key, _), one in self.latest.items()
            if key in reading.loans
        ]
        for *_, key, one in sorted(bridged, key=lambda row: row[:3]):
            rescue = foreign_transfer(one, key, self.balances.clock.unix_s())
            last = one.view.last_transfer
            if rescue is None or last is None or (rescue.order, rescue.number) in followed:
                continue
            age_s = self.balances.funds[rescue.chain].timestamp - last.time
            if (rescue.order, rescue.number) not in self.book.recorded and age_s < DAY_S:
                # Like the keeper's own transfer, it begins a rescue that continues to the target.
                rescue = rescue.changed(partial=age_s < SEARCH_S)
                self.book.recorded.add((rescue.order, rescue.number))
                self._departures.find(rescue, last)
                progress[rescue.id] = RescueProgress(rescue, Phase.IN_TRANSIT, debited=True)

    async def simulate(self, current: RouteOrder) -> OrderRehearsal:
        """Simulate a small transfer."""
        chain = self.balances.chains[current.watched.order.terms.chain]
        return await rehearse(current.watched, current.view, chain)

    async def run(self) -> None:
        """Rehearse the orders, and search for foreign transfers in a task of its own."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(repeat, "foreign transfers", self._departures.search)
            await super().run()


def _fee(order: BridgeOrder, terms: LaneTerms, amount: int) -> int:
    """Return the bridge's fee. It is rounded down if only then it fits the order's cap."""
    fee = amount - amount_after_fees(terms, amount)
    return fee - (fee == order.terms.limits.max_fee(amount) + 1)


def _obstacle(bridged: RouteOrder, receiving: FundingSource | None) -> str:
    order, route, receiver = bridged.watched.order, bridged.route, bridged.receiver
    destination, quote = chain_name(order.destination), bridged.quote
    if bridged.view.unusable:
        return bridged.view.unusable
    if route is None:
        return f"keeper.toml has no such bridge to the loan's chain (it leads to {destination})"
    if receiver is None or receiving is None:
        return f"no protection order uses the token that would arrive on {destination}"
    if receiving.unusable:
        return f"the protection order on {destination} could not use the funds"
    if quote is None or quote.reason:
        return quote.reason if quote else NOT_CHECKED
    if quote.terms.unwraps:
        return "the token would arrive as ether, which no order can take"
    amount = min(largest_amount(order, bridged.view), quote.capacity)
    failure = bridged.watched.rehearsal.failure if bridged.watched.rehearsal else ""
    return fee_obstacle(order, amount, _fee(order, quote.terms, amount)) or failure


def _terms(
    bridged: RouteOrder, receiving: FundingSource | None, balances: Balances
) -> FundingSource:
    """Return the funding source of a bridge order; `receiving` is that of its receiving order."""
    order, view, route, receiver = (
        bridged.watched.order, bridged.view, bridged.route, bridged.receiver,
    )  # fmt: skip
    name = view.name + (f" over {route.bridge.name}" if route else "")
    source = FundingSource(
        RescueMethod.TRANSFER, bridged.source_id, name, capacity=0, seconds=0,
        unusable=_obstacle(bridged, receiving), order=bridged.watched.digest, warning=view.warning,
    )  # fmt: skip
    quote, asset = bridged.quote, receiver and receiver.asset
    if source.unusable or not (route and quote and receiver and asset and receiving):
        return source
    terms, (origin, destination) = quote.terms, (order.terms.chain, order.destination)
    arriving = amount_after_fees(terms, min(largest_amount(order, view), quote.capacity))
    # The planner subtracts this loan's part of the funds there, by the limits that both share.
    room = min(receiver.view.allowance, receiver.capacity)
    steps = (
        (origin, _send_gas(bridged, balances)),
        (destination, balances.gas.largest(destination, CallKind.BRIDGE_DELIVERY)),
    )
    gas = sum(balances.gas_cost(*step) for step in steps)
    surcharge = sum(balances.crash_surcharge(*step) for step in steps)
    if isinstance(route.bridge, Across):
        source = with_relayer_gas(source, route.bridge, quote, asset, balances)
        fee = crash_fill_fee(route.bridge, destination, asset, balances)
        signed = asset.value_of(smallest_amount(order, fee, route.bridge.relayer_rate(terms)))
        source = replace(
            source,
            crash_minimum=max(source.crash_minimum, signed),
            minimum_advice=f"{source.minimum_advice}, and sign the order again",
        )
    minimum = max(quote.min_amount, smallest_amount(order, terms.fee_fixed, terms.fee_ppm))
    lane = build_lane(route.bridge, route.crossing, terms)
    backing = receiver.value_for(max(min(arriving, room), 0))
    # The planner subtracts what the funds there, and other transfers, repay of the same debt.
    debt = find_token(receiver.position.debts, receiving.repays)
    return replace(
        source,
        capacity=min(backing, debt.value if debt else receiver.position.debt),
        repays=receiving.repays,
        asset=receiving.asset,
        backing=backing,
        seconds=quote.seconds + receiving.seconds,
        reserve=bridged.watched.reserve,
        destination=receiving.reserve,
        fixed_cost=gas + asset.value_of(terms.fee_fixed) + receiving.fixed_cost,
        crash_surcharge=source.crash_surcharge + surcharge + receiving.crash_surcharge,
        cost_ppm=terms.fee_ppm + failure_ppm(lane) + receiving.cost_ppm,
        minimum=asset.value_of(minimum),
        threshold_ppm=receiving.threshold_ppm,
        below_ppm=receiving.below_ppm,
        above_ppm=receiving.above_ppm,
        shared_limits=((source.id, receiver.value_for(view.left)), *receiving.shared_limits),
        limitation=receiver.debt_limitation(backing)
        or view.limitation(asset, view.held)
        or receiver.view.limitation(asset, receiver.view.held + view.held),
    )


def _send_gas(bridged: RouteOrder, balances: Balances) -> int:
    rehearsal, chain = bridged.watched.rehearsal, bridged.watched.order.terms.chain
    return (rehearsal.gas if rehearsal else 0) or balances.gas.largest(chain, CallKind.BRIDGE_SEND)


def _with_call(bridged: RouteOrder, draft: Rescue, balances: Balances, deadline: int) -> Rescue:
    """Return a draft with its transaction, on the terms of its route's current quote.

    Raises:
        ValueError: the route or the order does not take this transfer.
    """
    order, route, receiver = bridged.watched.order, bridged.route, bridged.receiver
    quote, asset = bridged.quote, receiver and receiver.asset
    if not (route and quote and receiver and asset) or quote.reason or bridged.view.unusable:
        raise ValueError(bridged.view.unusable or (quote and quote.reason) or "it has no route")
    terms, wanted = quote.terms, asset.units(draft.amount)
    wanted = ceil_div(wanted * wanted, max(asset.units(receiver.value_for(wanted)), 1))
    units = max(ceil_div((wanted + terms.fee_fixed) * PPM, PPM - terms.fee_ppm), order.min_amount)
    units = min(units, largest_amount(order, bridged.view), quote.capacity)
    arriving = units - _fee(order, terms, units)
    if arriving <= 0 or units < max(order.min_amount, quote.min_amount):
        raise ValueError("the owner's funds are below the smallest transfer")
    gas = asset.units(balances.gas_cost(order.terms.chain, _send_gas(bridged, balances)))
    window_s = route.bridge.fill_window_s if isinstance(route.bridge, Across) else 0
    call, fee = send(
        bridged.watched, bridged.view, units, units - arriving, gas, deadline, window_s
    )
    assert bridged.view.last_transfer is not None
    return draft.changed(
        sends=(call,), crossing=route.crossing, bridge=order.bridge, deadline=deadline,
        amount=asset.value_of(arriving), fee=asset.value_of(units + fee - arriving),
        earned=asset.value_of(fee), paid_from=bridged.watched.reserve,
        number=bridged.view.last_transfer.count + 1,
    )  # fmt: skip
