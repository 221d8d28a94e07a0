"""Find out how much debt an unwind order can really repay, and over which route.

    order, allowance ─▶ pools and routes ─▶ quotes at several sizes ─▶ simulation of the unwind

The simulation is sent from the owner with the health factor limits lifted, so it exercises the
pool, the permit and the route while the position is still healthy. `quote.py` has the terms.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from keeper.bridges import known
from keeper.chain.port import BlockRef, Call, Chain
from keeper.chain.reads import head_since
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.units import NO_DEBT, PPM, USD, ceil_div, ppm_ceil
from keeper.contracts import encode_call
from keeper.guard.loans import liquidity
from keeper.guard.unwind.order import (
    UNLIMITED,
    SignedOrder,
    UnwindOrder,
    permit_call,
)
from keeper.guard.unwind.quote import (
    POSITION_CHANGED,
    UnwindQuote,
    oracle_price,
    sells_beyond_debt,
    worst_case_proceeds,
)
from keeper.guard.unwind.routes import (
    BPS,
    ROUTE_TIMEOUT_S,
    SaleOffer,
    SandboxSale,
    optional_sources,
)
from keeper.venues.block_reader import BlockReader, CachingReader
from keeper.venues.loans.position import Position, TokenPosition, find_token
from keeper.venues.port import outputs
from keeper.venues.reverts import explain_rescue_revert
from keeper.venues.routes.onchain import UniswapRoute
from keeper.venues.routes.port import RouteSource
from keeper.venues.swaps.collateral_sales import Sales
from keeper.venues.swaps.uniswap_pools import read_pools
from keeper.venues.swaps.uniswap_v3 import (
    Dex,
    candidate_paths,
    encode_path,
    quoted_amount,
    router_read,
)
from keeper.venues.tokens import decode_symbol, symbol_read

SIZE_DIVISORS = (1, 2, 4, 10, 30, 100)
"""The largest possible amount is quoted in these fractions."""
_HOP_BYTES = 23
"""Bytes that each pool adds to a path: a fee and a token."""
_CAPACITY_TOLERANCE_DIVISOR = 10
"""A capacity is at the pools' prices, and a size at the oracle's. They may differ so much."""
_MAX_EXCESS_PPM = 250_000
"""The share by which a sale may exceed a flash swap, so that it can be bound to its quote."""
_SIMULATION_FAILED = "the simulated unwind failed"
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
class _Permission:
    """The contracts' current limits under an order, and the facts of the router.

    Args:
        remaining: debt token units that the order may still repay.
        sellable: collateral units that the helper may take.
        needs_permit: the permit has to be submitted for that.
        factory, wrapped, router02: the router's factory, its wrapped native token, and its kind.
    """

    remaining: int
    sellable: int
    needs_permit: bool
    factory: bytes
    wrapped: bytes
    router02: bool


class _UnusableOrderError(Exception):
    """The contracts refuse the order; the argument is the reason."""


async def quote_unwind(
    chain: Chain,
    signed: SignedOrder,
    position: Position,
    dex: Dex | None,
    sender: bytes,
    routes: Mapping[str, Any] | None = None,
    block: int = 0,
) -> UnwindQuote:
    """Check an order for the account that would send it. Failures become the quote's reason.

    `routes` is the venue's table of optional sale routes. `block` is that of the position.
    """
    try:
        return await _quote(chain, signed, position, dex, sender, routes or {}, block)
    except RemoteFault as fault:
        return UnwindQuote(chain.id, signed, f"the chain could not be read: {fault}")


async def _quote(
    chain: Chain,
    signed: SignedOrder,
    position: Position,
    dex: Dex | None,
    sender: bytes,
    routes: Mapping[str, Any],
    block: int,
) -> UnwindQuote:
    order = signed.order
    debt = find_token(position.debts, order.debt)
    sold = find_token(position.collaterals, order.collateral)
    quote = UnwindQuote(chain.id, signed, sender=sender)
    if sold is not None and sells_beyond_debt(order, position):
        debt = debt or await _debt_token(chain, signed)
        quote = replace(quote, proceeds=debt and replace(debt, amount=0))
    if debt is None or sold is None:
        return replace(quote, reason=POSITION_CHANGED)
    if dex is None:
        return replace(quote, reason="the venue has no Uniswap v3 router and quoter")
    if order.executor not in (bytes(20), sender):
        return replace(quote, reason=f"only 0x{order.executor.hex()} may use the order")
    for part in (debt, sold):
        if part.blocked_reason:
            return replace(quote, reason=f"{part.symbol} {part.blocked_reason} at the venue")
    head = await head_since(chain, block)
    try:
        permission = await _read_permission(chain, quote, debt, sold, dex, head.ref)
    except _UnusableOrderError as error:
        return replace(quote, reason=str(error))
    quote = replace(quote, needs_permit=permission.needs_permit, router02=permission.router02)
    reader = CachingReader(chain, head)
    dex = replace(dex, is_router02=permission.router02)
    quote, second = await _with_offers(quote, position, debt, sold, permission, dex, routes, reader)
    quote = await _checked(quote, position, sold, dex, reader)
    if (cause := quote.reason or _drawback(quote, second, position, sold)) and not (
        second := await _checked(second, position, sold, dex, reader)
    ).reason:
        return replace(second, unbound=f"a sale is not bound to its quote: {cause}")
    for failed in (quote, second) if quote.reason else ():
        if smaller := await _largest_that_works(failed, position, reader):
            unbound = "" if failed is quote else f"a sale is not bound to its quote: {quote.reason}"
            return replace(smaller, unbound=unbound)
    return quote


async def _largest_that_works(
    failed: UnwindQuote, position: Position, reader: BlockReader
) -> UnwindQuote | None:
    """Return a quote without the offers whose simulation fails, as when the pool lacks cash."""
    if failed.whole_only or not failed.reason.startswith(_SIMULATION_FAILED):
        return None
    best, warning = None, f"only a part sells at once, because {failed.reason}"
    for count in range(1, len(failed.offers)):  # an order that never works costs one simulation
        part = replace(failed, reason="", offers=failed.offers[:count], warning=warning)
        part = await _simulated(reader.chain, part, position, reader.head.ref)
        if part.reason:
            break
        best = part
    return best


def _drawback(
    bound: UnwindQuote, unbound: UnwindQuote, position: Position, sold: TokenPosition
) -> str:
    """Return a clause if sales in the sandbox protect a loan clearly less than those without it."""
    if unbound.capacity != bound.capacity:
        return "less would sell at once in the sandbox" if unbound.capacity > bound.capacity else ""
    # A sale's size is inversely proportional to this difference; see `to_unwind`.
    with_sandbox, without = (
        position.rule.unwind_to_ppm
        - ppm_ceil(sold.threshold_ppm, PPM + quote.cost_ppm + quote.surplus_ppm)
        for quote in (bound, unbound)
    )
    if position.debts and without * PPM > with_sandbox * (PPM + _MAX_EXCESS_PPM):
        return "the order's slippage is so wide that a sale in the sandbox would be much larger"
    return ""


async def _checked(
    quote: UnwindQuote, position: Position, sold: TokenPosition, dex: Dex, reader: BlockReader
) -> UnwindQuote:
    """Return a quote with the venue's limits on withdrawals, its pools and its simulation."""
    if (
        not quote.reason
        and position.debts
        and (blocked := position.withdrawal_blocker(sold.symbol))
    ):
        quote = replace(quote, whole_only=True, reason="" if quote.can_close(position) else blocked)
    if quote.reason:
        return quote
    if not quote.signed.order.max_sold:  # a hedge order is quoted often instead
        quote = replace(quote, liquidity=await _pools_of(quote, position, sold, dex, reader))
    return await _simulated(reader.chain, quote, position, reader.head.ref)


async def _pools_of(
    quote: UnwindQuote, position: Position, sold: TokenPosition, dex: Dex, reader: BlockReader
) -> tuple[liquidity.Liquidity, ...]:
    """Measure the pools of a quote's largest sale."""
    order, offer, debt = quote.signed.order, quote.offers[-1], quote.debt_of(position)
    if (route := offer.route) is None:
        if not (path := offer.path):  # a flash swap names only its pool
            (fee,) = await reader([Call(offer.venue, calldata("fee()"))])
            path = encode_path((order.debt, sold.token), (quoted_amount(fee[-3:]),))
        route = UniswapRoute(dex, _reversed(path))
    if debt is None or not liquidity.has_pools(route):
        return ()
    size, price = sold.units(debt.value_of(offer.amount)), oracle_price(order, position)
    pools = await liquidity.read_pools(route, size, price, reader)
    return (pools.for_swap(offer.cost_ppm, order.slip_bps * 100, is_partial=bool(quote.warning)),)


async def _read_permission(
    chain: Chain,
    quote: UnwindQuote,
    debt: TokenPosition,
    sold: TokenPosition,
    dex: Dex,
    at: BlockRef,
) -> _Permission:
    """Read the order's validity, its remaining amounts and the allowance in one request."""
    signed, order = quote.signed, quote.signed.order
    reads = [
        _validity_read(signed),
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
    remaining = quoted_amount(valid.output) if valid.ok else 0
    if not valid.ok:  # a contract wallet may revert with its own error
        refusal = refusal or f"{_REFUSALS['invalid signature']}: {valid.reason}"
    if refusal:
        raise _UnusableOrderError(refusal)
    if (debt.amount and not remaining) or not unsold:
        raise _UnusableOrderError("the order's maximum amount is used up")
    allowance = quoted_amount(allowed.output)
    needs_permit = allowance < sold.amount and any(simulation.ok for simulation in rest)
    if not allowance and not needs_permit:
        raise _UnusableOrderError(f"the owner has not approved the helper for {sold.symbol}")
    return _Permission(
        remaining, min(sold.amount, unsold, UNLIMITED if needs_permit else allowance), needs_permit,
        factory.output[12:32], wrapped.output[12:32], bool(router02.ok and router02.output),
    )  # fmt: skip


async def _with_offers(
    quote: UnwindQuote,
    position: Position,
    debt: TokenPosition,
    sold: TokenPosition,
    permission: _Permission,
    dex: Dex,
    routes: Mapping[str, Any],
    reader: BlockReader,
) -> tuple[UnwindQuote, UnwindQuote]:
    """Return the quote with the cheapest offer for each size that fits, or with why none does.

    Its sales run in the sandbox. A second quote has sales that need none, and so
    also work without Aave's flash loans or with a slippage that would lower the health factor.
    """
    chain, at, signed, order = reader.chain, reader.head.ref, quote.signed, quote.signed.order
    largest = worst_case_proceeds(order, debt, replace(sold, amount=permission.sellable))
    if quote.proceeds is None or permission.remaining < debt.amount:
        largest = min(largest, debt.amount, permission.remaining)
    via = [token for token in (permission.wrapped, known.tokens(chain.id).get("USDC")) if token]
    paths = candidate_paths(debt.token, sold.token, via)
    sizes = sorted({largest // divisor for divisor in SIZE_DIVISORS} - {0})
    direct, routed, premium_bps = await _uniswap_offers(
        chain, dex, permission.factory, paths, signed, debt, sold, sizes, at
    )
    unbound = _fitting(quote, direct, debt, sold, largest, {})
    sales = Sales(dex, via, timeout_s=ROUTE_TIMEOUT_S)
    quote = replace(quote, sale=SandboxSale(chain, sales, signed, debt, sold))
    routed = await _with_routes(quote, position, routed, routes, sizes, premium_bps, reader)
    quote = _fitting(quote, routed, debt, sold, largest, sales.problems)
    if not unbound.reason and sold.threshold_ppm * (BPS + order.slip_bps) >= PPM * BPS:
        reason = "the order's slippage is so wide that such a sale could lower the health factor"
        quote = replace(quote, reason=reason)
    return quote, unbound


def _fitting(
    quote: UnwindQuote,
    offers: Sequence[SaleOffer],
    debt: TokenPosition,
    sold: TokenPosition,
    largest: int,
    route_problems: Mapping[str, str],
) -> UnwindQuote:
    """Return a quote with the offers that fit its order's slippage, or with why none does."""
    order = quote.signed.order
    problems = [f"{name}: {problem}" for name, problem in route_problems.items()]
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
    return replace(quote, warning="; ".join(problems))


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
        await add(await optional_sources(sale.sales, table))
    return [best[size] for size in sorted(best)]


def _within_slippage(order: UnwindOrder, offers: Sequence[SaleOffer]) -> tuple[SaleOffer, ...]:
    return tuple(offer for offer in offers if offer.cost_ppm < order.slip_bps * 100)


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


def _validity_read(signed: SignedOrder) -> Call:
    """Return a call that reverts with one of `_REFUSALS` if the order is no longer valid."""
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
) -> tuple[list[SaleOffer], list[SaleOffer], int]:
    """Return each size's cheapest path without and in the sandbox, and the flash loan premium."""
    capacities = await _shortlist(
        chain, factory, paths, sold.units(debt.value_of(max(sizes, default=0))), at
    )
    direct = [path for path in capacities if len(path) == 20 + _HOP_BYTES]
    reads = [
        Call(
            factory, calldata("getPool(address,address,uint24)", path[:20], path[_HOP_BYTES:], fee)
        )
        for path in direct
        for fee in [int.from_bytes(path[20:_HOP_BYTES], "big")]
    ]
    reads.append(Call(signed.helper, calldata("pool()")))
    *pool_outputs, lender = await outputs(chain, reads, at)
    pools = {path: output[12:32] for path, output in zip(direct, pool_outputs, strict=True)}
    requests = [
        (size, path)
        for size in sizes
        for path, capacity in capacities.items()
        if sold.units(debt.value_of(size)) <= capacity + capacity // _CAPACITY_TOLERANCE_DIVISOR
    ]
    reads = [
        Call(dex.quoter, calldata("quoteExactOutput(bytes,uint256)", path, size))
        for size, path in requests
    ]
    reads.append(Call(lender[12:32].rjust(20, b"\0"), calldata("FLASHLOAN_PREMIUM_TOTAL()")))
    *prices, premium_bps = map(quoted_amount, await outputs(chain, reads, at))
    plain: dict[int, SaleOffer] = {}
    routed: dict[int, SaleOffer] = {}
    for (size, path), price in zip(requests, prices, strict=True):
        if not price or not debt.price:
            continue
        paid = price * sold.price * 10**debt.decimals
        cost = ceil_div(paid * PPM, size * debt.price * 10**sold.decimals) - PPM
        lent = SaleOffer(size, cost + premium_bps * 100, dex.router, path)
        for best, offer in (
            (plain, SaleOffer(size, cost, pools[path]) if path in pools else lent),
            (routed, SaleOffer(size, lent.cost_ppm, route=UniswapRoute(dex, _reversed(path)))),
        ):
            if size not in best or offer.cost_ppm < best[size].cost_ppm:
                best[size] = offer
    return list(plain.values()), list(routed.values()), premium_bps


async def _simulated(
    chain: Chain, quote: UnwindQuote, position: Position, at: BlockRef
) -> UnwindQuote:
    """Simulate the largest offer."""
    signed = quote.signed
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
    hint = "; the pool may lack the cash" if "underflow" in result.reason else ""
    return replace(
        quote, reason=f"{_SIMULATION_FAILED}: {explain_rescue_revert(result.cause)}{hint}"
    )


async def _shortlist(
    chain: Chain, factory: bytes, paths: Sequence[bytes], largest: int, at: BlockRef
) -> dict[bytes, int]:
    """Return the paths worth a quote, with the collateral units that each can take.

    Anyone can create a tiny pool, and a quote that empties one costs millions of gas.
    """
    by_sale = {_reversed(path): path for path in paths}
    pools = await read_pools(factory, by_sale, lambda reads: outputs(chain, reads, at))
    return {by_sale[sale]: units for sale, units in pools.shortlist(by_sale, largest).items()}


def _reversed(path: bytes) -> bytes:
    """Return a path in the other direction. An exact output names the bought token first."""
    starts = range(len(path) - 20, 0, -_HOP_BYTES)
    return b"".join(path[at : at + 20] + path[at - 3 : at] for at in starts) + path[:20]
