"""Quote the swap of an order whose funds are another token, and bind a transaction to its quote.

The routes are the liquidator's. They sell a given amount, whereas an order must raise one. The
transaction therefore sells what a fresh quote needs plus a tolerance, and the owner receives the
surplus. That tolerance, and not the order's wider slippage, is the most that a sandwich can take.
A sale that closes a loan is the exception: it sells a given amount, and raises what the quote
promises less that tolerance.

A quote is compared with the oracle's price at its own block. In a fast fall, the price of the
order's last reading would make the swap seem to cost more than the order allows.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from keeper.bridges import known
from keeper.chain.concurrent import gather
from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.units import PPM, ceil_div, ppm_ceil
from keeper.guard.loans.liquidity import Liquidity, has_pools, read_pools
from keeper.guard.orders.calls import sandbox_of
from keeper.guard.orders.model import PRICE_SCALE, UNLIMITED, ZERO, ProtectionOrder, Source
from keeper.guard.orders.reads import price_of, price_read
from keeper.guard.unwind.routes import ROUTE_TIMEOUT_S, optional_sources, tolerance
from keeper.venues.aave_v3.flash_cash import FlashCash
from keeper.venues.block_reader import BlockReader
from keeper.venues.loans.market import LendingMarket
from keeper.venues.routes.onchain import UniswapSource
from keeper.venues.routes.port import Route, RouteSource, Swap
from keeper.venues.swaps.collateral_sales import Sales
from keeper.venues.swaps.uniswap_v3 import quoted_amount, router_read

_SIZE_DIVISORS = (1, 2, 4, 10, 30, 100)
_FIRM_DIVISORS = (1, 2, 4)
"""If the pools have become too thin for a swap, the guard makes a half or a quarter of it."""
_MAX_ROUTES = 3
NO_PRICE = "the order's oracle has no price"


@dataclass(frozen=True, slots=True)
class SwapQuote:
    """The routes that fit an order's slippage.

    Args:
        sales: calls optional routes safely.
        routes: the best ones, that of the largest size first.
        capacity, cost_ppm: the most asset units that fit, and their cost against the oracle.
        premium_ppm: the fee of the pool's flash loan, for a sale at Aave.
    """

    sales: Sales
    routes: tuple[Route, ...]
    capacity: int
    cost_ppm: int
    premium_ppm: int

    async def find(
        self, sold: bytes, bought: bytes, size: int, reader: BlockReader
    ) -> Sequence[Route]:
        """Return the routes, as a `RouteSource` that searches no further."""
        return self.routes


@dataclass(frozen=True, slots=True)
class FirmSwap:
    """The calls that raise `amount` and the order's fee, for at most `max_spend` of the asset."""

    amount: int
    max_spend: int
    swaps: Sequence[Swap]
    lender: bytes = ZERO


async def search(
    market: LendingMarket, order: ProtectionOrder, largest: int, reader: BlockReader
) -> tuple[SwapQuote | str, tuple[Liquidity, ...]]:
    """Return the routes for up to some asset units or why none fits, and the pools that decide it.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    if market.dex is None:
        return "the venue has no Uniswap v3 router and quoter", ()
    priced, is_router02, wrapped, premium_bps = await reader(
        [
            price_read(order),
            router_read(market.dex.router),
            Call(market.dex.router, calldata("WETH9()")),
            Call(order.loan.venue, calldata("FLASHLOAN_PREMIUM_TOTAL()")),
        ]
    )
    if not (price := price_of(priced)):
        return NO_PRICE, ()
    is_sale = order.terms.funds.source == Source.COLLATERAL
    premium_ppm = 100 * quoted_amount(premium_bps) if is_sale else 0
    dex = replace(market.dex, is_router02=bool(is_router02))
    hubs = tuple(filter(None, (wrapped[12:32], known.tokens(dex.chain).get("USDC"))))
    sales = Sales(dex, hubs, timeout_s=ROUTE_TIMEOUT_S)
    tokens = (order.terms.funds.asset, order.token)
    sizes = sorted({largest // divisor for divisor in _SIZE_DIVISORS} - {0})
    offers: list[tuple[int, int, Route]] = []

    async def add(sources: Sequence[tuple[str, RouteSource]]) -> list[tuple[int, int, Route]]:
        """Quote more sources, and return (size, cost, route) of the offers that fit."""
        jobs = [partial(sales.search, one, tokens, sizes, reader, name) for name, one in sources]
        offers.extend(
            (size, ceil_div(size * price * (PPM + premium_ppm), out * PRICE_SCALE) - PPM, route)
            for found in await gather(jobs)
            for route, proceeds in found
            for size, out in zip(sizes, proceeds, strict=True)
            if out
        )
        fitting = (offer for offer in offers if offer[1] < order.slippage_ppm)
        return sorted(fitting, key=lambda offer: (-offer[0], offer[1]))

    fitting = await add([("", UniswapSource(dex, hubs)), ("", sales.unwrapping)]) if sizes else []
    if sizes and market.routes and not (fitting and fitting[0][0] == largest):
        fitting = await add(list((await optional_sources(sales, market.routes)).items()))
    pools: tuple[Liquidity, ...] = ()
    if offers:
        size, cost, route = fitting[0] if fitting else min(offers, key=lambda offer: offer[1])
        is_partial = size < largest
        if not has_pools(route):  # an outside service's price follows that of the deepest pools
            ranked = sorted(offers, key=lambda offer: (-offer[0], offer[1]))
            size, route = 0, next((one for *_, one in ranked if has_pools(one)), route)
        if has_pools(route):
            measured = await read_pools(route, size, price, reader)
            pools = (measured.for_swap(cost, order.slippage_ppm, is_partial=is_partial),)
    if not fitting:
        return _no_route_text(order, [cost for _, cost, _ in offers], sales.problems), pools
    routes = list({id(route): route for _, _, route in fitting}.values())[:_MAX_ROUTES]
    return SwapQuote(sales, tuple(routes), fitting[0][0], max(fitting[0][1], 0), premium_ppm), pools


def _no_route_text(order: ProtectionOrder, costs: list[int], problems: Mapping[str, Any]) -> str:
    text = "there is no route for its swap"
    if costs:
        text = (
            f"its swap costs at least {min(costs) / 10_000:.2f} %, and the order allows"
            f" {order.slippage_ppm / 10_000:g} %"
        )
    return "; ".join([text, *(f"{name}: {problem}" for name, problem in problems.items())])


async def bind(
    quote: SwapQuote,
    reader: BlockReader,
    order: ProtectionOrder,
    amount: int,
    price: int,
    *,
    sender: bytes,
    read_cash: Callable[[BlockReader], Awaitable[FlashCash]],
    urgency: int = 0,
    closes_above: int = UNLIMITED,
) -> FirmSwap:
    """Quote an amount of the order's token again, and return the best route's calls for it.

    For an amount above `closes_above`, the swap sells all that the order's slippage allows for it.
    If the oracle has fallen below `price`, the same asset units raise a smaller amount.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: the pools have moved beyond the order's slippage, the route failed, or no
            lender has the cash.
    """
    fee_of = order.terms.limits.max_fee
    amounts = sorted({amount // divisor for divisor in _FIRM_DIVISORS} - {0})
    limits = [order.max_spend(part + fee_of(part), price) for part in amounts]
    tokens = order.terms.funds.asset, order.token
    jobs: list[Callable[[], Awaitable[Any]]] = [
        partial(quote.sales.search, quote, tokens, limits, reader),
        partial(read_cash, reader),
        partial(reader, [price_read(order)]),
    ]
    quotes, cash, (priced,) = await gather(jobs)
    if 0 < (fallen := price_of(priced)) < price:
        amounts = [max(part * fallen // price, 1) for part in amounts]
    if cash.largest < amounts[0]:
        raise ValueError(cash.shortage)
    for at, part in reversed(list(enumerate(amounts))) if quotes else ():
        route, proceeds = max(quotes, key=lambda row: row[1][at])
        lender = cash.lender(part)
        needed = part + fee_of(part) + (ppm_ceil(part, quote.premium_ppm) if lender == ZERO else 0)
        if proceeds[at] < needed or part > cash.largest:
            continue
        quoted = ceil_div(limits[at] * needed, proceeds[at])
        spend = min(quoted + tolerance(quoted, urgency), limits[at])
        raised = part
        if part > closes_above:
            promised = proceeds[at] - tolerance(proceeds[at], urgency)
            whole = max(part * promised // needed, part)
            if whole <= cash.largest and cash.lender(whole) == lender:
                spend, raised = limits[at], whole
        calls = partial(route.swaps, spend, sandbox_of(sender), sender)
        if not (swaps := await quote.sales.call_plugin(route.name, calls)):
            cause = quote.sales.problems.get(f"route {route.name}", "it returned no calls")
            raise ValueError(f"route {route.name}: {cause}")
        return FirmSwap(raised, spend, swaps, lender)
    raise ValueError("the swap now costs more than the order's slippage allows")
