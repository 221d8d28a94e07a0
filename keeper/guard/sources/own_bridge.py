"""Bring the keeper's tokens from another chain over a bridge, for the debt in that token."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from keeper.bridges.known import chain_name
from keeper.bridges.port import amount_after_fees, build_lane
from keeper.bridges.quotes import RouteQuote, token_mismatch
from keeper.bridges.services import FilledBridge
from keeper.chain.gas_estimates import CallKind
from keeper.common.abi import calldata
from keeper.common.formatting import duration, round_up
from keeper.common.timing.timeouts import AdaptiveTimeout
from keeper.common.units import PPM, USD, ChainId, ceil_div, symbol_text
from keeper.guard.history import SLOW_S
from keeper.guard.loans import funding
from keeper.guard.loans.quotes import (
    CHECK_TIMED_OUT,
    MAX_PREPARE_S,
    PREPARE_S,
    ROUTE_PREFIX,
    BridgeRoute,
)
from keeper.guard.port import NOT_CHECKED, FundingSource
from keeper.guard.rescue import Rescue, RescueMethod, reserve_id
from keeper.guard.sources.keeper_funds import KeeperFunds, for_debt
from keeper.guard.sources.port import GuardedLoan, LendingReading, SourceOffer, SourceServices
from keeper.route.risk import failure_ppm
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.gas_reserve import transfer_gas
from keeper.venues.loans.position import TokenPosition, find_token

Origin = tuple[ChainId, bytes]
"""A chain and an asset, as in `GuardedAccount.sources`."""


class OwnBridge(KeeperFunds):
    """Uses every configured route to a loan's chain that its account allows."""

    def __init__(self, services: SourceServices) -> None:
        super().__init__(services)
        self._routes, self._check_timeout = services.routes, AdaptiveTimeout(MAX_PREPARE_S)

    def owns(self, rescue: Rescue) -> bool:
        """Return whether a rescue transfers the keeper's tokens."""
        return rescue.source.startswith(ROUTE_PREFIX)

    def offers(self, loan: GuardedLoan, reading: LendingReading) -> Iterator[SourceOffer]:
        """Yield an offer for each route and debt, and name the allowed origins without a route."""
        allowed, served = loan.account.sources, set()
        for debt in loan.position.debts:
            key = self, debt.token, debt.blocked_reason
            for origin, offer in reading.shared(key, partial(self._offers, debt, reading)):
                if not allowed or origin in allowed:
                    served.add(origin)
                    yield self.simulated(for_debt(offer, debt), loan, reading)
        for chain, asset in allowed if loan.position.debts else ():
            if (chain, asset) not in served and chain != reading.chain:
                name = f"{symbol_text(asset)} from {chain_name(chain)}"
                reason = "no configured bridge delivers it as a token that the account owes"
                yield SourceOffer(_unusable(name, name, reason))

    def _offers(
        self, debt: TokenPosition, reading: LendingReading
    ) -> list[tuple[Origin, SourceOffer]]:
        offers = []
        for route in self._routes.into(reading.chain):
            origin = route.crossing.origin, route.crossing.asset
            if route.bridge.tokens(route.crossing)[1] == debt.token:
                offers.append((origin, self._offer(route, debt, reading)))
            elif reason := token_mismatch(route.bridge, route.crossing, debt.token, debt.symbol):
                offers.append((origin, SourceOffer(_unusable(route.id, route.name, reason))))
        return offers

    def _offer(
        self, route: BridgeRoute, debt: TokenPosition, reading: LendingReading
    ) -> SourceOffer:
        balances, origin, quote = self.balances, route.crossing.origin, route.quote
        token, funds = route.bridge.tokens(route.crossing)[0], balances.funds[origin]
        if funds.error:
            reason = f"{chain_name(origin)} cannot be read: {funds.error}"
            terms = _unusable(route.id, route.name, reason)
        elif quote is None or quote.reason:
            terms = _unusable(route.id, route.name, quote.reason if quote else NOT_CHECKED)
        else:
            terms = self._terms(route, quote, debt, reading)
        is_read = token in funds.tokens
        offer = self.offer(terms, origin, token, debt) if is_read else SourceOffer(terms)
        # Anyone can send dust to the guard's account, and the planner never uses it.
        if not (quote and quote.balance) or (offer.reserve and offer.reserve.value < USD):
            return offer
        need = balances.gas_need(origin, transfer_gas(balances.gas, origin), quote.terms.value)
        return replace(
            offer,
            steps=() if quote.can_call else (CallKind.BRIDGE_DELIVERY,),
            origin_gas=replace(need, value_rise=crash_fee_rise(quote, balances)),
        )

    def _terms(
        self, route: BridgeRoute, quote: RouteQuote, debt: TokenPosition, reading: LendingReading
    ) -> FundingSource:
        balances, crossing, chain = self.balances, route.crossing, reading.chain
        source = FundingSource(RescueMethod.TRANSFER, route.id, route.name, capacity=0, seconds=0)
        # A bridge that can run calls on arrival repays the debt without a further transaction.
        terms, repays, bridge = quote.terms, quote.can_call, route.bridge.address(crossing)
        send_gas = balances.gas.with_approval(crossing.origin, CallKind.BRIDGE_SEND, bridge)
        delivery_gas = 0 if repays else balances.gas.units(chain, CallKind.BRIDGE_DELIVERY, bridge)
        # `terms.value` is the bridge's fee in the native token.
        fixed = balances.gas_cost(crossing.origin, send_gas, terms.value)
        fixed += balances.gas_cost(chain, delivery_gas) + debt.value_of(terms.fee_fixed)
        surcharge = balances.crash_surcharge(crossing.origin, send_gas)
        surcharge += balances.crash_surcharge(chain, delivery_gas)
        lacks_gas, minimum = funding.missing_gas(balances, chain), quote.min_amount
        if isinstance(route.bridge, FilledBridge):
            source = with_relayer_gas(source, route.bridge, quote, debt, balances)
            if quote.plain and not lacks_gas:  # `_transfer` omits calls that the fee cannot pay
                minimum = quote.plain.min_amount
        # The cost includes the expected loss: `failure_ppm` is the probability that the lane fails.
        return replace(
            source,
            capacity=debt.value_of(max(amount_after_fees(terms, quote.capacity), 0)),
            seconds=quote.seconds + (0 if repays else reading.seconds),
            fixed_cost=fixed,
            crash_surcharge=source.crash_surcharge + surcharge,
            cost_ppm=terms.fee_ppm + failure_ppm(build_lane(route.bridge, crossing, terms)),
            unusable=funding.blocked_text(debt) or ("" if repays else lacks_gas),
            minimum=debt.value_of(minimum),
            repays_on_arrival=repays,
            destination="" if repays else reserve_id(chain, debt.token),
        )

    async def check(self, drafts: Sequence[Rescue], reading: LendingReading) -> None:
        """Quote each route again, for its largest transfer."""
        largest: dict[BridgeRoute, int] = {}
        for draft in drafts:
            route = self._routes.by_id[draft.source]
            position = reading.loans[draft.account].position
            debt = find_token(position.debts, route.bridge.tokens(route.crossing)[1])
            largest[route] = max(largest.get(route, 0), debt.units(draft.amount) if debt else 0)
        with self._check_timeout.move_on_after(PREPARE_S) as timeout:
            await self._routes.check(list(largest.items()))
        for route in largest if timeout.cancelled_caught else ():
            route.distrust(CHECK_TIMED_OUT)

    def build(self, draft: Rescue, reading: LendingReading, earlier: Sequence[Rescue]) -> Rescue:
        """Return a transfer, on the terms of its route's new quote."""
        route, loan = self._routes.by_id[draft.source], reading.loans[draft.account]
        assert route.quote is not None
        draft, quote = self._with_current_time(draft, route.quote), route.quote
        free = self.free_units(route.crossing.origin, quote.token_in, quote.balance, earlier)
        debt = find_token(loan.position.debts, quote.token_out)
        below_ppm = draft.below_ppm if reading.has_repay_helper else None
        if debt and not quote.reason and self.is_retry(draft, debt.value_of(quote.allowance)):
            retry = _transfer(draft, route, loan, min(free, quote.allowance), below_ppm)
            return retry.changed(sends=retry.sends[-1:], partial=True)
        rescue = _transfer(draft, route, loan, free, below_ppm)
        return rescue.changed(approval=rescue.id if len(rescue.sends) > 1 else b"")

    def _with_current_time(self, draft: Rescue, quote: RouteQuote) -> Rescue:
        """Return a transfer with the time of its route's new quote, which may have become slow.

        Raises:
            ValueError: it has become slow, and another route is not.
        """
        if quote.reason or quote.seconds <= max(draft.seconds, SLOW_S):
            return draft
        slow = quote.warning or f"a transfer now takes {duration(quote.seconds)}"
        if any(
            other.quote
            and other.quote.token_out == quote.token_out
            and not other.quote.reason
            and other.quote.balance
            and other.quote.seconds <= SLOW_S
            for other in self._routes.into(quote.crossing.destination)
        ):
            raise ValueError(f"{slow}; the guard looks for a faster route")
        return draft.changed(seconds=quote.seconds, why=f"{draft.why}; {slow}")


def _unusable(source_id: str, name: str, reason: str) -> FundingSource:
    return FundingSource(RescueMethod.TRANSFER, source_id, name, 0, 0, unusable=reason)


def _transfer(
    draft: Rescue, route: BridgeRoute, loan: GuardedLoan, balance: int, below_ppm: int | None
) -> Rescue:
    """Return a transfer with its transactions.

    Args:
        draft: the rescue as the planner decided it, without transactions.
        route: with a quote that was just checked.
        loan: what the funds are for.
        balance: the token units that it may take.
        below_ppm: repay on arrival only below this health factor; None repays unconditionally.

    Raises:
        ValueError: the route does not take this transfer.
    """
    quote, crossing = route.quote, route.crossing
    assert quote is not None
    debt = find_token(loan.position.debts, quote.token_out)
    if quote.reason or debt is None:
        raise ValueError(quote.reason or "the account no longer owes the token")
    units = _units_to_send(draft, quote, debt, balance)
    if units < quote.min_amount and quote.plain:
        quote = quote.plain
        units = _units_to_send(draft, quote, debt, balance)
    arriving = amount_after_fees(quote.terms, units)
    if arriving <= 0:
        raise ValueError("the balance does not cover the bridge's fee")
    calls: tuple[tuple[bytes, bytes], ...] = ()
    if quote.can_call:
        repay = loan.market.repay(loan.position.owner, debt, arriving, below_ppm)
        calls = (debt.token, calldata(funding.APPROVE, repay.to, arriving)), (repay.to, repay.data)
    return draft.changed(
        sends=quote.sends(units, calls), token=quote.token_in, crossing=crossing,
        bridge=route.bridge.address(crossing), repays_on_arrival=bool(calls),
        amount=debt.value_of(arriving), fee=debt.value_of(units) - debt.value_of(arriving),
        partial=draft.partial or not calls, units=units,
    )  # fmt: skip


def _units_to_send(draft: Rescue, quote: RouteQuote, debt: TokenPosition, balance: int) -> int:
    terms = quote.terms
    units = ceil_div((debt.units(draft.amount) + terms.fee_fixed) * PPM, PPM - terms.fee_ppm)
    units = min(units, balance, quote.capacity)
    if debt.value_of(units) > draft.amount + draft.cost:
        return debt.units(draft.amount + draft.cost) - 1  # the fee rose; the daily limit holds
    return units


def crash_fee_rise(quote: RouteQuote, balances: Balances) -> int:
    """Return the wei by which a crash raises a fee that prepays the delivery's gas.

    Only CCIP and Hyperlane have such a fee, in the origin's native token.
    """
    if not quote.terms.value:
        return 0
    origin, destination = quote.crossing.origin, quote.crossing.destination
    gas = balances.gas.largest(destination, CallKind.BRIDGE_DELIVERY)
    return balances.to_wei(origin, balances.crash_surcharge(destination, gas))


def crash_fill_fee(
    bridge: FilledBridge, chain: ChainId, token: TokenPosition, balances: Balances
) -> int:
    """Return the token units that Across's relayers ask for a plain fill's gas in a crash."""
    gas = bridge.fill_gas()
    return token.units(balances.gas_cost(chain, gas) + balances.crash_surcharge(chain, gas))


def with_relayer_gas(
    source: FundingSource,
    bridge: FilledBridge,
    quote: RouteQuote,
    token: TokenPosition,
    balances: Balances,
) -> FundingSource:
    """Add the effect of a crash on Across, whose fee ceiling must cover the gas of the fill."""
    chain, gas = quote.crossing.destination, bridge.fill_gas(with_calls=quote.can_call)
    fee = crash_fill_fee(bridge, chain, token, balances)
    return replace(
        source,
        crash_surcharge=balances.crash_surcharge(chain, gas),
        crash_minimum=token.value_of(bridge.smallest_deposit(quote.terms, fee)),
        minimum_advice=f"set fee_fixed to {round_up(max(fee, 1))} or more in the bridge's section",
    )
