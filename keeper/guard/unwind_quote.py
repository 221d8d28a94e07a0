"""Find out how much debt an unwind order can really repay, and over which route.

    order, allowance ─▶ pools and routes ─▶ quotes at several sizes ─▶ simulation of the unwind

The simulation is sent from the owner with the health factor limits lifted, so it exercises the
pool, the permit and the route while the position is still healthy.

An unwind repays a loan by selling its own collateral, under an order that the owner signed. The
helper is the contract that makes the sale. A hedge order is an unwind order that may also sell
beyond the debt, to keep a hedge matched. Such an order has `max_sold` set. The sandbox is a
contract, one per sender, that runs a route's calls without the helper's allowances. `signed.share`
is the collateral's aToken, and `slip_bps` is the order's maximum slippage.

An order applies below the health factor `below_ppm`, and must not raise it over `above_ppm`. Its
`version` is the helper's: version 1 has no sandbox, and needs the permit in its own transaction.
An offer sells in the sandbox (`route`), over a Uniswap router (`path`), or else in a flash swap.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from keeper.bridges import known
from keeper.bridges.port import BridgeCall
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts import encode_call
from keeper.guard.formatting import NO_DEBT, USD
from keeper.guard.position import Position, TokenPosition, find_token, to_unwind
from keeper.guard.unwind_order import (
    UNLIMITED,
    SignedOrder,
    UnwindOrder,
    normalized,
    permit_call,
    unwind_call,
)
from keeper.guard.unwind_routes import SaleOffer, SandboxSale
from keeper.venues.block_reader import BlockReader
from keeper.venues.collateral_sales import Sales
from keeper.venues.port import outputs
from keeper.venues.routes.port import RouteSource
from keeper.venues.tokens import decode_symbol, symbol_read
from keeper.venues.uniswap_v3 import Dex, candidate_paths, quoted_amount, router_read

_SIZE_DIVISORS = (1, 2, 4, 10, 30, 100)
"""The largest possible amount is quoted in these fractions."""
_PRICE_MARGIN_PPM = 5_000
"""A sale may be this much cheaper than quoted without lifting the health factor over the limit."""
_HEALTH_MARGIN_PPM = 2_000
_HOP_BYTES = 23
"""Bytes that each pool adds to a path: a fee and a token."""
_MAX_PATH_BYTES = 20 + 3 * _HOP_BYTES
_POSITION_CHANGED = "the position no longer has the order's debt and collateral"
_REFUSALS = {
    "too late": "the order has expired",
    "expired": "the order has expired",
    "cancelled": "the owner cancelled or replaced the order",
    "not ordered": "the contract does not accept the order's signature",
    "GS0": "the contract does not accept the order's signature",  # the error codes of a Safe
    "invalid signature": "the contract does not accept the order's signature",
}
"""Parts of the helper's revert reasons, and their explanations."""


@dataclass(frozen=True, slots=True)
class UnwindQuote:
    """The result of checking an order against the chain.

    Args:
        chain, signed: the order and its chain.
        reason: why the order is unusable; empty if it is usable.
        offers: the sizes that fit the order's slippage, smallest first.
        needs_permit: the permit has not been submitted yet.
        router02: whether the router is a SwapRouter02.
        gas: of the simulated unwind; 0 if it could not be simulated.
        whole_only: the venue releases the collateral only if the whole debt is repaid.
        warning: a limitation that leaves the order usable.
        proceeds: the debt token with an amount of zero, for a hedge order of a repaid loan.
        sale: makes the calls of offers that sell in the sandbox.
        sender: the account that sends the unwind.
    """

    chain: ChainId
    signed: SignedOrder
    reason: str = ""
    offers: tuple[SaleOffer, ...] = ()
    needs_permit: bool = False
    router02: bool = True
    gas: int = 0
    whole_only: bool = False
    warning: str = ""
    proceeds: TokenPosition | None = None
    sale: SandboxSale | None = None
    sender: bytes = b""

    @property
    def capacity(self) -> int:
        """Debt token units that one unwind can raise within the order's slippage."""
        return self.offers[-1].amount if self.offers and not self.reason else 0

    @property
    def cost_ppm(self) -> int:
        """The cost of selling `capacity`, relative to the oracle price; never negative."""
        return max(self.offers[-1].cost_ppm, 0) if self.offers else 0

    def debt_of(self, position: Position) -> TokenPosition | None:
        """Return the position's debt in the order's token. For a hedge order it may be zero."""
        return find_token(position.debts, self.signed.order.debt) or self.proceeds

    def value(self, position: Position) -> int:
        """Return the µUSD that one unwind can raise now, apart from the health factor limits."""
        if (debt := self.debt_of(position)) is None:
            return 0
        closing = debt.value if self.can_close(position) else 0
        if self.signed.order.max_sold:
            return max(closing, debt.value_of(self.max_repay(position)))
        return closing or debt.value_of(self.capacity)

    def max_repay(self, position: Position) -> int:
        """Return the units that can be raised now without exceeding the order's limits."""
        order = self.signed.order
        debt, sold = self.debt_of(position), find_token(position.collaterals, order.collateral)
        if debt is None or sold is None or not self.capacity:
            return 0
        if _sells_beyond_debt(order, position):
            return min(self.capacity, _worst_case_proceeds(order, debt, sold))
        if self.whole_only:
            return debt.amount if self.can_close(position) else 0
        # A cheaper sale raises the health factor more, so assume the cheapest one. Except in a
        # flash swap, the helper withdraws all that the slippage allows; the owner gets the rest.
        costs = (
            order.slip_bps * 100 if offer.path or offer.route else offer.cost_ppm
            for offer in self.offers
        )
        cost = min(costs) - _PRICE_MARGIN_PPM
        ceiling = order.above_ppm - _HEALTH_MARGIN_PPM
        # The µUSD of debt whose repayment raises the health factor to the ceiling.
        value = to_unwind(position.debt, position.health_ppm, ceiling, sold.threshold_ppm, cost)
        return min(debt.units(value), debt.amount, self.capacity)

    def can_close(self, position: Position) -> bool:
        """Return whether one unwind may and can repay the account's whole debt."""
        order = self.signed.order
        allowed = (order.version == 1 or order.allow_full) and len(position.debts) == 1
        # Interest accrues after the quote.
        return allowed and self.capacity * 1001 // 1000 >= position.debts[0].amount

    async def calls(self, position: Position, amount: int) -> tuple[BridgeCall, ...]:
        """Return the transactions that repay an amount, reduced to `max_repay`; none if it is 0.

        Only a route of an outside service makes a request, for its firm quote.

        Raises:
            ValueError: that request failed.
        """
        order = self.signed.order
        owed = sum(debt.amount for debt in position.debts)
        if min(amount, self.max_repay(position)) > owed + owed // 1000:
            amount = min(amount, self.max_repay(position))  # a hedge order, beyond the debt
        elif self.can_close(position) and (self.whole_only or amount >= owed):
            amount = UNLIMITED  # the contract repays the debt including the latest interest
        else:
            amount = min(amount, self.max_repay(position))
        if amount <= 0:
            return ()
        data = await self.routed_call_data(self.signed, position, amount, self.sender)
        unwind = BridgeCall(self.chain, self.signed.helper, data)
        if self.needs_permit and order.version == 1:
            return BridgeCall(self.chain, self.signed.share, permit_call(self.signed)), unwind
        return (unwind,)

    async def routed_call_data(
        self, signed: SignedOrder, position: Position, amount: int, sender: bytes
    ) -> bytes:
        """Return `call_data`, together with the calls of the sender's sandbox if it needs them.

        Raises:
            ValueError: the route failed.
        """
        data, debt = self.call_data(signed, amount), self.debt_of(position)
        route, sold = (
            self._offer(amount).route,
            find_token(position.collaterals, signed.order.collateral),
        )
        if route is None:
            return data
        if self.sale is None or debt is None or sold is None:
            raise ValueError(_POSITION_CHANGED)
        sale = replace(self.sale, debt=debt, sold=sold)  # at the latest oracle prices
        units = debt.amount if amount == UNLIMITED else amount
        return await sale.call_data(route, units, data, sender)

    def _offer(self, amount: int) -> SaleOffer:
        return next((offer for offer in self.offers if offer.amount >= amount), self.offers[-1])

    def call_data(self, signed: SignedOrder, amount: int) -> bytes:
        """Return the helper call for an amount, over the route quoted for the next larger size."""
        offer = self._offer(amount)
        return unwind_call(
            signed, amount, offer.venue, offer.path, router02=self.router02,
            with_permit=self.needs_permit,
        )  # fmt: skip


async def quote_unwind(
    chain: Chain,
    signed: SignedOrder,
    position: Position,
    dex: Dex | None,
    sender: bytes,
    routes: Mapping[str, Any] | None = None,
) -> UnwindQuote:
    """Check an order for the account that would send it. Failures become the quote's reason.

    `routes` is the venue's table of optional sale routes.
    """
    try:
        quote = await _quote(chain, signed, position, dex, sender, routes or {})
        corrected = replace(signed, signature=normalized(signed.signature))
        if quote.reason == _REFUSALS["not ordered"] and corrected != signed:
            # A stored order may have v = 0 or 1, which the version 1 contract rejects.
            quote = await _quote(chain, corrected, position, dex, sender, routes or {})
        return quote
    except RemoteFault as fault:
        return UnwindQuote(chain.id, signed, f"the chain could not be read: {fault}")


async def _quote(
    chain: Chain,
    signed: SignedOrder,
    position: Position,
    dex: Dex | None,
    sender: bytes,
    routes: Mapping[str, Any],
) -> UnwindQuote:
    order = signed.order
    debt, sold = (
        find_token(position.debts, order.debt),
        find_token(position.collaterals, order.collateral),
    )
    quote = UnwindQuote(chain.id, signed, sender=sender)
    if sold is not None and _sells_beyond_debt(order, position):
        debt = debt or await _debt_token(chain, signed)
        quote = replace(quote, proceeds=debt and replace(debt, amount=0))
    if debt is None or sold is None:
        return replace(quote, reason=_POSITION_CHANGED)
    if dex is None:
        return replace(quote, reason="the venue has no Uniswap v3 router and quoter")
    if order.executor not in (bytes(20), sender):
        return replace(quote, reason=f"only 0x{order.executor.hex()} may use the order")
    for part in (debt, sold):
        if part.blocked_reason:
            return replace(quote, reason=f"{part.symbol} {part.blocked_reason} at the venue")
    head = await chain.head()
    at = head.ref
    reads = [
        _validity_read(signed, sender),
        Call(signed.share, calldata("allowance(address,address)", order.owner, signed.helper)),
        Call(dex.router, calldata("factory()")),
        Call(dex.router, calldata("WETH9()")),
        router_read(dex.router),
        *([_sellable_read(signed)] if order.max_sold else []),
        *([Call(signed.share, permit_call(signed))] if signed.permit else []),
    ]
    valid, allowed, factory, wrapped, router02, *rest = await chain.calls(reads, at)
    unsold = quoted_amount(rest.pop(0).output) if order.max_sold else UNLIMITED
    refusal = next((text for key, text in _REFUSALS.items() if key in valid.reason), "")
    remaining = UNLIMITED if order.version == 1 else quoted_amount(valid.output) if valid.ok else 0
    if order.version > 1 and not valid.ok:  # a contract wallet may revert with its own error
        refusal = refusal or f"{_REFUSALS['invalid signature']}: {valid.reason}"
    if refusal:
        return replace(quote, reason=refusal)
    if (debt.amount and not remaining) or not unsold:
        return replace(quote, reason="the order's maximum amount is used up")
    allowance = quoted_amount(allowed.output)
    needs_permit = allowance < sold.amount and any(simulation.ok for simulation in rest)
    if not allowance and not needs_permit:
        return replace(quote, reason=f"the owner has not approved the helper for {sold.symbol}")
    quote = replace(
        quote, needs_permit=needs_permit, router02=bool(router02.ok and router02.output)
    )
    sellable = min(sold.amount, unsold, UNLIMITED if needs_permit else allowance)
    largest = _worst_case_proceeds(order, debt, replace(sold, amount=sellable))
    if quote.proceeds is None or remaining < debt.amount:
        largest = min(largest, debt.amount, remaining)
    via = [token for token in (wrapped.output[12:32], known.tokens(chain.id).get("USDC")) if token]
    paths = candidate_paths(debt.token, sold.token, via)
    if order.version == 1 and not quote.router02:
        paths = [path for path in paths if len(path) == 20 + _HOP_BYTES]
    sizes = sorted({largest // divisor for divisor in _SIZE_DIVISORS} - {0})
    offers, premium_bps = await _uniswap_offers(
        chain, dex, factory.output[12:32], paths, signed, debt, sold, sizes, at
    )
    sales = Sales(replace(dex, is_router02=quote.router02), via)
    if order.version > 1:
        quote = replace(quote, sale=SandboxSale(sales, signed, debt, sold))
        reader = BlockReader(chain, head)
        offers = await _with_routes(quote, position, offers, routes, sizes, premium_bps, reader)
    problems = [f"{name}: {problem}" for name, problem in sales.problems.items()]
    fitting = _within_slippage(order, offers)
    if not fitting:
        reason = f"there is no route from {sold.symbol} to {debt.symbol}"
        if offers:
            reason = (
                f"selling {sold.symbol} costs at least"
                f" {min(offer.cost_ppm for offer in offers) / 10_000:.2f} %, and the order allows"
                f" {order.slip_bps / 100:g} %"
            )
        return replace(quote, reason="; ".join([reason, *problems]))
    quote = replace(quote, offers=fitting)
    if quote.capacity < largest:
        dollars = replace(debt, amount=quote.capacity).value // USD
        problems.insert(0, f"only ${dollars:,} sell at once within the order's slippage")
    quote = replace(quote, warning="; ".join(problems))
    if position.debts and (blocked := position.withdrawal_blocker(sold.symbol)):
        quote = replace(quote, whole_only=True, reason="" if quote.can_close(position) else blocked)
    return quote if quote.reason else await _simulated(chain, quote, position, at)


async def _with_routes(
    quote: UnwindQuote,
    position: Position,
    offers: list[SaleOffer],
    table: Mapping[str, Any],
    sizes: Sequence[int],
    premium_bps: int,
    reader: BlockReader,
) -> list[SaleOffer]:
    """Return the cheapest offer for each size, from Uniswap's and those of the other routes.

    A route counts only if its simulation succeeds, because a vault may quote a redemption that it
    refuses. Outside services are searched only if the largest size does not fit without them.
    """
    assert quote.sale is not None
    sale, order, best = quote.sale, quote.signed.order, {offer.amount: offer for offer in offers}

    async def add(sources: Mapping[str, RouteSource]) -> None:
        for route, route_offers in await sale.offers(sources, sizes, premium_bps, reader):
            cheaper = [
                offer
                for offer in route_offers
                if offer.amount not in best or offer.cost_ppm < best[offer.amount].cost_ppm
            ]
            if fitting := _within_slippage(order, cheaper):
                trial = replace(quote, offers=fitting)
                trial = await _simulated(reader.chain, trial, position, reader.head.ref)
                if trial.reason:
                    name = f"route {route.name}"
                    sale.sales.problems[name] = trial.reason.removeprefix(f"{name}: ")
                    continue
            best.update((offer.amount, offer) for offer in cheaper)

    # First try to unwrap or redeem the collateral, which needs no outside service.
    await add({"": sale.sales.unwrapping})
    filled = {offer.amount for offer in _within_slippage(order, list(best.values()))}
    if table and not filled.issuperset(sizes[-1:]):
        await add(await sale.optional_sources(table))
    return [best[size] for size in sorted(best)]


def _within_slippage(order: UnwindOrder, offers: Sequence[SaleOffer]) -> tuple[SaleOffer, ...]:
    return tuple(offer for offer in offers if offer.cost_ppm < order.slip_bps * 100)


def _sells_beyond_debt(order: UnwindOrder, position: Position) -> bool:
    """Return whether it is a hedge order, and no debt in another token needs the collateral."""
    return order.max_sold > 0 and all(debt.token == order.debt for debt in position.debts)


def _worst_case_proceeds(order: UnwindOrder, debt: TokenPosition, sold: TokenPosition) -> int:
    """Return the debt token units that collateral raises at the order's worst price."""
    return max(debt.units(sold.value * PPM // (PPM + order.slip_bps * 100)) - 1, 0)


async def _debt_token(chain: Chain, signed: SignedOrder) -> TokenPosition | None:
    """Read the order's debt token, which a repaid position no longer describes."""
    token = signed.order.debt
    reads = [
        symbol_read(token),
        Call(token, calldata("decimals()")),
        Call(signed.helper, calldata("price(address)", token)),
    ]
    name, decimals, price = await outputs(chain, reads, (await chain.head()).ref)
    if not decimals or not quoted_amount(price):
        return None
    return TokenPosition(
        token, decode_symbol(name), quoted_amount(decimals), 0, quoted_amount(price)
    )


def _sellable_read(signed: SignedOrder) -> Call:
    return Call(signed.helper, encode_call("UnwindV2", "sellable", signed.order.row()))


def _validity_read(signed: SignedOrder, sender: bytes) -> Call:
    """Return a call that reverts with one of `_REFUSALS` if the order is no longer valid."""
    if signed.order.version == 1:
        return Call(signed.helper, unwind_call(signed, 0, bytes(20)), sender)
    data = encode_call("UnwindV2", "remaining", signed.order.row(), signed.signature)
    return Call(signed.helper, data)


async def _uniswap_offers(
    chain: Chain,
    dex: Dex,
    factory: bytes,
    paths: Sequence[bytes],
    signed: SignedOrder,
    debt: TokenPosition,
    sold: TokenPosition,
    sizes: Sequence[int],
    at: BlockRef,
) -> tuple[list[SaleOffer], int]:
    """Return the cheapest path for each size that one can fill, and the flash loan premium."""
    hops = sorted({hop for path in paths for hop in _hops(path)})
    reads = [
        Call(factory, calldata("getPool(address,address,uint24)", hop[:20], hop[_HOP_BYTES:], fee))
        for hop in hops
        for fee in [int.from_bytes(hop[20:_HOP_BYTES], "big")]
    ]
    reads.append(Call(signed.helper, calldata("pool()")))
    *pool_outputs, lender = await outputs(chain, reads, at)
    pools = {
        hop: output[12:32] for hop, output in zip(hops, pool_outputs, strict=True) if any(output)
    }
    paths = [
        path for path in paths if len(path) <= _MAX_PATH_BYTES and set(_hops(path)) <= set(pools)
    ]
    requests = [(size, path) for size in sizes for path in paths]
    reads = [
        Call(dex.quoter, calldata("quoteExactOutput(bytes,uint256)", path, size))
        for size, path in requests
    ]
    reads.append(Call(lender[12:32].rjust(20, b"\0"), calldata("FLASHLOAN_PREMIUM_TOTAL()")))
    *prices, premium_bps = map(quoted_amount, await outputs(chain, reads, at))
    best: dict[int, SaleOffer] = {}
    for (size, path), price in zip(requests, prices, strict=True):
        if not price or not debt.price:
            continue
        paid = price * sold.price * 10**debt.decimals
        cost = ceil_div(paid * PPM, size * debt.price * 10**sold.decimals) - PPM
        if path in pools:
            offer = SaleOffer(size, cost, pools[path], b"")
        else:
            offer = SaleOffer(size, cost + premium_bps * 100, dex.router, path)
        if size not in best or offer.cost_ppm < best[size].cost_ppm:
            best[size] = offer
    return list(best.values()), premium_bps


async def _simulated(
    chain: Chain, quote: UnwindQuote, position: Position, at: BlockRef
) -> UnwindQuote:
    """Simulate the largest offer. Version 1 cannot be simulated before its permit is submitted."""
    signed = quote.signed
    if quote.needs_permit and signed.order.version == 1:
        return quote
    lifted = replace(
        signed.order, below_ppm=NO_DEBT, above_ppm=NO_DEBT, allow_full=True, max_amount=UNLIMITED
    )
    debt = quote.debt_of(position)
    amount = UNLIMITED if debt and quote.capacity == debt.amount else quote.capacity
    try:
        data = await quote.routed_call_data(
            replace(signed, order=lifted), position, amount, lifted.owner
        )
    except ValueError as error:
        return replace(quote, reason=str(error))
    result = await chain.simulate(Call(signed.helper, data, signed.order.owner), at)
    if result.ok:
        return replace(quote, gas=result.gas)
    return replace(quote, reason=f"the simulated unwind failed: {result.reason}")


def _hops(path: bytes) -> list[bytes]:
    return [path[start : start + _HOP_BYTES + 20] for start in range(0, len(path) - 20, _HOP_BYTES)]
