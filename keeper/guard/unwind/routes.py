"""Quote and build an unwind's sale over the routes that the liquidator uses, such as aggregators.

An unwind repays a loan by selling its own collateral, under an order that the owner signed.

A route sells a given amount, whereas an unwind must raise a given amount. The helper therefore
passes all the collateral that the order's slippage allows to the sender's sandbox. A size fits if
the proceeds cover the flash loan, and the owner receives the rest. The sandbox's last call binds
the sale to a fresh quote, so a sandwich can take only a tolerance and not the order's slippage.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from keeper.chain.concurrent import gather
from keeper.chain.port import Chain
from keeper.chain.reads import head_since
from keeper.common.units import PPM, ceil_div, ppm_ceil
from keeper.guard.unwind.order import SignedOrder
from keeper.venues.block_reader import BlockReader
from keeper.venues.close_contract import MAX_SWAPS, sandbox_address, with_swaps
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.routes.onchain import UniswapRoute, bounded
from keeper.venues.routes.port import Route, RouteSource
from keeper.venues.routes.sources import sources_of
from keeper.venues.swaps.collateral_sales import PLUGIN_TIMEOUT_S, Sales

BPS = 10_000
TOLERANCE_PPM = 2_000
"""The allowed price move between a quote and its block. It doubles with each `urgency`."""
ROUTE_TIMEOUT_S = 12.0
"""The guard's timeout for a route. Unlike a liquidator, it prefers a late sale to none."""
QUOTE_LIFETIME_S = 60
"""A swap that is not mined within this time reverts, and the guard quotes it again."""


def urgency_of(position: Position, failures: int) -> int:
    """Return how often a swap's bounds are widened, because it may be the last before liquidation.

    That is once for each failed attempt, and once for each quarter of the way that the health
    factor has fallen from the unwind level to 1.
    """
    level = position.rule.unwind_below_ppm
    return failures + max(level - position.health_ppm, 0) * 4 // max(level - PPM, 1)


def tolerance(amount: int, urgency: int) -> int:
    """Return how far a swap may miss a quoted amount."""
    return min(ppm_ceil(amount, TOLERANCE_PPM << min(urgency, 8)), amount)


def lifetime_s(urgency: int) -> int:
    """Return how long a swap may wait for its block. In a congestion, every attempt waits long."""
    return QUOTE_LIFETIME_S * (1 + urgency)


async def optional_sources(sales: Sales, table: Mapping[str, Any]) -> dict[str, RouteSource]:
    """Return the sources of a venue's `routes` table, without those that fail to load."""

    async def load(name: str) -> dict[str, RouteSource]:
        return sources_of(sales.dex, {name: table[name]})

    sources: dict[str, RouteSource] = {}
    for name in table:
        # `call_plugin` returns None if the call fails or times out, and records the problem.
        sources |= await sales.call_plugin(name, partial(load, name)) or {}
    return sources


@dataclass(frozen=True, slots=True)
class SaleOffer:
    """One way to raise an amount of the debt token.

    Args:
        amount: in units of the debt token.
        cost_ppm: relative to the oracle price.
        venue, path: a Uniswap router and path, or a pool for a flash swap and no path.
        route: sells in the sandbox instead. Only such a sale can be bound to its quote.
    """

    amount: int
    cost_ppm: int
    venue: bytes = bytes(20)
    path: bytes = b""
    route: Route | None = None


@dataclass(frozen=True, slots=True)
class SaleAttempt:
    """A sale that is about to be sent, with the result of `urgency_of`.

    `now_s` is the keeper's time. It starts the sale's lifetime if the endpoint lags.
    `block` is that of the loan's reading.
    """

    now_s: int = 0
    urgency: int = 0
    block: int = 0


@dataclass(frozen=True, slots=True)
class SandboxSale:
    """The sale of one order's collateral. `sales.problems` has the failures of its routes."""

    chain: Chain
    sales: Sales
    signed: SignedOrder
    debt: TokenPosition
    sold: TokenPosition

    def collateral_for(self, amount: int) -> int:
        """Return the collateral that the helper withdraws to raise an amount."""
        value = amount * self.debt.price * 10**self.sold.decimals
        units: int = value // (self.sold.price * 10**self.debt.decimals)
        return units * (BPS + self.signed.order.slip_bps) // BPS

    async def offers(
        self,
        sources: Mapping[str, RouteSource],
        amounts: Sequence[int],
        premium_bps: int,
        reader: BlockReader,
    ) -> list[tuple[Route, list[SaleOffer]]]:
        """Return each route with an offer per quoted amount. `premium_bps` is Aave's loan fee."""
        if not amounts or not self.debt.price or not self.sold.price:
            return []
        sizes = [self.collateral_for(amount) for amount in amounts]
        tokens = self.sold.token, self.debt.token
        searches = [
            partial(self.sales.search, source, tokens, sizes, reader, name)
            for name, source in sources.items()
        ]

        def offer(route: Route, amount: int, proceeds: int) -> SaleOffer:
            due = amount + ceil_div(amount * premium_bps, BPS)
            withdrawn_ppm = PPM + self.signed.order.slip_bps * 100
            return SaleOffer(amount, ceil_div(withdrawn_ppm * due, proceeds) - PPM, route=route)

        return [
            (route, [offer(route, *row) for row in zip(amounts, proceeds, strict=True) if row[1]])
            for search_results in await gather(searches)
            for route, proceeds in search_results
        ]

    async def call_data(
        self, route: Route, amount: int, action: bytes, sender: bytes, attempt: SaleAttempt | None
    ) -> bytes:
        """Return call data that runs an unwind with a route's firm quote for an amount.

        A simulation has no `attempt`. It makes the same calls, with limits that always hold. If the
        quote of an urgent sale on Uniswap v3 fails, only the order's slippage bounds its proceeds.

        Raises:
            ValueError: the route failed or timed out.
        """
        helper, size = self.signed.helper, self.collateral_for(amount)

        async def wrapped(minimum: int, until_s: int) -> bytes:
            swaps = await route.swaps(size, sandbox_address(sender, helper), sender)
            if not swaps:
                raise ValueError("it returned no calls for the sale")
            if len(swaps) < MAX_SWAPS:
                swaps = bounded(self.sales.dex, swaps, self.debt.token, minimum, helper, until_s)
            return with_swaps(swaps, action)

        async def quoted(attempt: SaleAttempt) -> bytes:
            reader = BlockReader(self.chain, await head_since(self.chain, attempt.block))
            (proceeds,) = await route.quote([size], reader)
            if proceeds <= 0:
                raise ValueError("it has no quote for the sale")
            until_s = max(reader.head.timestamp, attempt.now_s) + lifetime_s(attempt.urgency)
            return await wrapped(proceeds - tolerance(proceeds, attempt.urgency), until_s)

        work = partial(quoted, attempt) if attempt else partial(wrapped, 1, self.signed.order.until)
        # The calls of a Uniswap v3 route need no request.
        can_skip_quote = attempt and attempt.urgency and isinstance(route, UniswapRoute)
        timeout_s = PLUGIN_TIMEOUT_S if can_skip_quote else None
        if (data := await self.sales.call_plugin(route.name, work, timeout_s)) is not None:
            return data
        name = f"route {route.name}"
        problem = self.sales.problems.pop(name)
        if attempt and can_skip_quote:
            return await wrapped(1, attempt.now_s + lifetime_s(attempt.urgency))
        raise ValueError(f"{name}: {problem}")
