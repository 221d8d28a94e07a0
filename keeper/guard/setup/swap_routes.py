"""Quote a swap before an order changes its debt, and before a sale is advised."""

from contextlib import suppress
from dataclasses import replace

from keeper.common.errors import RemoteFault
from keeper.guard.discovery.funds import FoundFunds
from keeper.guard.orders.funding import swaps
from keeper.guard.orders.model import OrderAction, ProtectionOrder
from keeper.guard.setup.advice import AccountNeed, advise
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.difference import planner_of
from keeper.guard.setup.facts import LoanFacts, OwnerFacts
from keeper.guard.setup.plan import DEFAULT_SLIPPAGE_PPM
from keeper.guard.status import OrderAdvice
from keeper.venues.block_reader import CachingReader
from keeper.venues.loans.configured import Markets
from keeper.venues.loans.position import find_token


async def kept_debts(guard: GuardContext, loan: LoanFacts, found: FoundFunds) -> dict[bytes, bytes]:
    """Return `LoanFacts.kept_debts`. Only an order for a smaller debt causes a request."""
    if (position := loan.position) is None or position.is_repaid:
        return {}
    orders = [
        one.order
        for one in loan.signed
        if isinstance(one.order, ProtectionOrder) and one.order.action == OrderAction.REPAY
    ]
    largest, kept = position.debts[0], {}
    served = {largest.token, *(o.terms.funds.asset for o in orders if o.token == largest.token)}
    held = [funds.asset for funds in found.funds if funds.chain == position.chain]
    for order in orders:
        asset = find_token([*position.collaterals, *held], order.terms.funds.asset)
        debt = find_token(position.debts, order.token)
        if asset and debt and asset.token not in served:
            size = min(asset.units(debt.value), order.terms.limits.daily)
            if not await _can_swap(guard, loan, order, size):
                kept[asset.token] = debt.token
    return kept


async def _can_swap(
    guard: GuardContext, loan: LoanFacts, order: ProtectionOrder, size: int
) -> bool:
    """Return whether a quote shows that some asset units can be swapped for the largest debt."""
    assert loan.position is not None
    debt, slippage_ppm = loan.position.debts[0], order.slippage_ppm or DEFAULT_SLIPPAGE_PPM
    # Only Aave has loans with several debts, and its pool prices them.
    order = replace(order, token=debt.token, slippage_ppm=slippage_ppm, price_pool=order.loan.venue)
    quote = await _quote(guard, loan, order, size)
    return isinstance(quote, swaps.SwapQuote) and quote.capacity == size


async def advise_with_quote(
    guard: GuardContext, facts: OwnerFacts, loan: LoanFacts, need: AccountNeed
) -> OrderAdvice:
    """Return an account's advice. Only a sale that is advised for a shortage causes a request."""
    advice = advise(facts, loan, need)
    if not (need.is_short and advice.remedy):
        return advice
    without_sale = advise(facts, loan, replace(need, can_sell=False))
    if without_sale != advice and await _lacks_sale_route(guard, facts, loan):
        return without_sale
    return advice


async def _lacks_sale_route(guard: GuardContext, facts: OwnerFacts, loan: LoanFacts) -> bool:
    """Return whether a quote shows that no route fits a sale of the largest collateral."""
    sale = planner_of(facts.intent, facts, loan).sale()
    if not (sale and sale.token and isinstance(sale.order, ProtectionOrder) and sale.order.swaps):
        return False
    sold = sale.funds.asset
    quote = await _quote(guard, loan, sale.order, min(sold.units(sale.token.value), sold.amount))
    return isinstance(quote, str) and quote != swaps.NO_PRICE


async def _quote(
    guard: GuardContext, loan: LoanFacts, order: ProtectionOrder, size: int
) -> swaps.SwapQuote | str | None:
    """Return the routes of an order's swap, why none fits, or None if the venue cannot be read."""
    with suppress(RemoteFault, ValueError):
        market = Markets(guard.settings, guard.session.chains()).get(loan.account.venue)
        reader = CachingReader(market.chain, await market.chain.head())
        quote, _ = await swaps.search(market, order, size, reader)
        return quote
    return None
