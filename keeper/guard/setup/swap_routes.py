"""Find the orders that must keep their debt, because no swap reaches the loan's largest one."""

from contextlib import suppress
from dataclasses import replace

from keeper.common.errors import RemoteFault
from keeper.guard.discovery.funds import FoundFunds
from keeper.guard.orders.funding import swaps
from keeper.guard.orders.model import OrderAction, ProtectionOrder
from keeper.guard.position import find_token
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.facts import LoanFacts
from keeper.guard.setup.plan import DEFAULT_SLIPPAGE_PPM
from keeper.guard.wiring import Markets
from keeper.venues.block_reader import CachingReader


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
    with suppress(RemoteFault, ValueError):
        market = Markets(guard.settings, guard.session.chains()).get(loan.account.venue)
        reader = CachingReader(market.chain, await market.chain.head())
        quote, _ = await swaps.search(market, order, size, reader)
        return not isinstance(quote, str) and quote.capacity == size
    return False
