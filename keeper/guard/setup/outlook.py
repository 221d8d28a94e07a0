"""Forecast at which prices planned orders act, before they are signed. No I/O.

The orders become funding sources of the running keeper's planner. The forecast assumes that they
pass their simulations, that bridges are fast, and that a swap costs its whole signed slippage.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal

from keeper.common.units import PPM
from keeper.guard.history import Usage
from keeper.guard.loans.stop_loss import stop_source
from keeper.guard.orders.model import (
    PRICE_SCALE,
    BridgeOrder,
    OrderAction,
    ProtectionOrder,
    Source,
)
from keeper.guard.planner import AccountPlan, PlannedAccount, plan
from keeper.guard.planner.cover import forecast
from keeper.guard.port import FundingSource
from keeper.guard.rescue import GuardSettings, RescueMethod
from keeper.guard.setup.plan import PlannedOrder
from keeper.venues.loans.liquidation_price import PricedToken
from keeper.venues.loans.position import Position
from keeper.venues.underlyings import underlying_of


@dataclass(frozen=True, slots=True)
class Outlook:
    """One loan in a gradual price move, within what is left of today's limits.

    Args:
        symbol, unit: the token whose price moves, and "USD" or the token in which it is stated.
        rises: a higher price harms the loan.
        price, liquidation_price: today's, and that of a liquidation without the guard.
        acts_at, sells_at: the prices of the first rescue and of the first sale; None without one.
        guarded_price: that of a liquidation with the guard; None if there is none.
        stops_at: that of its stop loss; None without one.
        first_amount: the µUSD of the first rescue, at its price.
        trigger_ppm, target_ppm, full_rescue, available, warnings: as in `AccountPlan`.
    """

    symbol: str
    unit: str
    rises: bool
    price: Decimal
    liquidation_price: Decimal
    acts_at: Decimal | None
    sells_at: Decimal | None
    guarded_price: Decimal | None
    first_amount: int
    trigger_ppm: int
    target_ppm: int
    full_rescue: int
    available: int
    warnings: tuple[str, ...] = ()
    stops_at: Decimal | None = None


def outlooks(
    loans: Sequence[tuple[Position, GuardSettings, Sequence[PlannedOrder], int]],
) -> list[Outlook]:
    """Return the outlook of each loan with a debt, of whose daily limit some µUSD are spent.

    Loans share funds as in the running keeper.
    """
    accounts, reserves = [], dict[str, int]()
    for position, settings, orders, spent in loans:
        offers = list(_offers(position, orders))
        for source, funds in offers:
            reserves.setdefault(source.reserve, funds)
        sources = [source for source, _ in offers]
        accounts.append(PlannedAccount(settings, position, sources, Usage(spent=spent)))
    return list(map(outlook_of, accounts, plan(accounts, reserves), strict=False))


def outlook_of(account: PlannedAccount, decision: AccountPlan) -> Outlook:
    """Return the outlook of a loan with a debt, from the planner's input and result."""
    loan = account.state
    assert isinstance(loan, Position)
    shock, move, ahead = loan.shock, loan.liquidating_move, forecast(account, decision)
    parts = *loan.collaterals, *loan.debts
    moving = (part for part in parts if shock.falls(part.symbol) is not shock.rises)
    token: PricedToken = move.token if move else next(moving, parts[0])
    against = None if shock.collateral is None else loan.debts[0]
    price = Decimal(token.price) / (max(against.price, 1) if against else 10**8)

    def price_at(left_ppm: int) -> Decimal:
        return price * PPM / left_ppm if shock.rises else price * left_ppm / PPM

    first = next(iter(ahead.rescues), None)
    sale = next((one for one in ahead.rescues if one.source.method is RescueMethod.UNWIND), None)
    stop_ppm = min(max((source.stop_ppm for source in account.sources), default=0), PPM)
    return Outlook(
        token.symbol, against.symbol if against else "USD", shock.rises, price,
        price_at(shock.exposure.left_at(PPM)), price_at(first.left_ppm) if first else None,
        price_at(sale.left_ppm) if sale else None,
        price_at(ahead.left_ppm) if ahead.left_ppm else None, first.amount if first else 0,
        decision.trigger_ppm, decision.target_ppm, decision.full_rescue, decision.available,
        decision.warnings, price_at(stop_ppm) if stop_ppm else None,
    )  # fmt: skip


def _offers(loan: Position, orders: Sequence[PlannedOrder]) -> Iterator[tuple[FundingSource, int]]:
    """Yield each order's funding source, and the µUSD of its reserve."""
    receivers = []
    for planned in orders:
        if isinstance(order := planned.order, ProtectionOrder):
            source = _protection(loan, planned, order)
            yield source, _net(planned, planned.funds.available)
            # Only dollar tokens are bridged.
            if order.terms.funds.source is Source.TOKEN and not underlying_of(source.asset)[0]:
                receivers.append(source)
    for planned in orders:
        if isinstance(planned.order, BridgeOrder) and receivers:
            sent = _source(planned, RescueMethod.TRANSFER)
            receiver = next((one for one in receivers if one.asset == sent.asset), receivers[0])
            source = replace(
                receiver, method=sent.method, id=sent.id, capacity=sent.capacity,
                reserve=sent.reserve, destination=receiver.reserve,
                shared_limits=sent.shared_limits + receiver.shared_limits,
            )  # fmt: skip
            yield source, _net(planned, planned.funds.available)


def _net(planned: PlannedOrder, units: int) -> int:
    """Return the µUSD of some asset units that reach the loan."""
    order, limits = planned.order, planned.order.terms.limits
    slippage_ppm = order.slippage_ppm if isinstance(order, ProtectionOrder) else 0
    return planned.funds.asset.value_of(units) * PPM // (PPM + slippage_ppm + limits.fee_ppm)


def _source(planned: PlannedOrder, method: RescueMethod) -> FundingSource:
    terms, funds, key = planned.order.terms, planned.funds, repr(planned.order)
    limit = min(terms.limits.daily, terms.limits.total)
    return FundingSource(
        method, key, funds.symbol, _net(planned, min(limit, funds.available)), seconds=0,
        reserve=f"{terms.chain} {terms.owner.hex()} {funds.kind} {funds.token.hex()}",
        asset=funds.asset.symbol, shared_limits=((key, _net(planned, limit)),),
    )  # fmt: skip


def _protection(loan: Position, planned: PlannedOrder, order: ProtectionOrder) -> FundingSource:
    token, asset = planned.token, planned.funds.asset
    assert token is not None
    supplies = order.action == OrderAction.SUPPLY
    source = replace(
        _source(planned, RescueMethod.REPAY),
        below_ppm=loan.from_chain(order.below_ppm), above_ppm=loan.from_chain(order.above_ppm),
        cost_ppm=order.slippage_ppm + order.terms.limits.fee_ppm,
        repays=b"" if supplies else token.token, threshold_ppm=token.threshold_ppm * supplies,
    )  # fmt: skip
    if order.terms.funds.source is not Source.COLLATERAL:
        return source
    stop_ppm = token.value_of(order.stop_price) * PPM // max(asset.value_of(PRICE_SCALE), 1)
    sale = replace(
        source, method=RescueMethod.UNWIND, reserve="", threshold_ppm=asset.threshold_ppm
    )
    return stop_source(sale, loan, stop_ppm, planned.doubt) if order.stop_price else sale
