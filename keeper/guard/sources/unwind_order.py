"""Repay a loan by selling its own collateral, under the owner's unwind order (`guard.unwind`).

The order is checked in the background, so that a plan does not wait. The check is repeated rarely
while the loan is far from the unwind level, and often when it is near. An order with `max_sold` is
a hedge order, which may also sell beyond the debt.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import structlog

from keeper.chain.concurrent import gather
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.formatting import duration
from keeper.common.schedule import URGENT, Schedule
from keeper.common.units import PPM
from keeper.guard.background import RECHECK
from keeper.guard.loans import funding
from keeper.guard.loans.liquidity import CHANGED_S, compare, loss_text
from keeper.guard.port import NOT_CHECKED, FundingSource
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.sources.port import (
    ORDER_FAULTY_S,
    ORDER_IDLE_S,
    ORDER_NEAR_S,
    Debt,
    GuardedLoan,
    LendingReading,
    LoanSource,
    SourceOffer,
    SourceServices,
)
from keeper.guard.store import GuardStore
from keeper.guard.unwind.check import SIZE_DIVISORS, quote_unwind
from keeper.guard.unwind.order import CURRENT_VERSION, SIGN_AGAIN, SignedOrder
from keeper.guard.unwind.quote import UnwindQuote, oracle_price
from keeper.guard.unwind.routes import SaleAttempt, urgency_of
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.gas_reserve import gas_limit
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import Position, TokenPosition, find_token
from keeper.venues.underlyings import underlying_of

log = structlog.get_logger(__name__)

UNWIND_ID = "unwind"
EXPIRED = "the order has expired"
HEDGE_S = 30
"""The age at which a usable hedge order is quoted again. Only a quote shows that a pool has left
the oracle's price, and the other side is reduced on the strength of it."""
PRICE_MOVE_PPM = 5_000
"""A change of the health factor after which an unusable order is quoted again at once."""
HEDGE_MOVE_PPM = 50_000
"""A change of the collateral's value after which a usable hedge order is quoted again."""


@dataclass(frozen=True, slots=True)
class _Seen:
    """An order's loan at one block, with the results of `_quote_conditions` and `compare`."""

    loan: GuardedLoan
    block: int
    conditions: tuple[object, ...]
    liquidity: tuple[str, bool] = "", False


@dataclass(slots=True)
class _Order:
    """An order at its last reading, and its last quote with the reading that this rests on.

    `is_used` means that a sale was prepared since that quote. `attempts` are the sales that were
    prepared since the loan's collateral last changed.
    """

    signed: SignedOrder
    checks: Schedule
    seen: _Seen
    quoted: _Seen
    quote: UnwindQuote | None = None
    is_used: bool = False
    attempts: int = 0

    def see(self, seen: _Seen) -> None:
        """Take a new reading."""
        before, now = self.seen.loan.position, seen.loan.position
        # `withdraw_first` names collateral that Aave requires to be withdrawn before any other.
        if now.withdraw_first != before.withdraw_first:
            self.quote = None
        if [one.amount for one in now.collaterals] != [one.amount for one in before.collaterals]:
            self.attempts = 0
        self.seen = seen

    @property
    def interval_s(self) -> float:
        """The age at which its quote is renewed."""
        if self.quote is None:
            return 0
        now, then = self.seen.loan.position, self.quoted.loan.position
        is_faulty, is_hedge_order = bool(self.quote.reason), self.signed.order.max_sold > 0
        # Pools move before oracles do, so a quote against the previous price looks too expensive.
        if is_faulty and abs(now.health_ppm - then.health_ppm) > PRICE_MOVE_PPM:
            return 0
        # A hedge order is needed at any health factor, and its size follows the collateral's value.
        moved = abs(_collateral_value(now) - _collateral_value(then)) * PPM
        tolerated = _collateral_value(then) * (PRICE_MOVE_PPM if is_faulty else HEDGE_MOVE_PPM)
        if (
            self.is_used
            or abs(now.debt - then.debt) * 20 > then.debt
            or (is_hedge_order and moved > tolerated)
            or (is_faulty and now.health_ppm < now.rule.unwind_below_ppm)
        ):
            return URGENT.max_s
        is_near = now.health_ppm < now.rule.unwind_to_ppm
        if is_faulty:
            usual_s = min(self.checks.retry_s, ORDER_NEAR_S if is_near else ORDER_FAULTY_S)
        else:
            usual_s = HEDGE_S if is_hedge_order else ORDER_NEAR_S if is_near else ORDER_IDLE_S
        has_changed = self.seen.conditions != self.quoted.conditions or any(self.seen.liquidity)
        return min(usual_s, CHANGED_S) if has_changed else usual_s


def _collateral_value(position: Position) -> int:
    return sum(part.value for part in position.collaterals)


def _source(reading: LendingReading) -> FundingSource:
    return FundingSource(RescueMethod.UNWIND, UNWIND_ID, "the unwind order", 0, reading.seconds)


class UnwindOrders(LoanSource):
    """The unwind orders of the guarded accounts. `check` quotes and simulates one."""

    def __init__(
        self, services: SourceServices, check: Callable[..., Awaitable[UnwindQuote]] = quote_unwind
    ) -> None:
        super().__init__(services)
        self._check = check
        self._signed: Mapping[bytes, SignedOrder] = {}
        self._orders: dict[bytes, _Order] = {}

    def owns(self, rescue: Rescue) -> bool:
        """Return whether a rescue sells under an unwind order."""
        return rescue.source == UNWIND_ID

    def load(self, store: GuardStore) -> None:
        """Read the orders. One that has not changed keeps its quote."""
        signed = self._signed = store.orders()
        self._orders = {key: o for key, o in self._orders.items() if signed.get(key) == o.signed}

    def reads(self, markets: Mapping[bytes, LendingMarket], debts: Collection[Debt]) -> list[Call]:
        """Return the reads that show when an order needs a new quote."""
        ordered = ((one, markets[key]) for key, one in self._signed.items() if key in markets)
        calls = [call for signed, market in ordered for call in _watched_reads(signed, market)]
        quotes = (one.quote for key, one in self._orders.items() if key in markets and one.quote)
        return calls + [call for quote in quotes for one in quote.liquidity for call in one.calls]

    def offers(self, loan: GuardedLoan, reading: LendingReading) -> Iterator[SourceOffer]:
        """Yield the sale that a loan's order allows, by its last quote."""
        key, position = loan.account.key, loan.position
        if (signed := self._signed.get(key)) is None or not (
            position.debts or signed.order.max_sold
        ):
            return
        if signed.order.version < CURRENT_VERSION:
            has_expired = signed.order.until < reading.funds.timestamp
            yield SourceOffer(
                replace(_source(reading), unusable=EXPIRED if has_expired else SIGN_AGAIN)
            )
            return
        conditions = _quote_conditions(signed, loan.market, position, reading.outputs)
        seen = _Seen(loan, reading.funds.number, conditions)
        if key not in self._orders:
            self._orders[key] = _Order(signed, Schedule(RECHECK, self.balances.clock), seen, seen)
        if (quote := self._orders[key].quote) and quote.liquidity:
            price = oracle_price(signed.order, position)
            changes = compare(quote.liquidity, seen.block, reading.outputs, price)
            seen = replace(seen, liquidity=changes)
        self._orders[key].see(seen)
        quote = self._orders[key].quote
        terms = funding.with_refusal(self._terms(position, quote, reading), reading.refusal)
        if (loss := seen.liquidity[0]) and not (terms.unusable or terms.warning):
            terms = replace(terms, warning=loss_text(terms.name, loss))
        gas = gas_limit(quote.gas) if quote else 0
        steps = () if gas else (CallKind.UNWIND,)
        yield SourceOffer(terms, steps=steps, is_unchecked=quote is None, gas=gas)

    def _terms(
        self, position: Position, quote: UnwindQuote | None, reading: LendingReading
    ) -> FundingSource:
        balances, chain = self.balances, reading.chain
        source = _source(reading)
        if quote is None or quote.reason:
            return replace(source, unusable=quote.reason if quote else NOT_CHECKED)
        order = quote.signed.order
        if (left_s := order.until - reading.funds.timestamp) < 0:
            return replace(source, unusable=EXPIRED)
        if left_s < funding.EXPIRY_WARNING_S:
            source = replace(source, expiry=f"the unwind order expires in {duration(left_s)}")
        debt, sold = quote.debt_of(position), find_token(position.collaterals, order.collateral)
        if debt is None or sold is None:
            return replace(source, unusable="the position lacks the order's debt or collateral")
        gas = quote.gas or balances.gas.units(chain, CallKind.UNWIND)
        limit = min(gas_limit(gas), balances.gas.limit(chain, CallKind.UNWIND))
        return replace(
            source,
            name=f"a sale of the position's {sold.symbol}",
            capacity=quote.value(position),
            fixed_cost=balances.gas_cost(chain, gas),
            crash_surcharge=balances.crash_surcharge(chain, gas),
            cost_ppm=quote.cost_ppm,
            surplus_ppm=quote.surplus_ppm,
            unusable=funding.blocked_text(debt)
            or funding.blocked_text(sold)
            or funding.missing_gas(balances, chain, limit),
            threshold_ppm=sold.threshold_ppm,
            below_ppm=order.below_ppm,
            above_ppm=order.above_ppm,
            whole=quote.whole_only,
            repays=debt.token,
            asset=sold.symbol,
            backing=sold.value * PPM // (PPM + quote.cost_ppm + quote.surplus_ppm),
            underlying=underlying_of(sold.symbol)[0] or sold.symbol,
        )

    async def prepare(
        self, drafts: Sequence[Rescue], reading: LendingReading
    ) -> list[Rescue | str]:
        """Prepare the sales concurrently, so that a slow route costs one timeout in all."""
        return await gather([partial(self._sale, draft, reading) for draft in drafts])

    async def _sale(self, draft: Rescue, reading: LendingReading) -> Rescue | str:
        position, order = reading.loans[draft.account].position, self._orders.get(draft.account)
        if order is None or (quote := order.quote) is None:
            return "the order was withdrawn"
        # The sale changes the pool and the permit. A retry must not postpone the new quote.
        if not order.is_used:
            order.checks.start()
        urgency = urgency_of(position, order.attempts)
        order.is_used, order.attempts = True, order.attempts + 1
        if quote.reason or (debt := quote.debt_of(position)) is None:
            return quote.reason or "the position lacks the order's debt"
        full_debt = debt.amount if draft.amount >= debt.value else 0
        units = max(full_debt, min(debt.units(draft.amount), quote.max_repay(position)))
        try:
            attempt = SaleAttempt(draft.began_s, urgency, reading.funds.number)
            sends = await quote.calls(position, units, attempt)
        except ValueError as error:
            return str(error)
        if not sends:
            return "the order allows no sale at this health factor"
        return draft.changed(sends=sends, amount=debt.value_of(units))

    async def refresh(self) -> None:
        """Quote the orders that are due, the lowest health factor first."""
        due = [one for one in self._orders.values() if one.checks.idle_s >= one.interval_s]
        for order in sorted(due, key=lambda one: one.seen.loan.position.health_ppm):
            seen, order.is_used = order.seen, False
            market, position = seen.loan.market, seen.loan.position
            quote = await self._check(
                market.chain, order.signed, position, market.dex, self.balances.account,
                market.routes, seen.block,
            )  # fmt: skip
            if quote.unbound and not (order.quote and order.quote.unbound):
                log.warning("guard_sale_unbound", owner=position.owner.hex(), cause=quote.unbound)
            # A reading during the request may have found collateral that changes the sale.
            is_current = order.seen.loan.position.withdraw_first == position.withdraw_first
            order.quote, order.quoted = quote if is_current else None, seen
            order.seen = replace(order.seen, liquidity=("", False))
            order.checks.finish(quote.reason)


def _watched_reads(signed: SignedOrder, market: LendingMarket) -> list[Call]:
    """Return the reads of the owner's permission, and of the pool's cash in both tokens."""
    if not isinstance(market, AaveMarket):
        return []
    cash = *market.cash_reads(signed.order.collateral), *market.cash_reads(signed.order.debt)
    return [*_permission_reads(signed), *cash]


def _quote_conditions(
    signed: SignedOrder, market: LendingMarket, position: Position, outputs: Mapping[Call, bytes]
) -> tuple[object, ...]:
    """Return a value that changes when the order needs a new quote."""
    if not isinstance(market, AaveMarket):
        return ()

    def sizes_in_cash(part: TokenPosition) -> int:
        answers = filter(None, map(outputs.get, market.cash_reads(part.token)))
        cash = min((int.from_bytes(answer[:32]) for answer in answers), default=part.amount)
        return sum(cash >= part.amount // divisor for divisor in SIZE_DIVISORS)

    sold = find_token(position.collaterals, signed.order.collateral)
    debt = find_token(position.debts, signed.order.debt)
    cash = (sizes_in_cash(part) for part in (sold, debt) if part)
    return *map(outputs.get, _permission_reads(signed)), *cash


def _permission_reads(signed: SignedOrder) -> list[Call]:
    owner = signed.order.owner
    allowance = Call(signed.share, calldata("allowance(address,address)", owner, signed.helper))
    return [allowance, Call(signed.helper, calldata("nonces(address)", owner))]
