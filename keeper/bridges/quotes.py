"""Check the whole path of a bridge transfer before any funds leave.

    contracts on both chains ─▶ token and decimals ─▶ the bridge's service ─▶ gas on both chains

The result is a `RouteQuote` with either the terms (fee and capacity) or the first reason why the
route is unusable. One check costs one batch of calls per chain for all routes together.

A bridge's service is its HTTP API.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.port import (
    AttestedBridge,
    Bridge,
    BridgeCall,
    BridgeRead,
    CallingBridge,
    Crossing,
    LaneTerms,
    amount_after_fees,
)
from keeper.bridges.reader import ChainFaults, read_all, read_heads
from keeper.bridges.services import Fetch, QuotingBridge, ServiceQuote, fetch_json
from keeper.chain.gas_estimates import CallKind, GasEstimates
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.abi import balance_of, calldata
from keeper.common.errors import RemoteFault
from keeper.common.units import PPM, ChainId, ceil_div, symbol_text


@dataclass(frozen=True, slots=True)
class GasFunds:
    """An account's native balance on a chain and the gas price there in wei."""

    balance: int
    price: int


@dataclass(frozen=True, slots=True)
class RouteQuote:
    """The result of checking one route for one account. Amounts are in token units.

    Args:
        bridge, crossing: the route.
        account: sends and receives.
        terms: the current fee and limit; `terms.fault` is set if the route is unusable.
        seconds: expected time until the funds arrive.
        min_amount: the smallest amount that the bridge takes within the configured maximum fee.
        balance, allowance: the account's tokens on the origin, and its approval to the bridge.
        decimals: of the token on both chains.
        warning: a limitation that leaves the route usable.
        plain: the quote for a transfer without calls on arrival, if the fee here pays for some.
        is_plain: the fee does not pay for calls on arrival, although the bridge can make them.
    """

    bridge: Bridge
    crossing: Crossing
    account: bytes
    terms: LaneTerms
    seconds: int
    min_amount: int = 1
    balance: int = 0
    allowance: int = 0
    decimals: int = 0
    warning: str = ""
    plain: RouteQuote | None = None
    is_plain: bool = False

    @property
    def reason(self) -> str:
        """Why the route is unusable; empty if it is usable."""
        return self.terms.fault

    @property
    def capacity(self) -> int:
        """The largest amount that the bridge takes on these terms."""
        return self.terms.capacity

    @property
    def token_in(self) -> bytes:
        """The token that leaves."""
        return self.bridge.tokens(self.crossing)[0]

    @property
    def token_out(self) -> bytes:
        """The ERC-20 token that arrives."""
        return self.bridge.tokens(self.crossing)[1]

    @property
    def can_call(self) -> bool:
        """Whether the bridge can make calls with the funds as they arrive."""
        if self.is_plain:
            return False
        return isinstance(self.bridge, CallingBridge) and bool(self.bridge.handler(self.crossing))

    def sends(
        self, amount: int, calls: Sequence[tuple[bytes, bytes]] = ()
    ) -> tuple[BridgeCall, ...]:
        """Return the transactions that send an amount, and make (contract, data) calls with it.

        Raises:
            ValueError: the route is unusable, or the quote does not cover the amount or the calls.
        """
        if self.reason:
            raise ValueError(f"{self.bridge.name} is unusable: {self.reason}")
        if not self.min_amount <= amount <= self.capacity:
            raise ValueError(
                f"{self.bridge.name} takes {amount_text(self.min_amount, self.decimals)} to"
                f" {amount_text(self.capacity, self.decimals)},"
                f" not {amount_text(amount, self.decimals)}"
            )
        bridge, crossing, account = self.bridge, self.crossing, self.account
        if not calls:
            sends = bridge.sends(crossing, amount, account, account, self.terms)
        elif isinstance(bridge, CallingBridge) and self.can_call:
            sends = bridge.sends_calls(crossing, amount, account, self.terms, calls)
        else:
            raise ValueError(f"{bridge.name} cannot make calls on arrival")
        if not self.allowance:
            return sends
        # A failed transfer left an allowance, and USDT accepts a new one only after a reset.
        reset = BridgeCall.approval(crossing.origin, self.token_in, bridge.address(crossing), 0)
        return reset, *sends

    def unusable(self, reason: str) -> RouteQuote:
        """Return this quote with a reason; an earlier reason is kept."""
        terms = replace(self.terms, fault=self.reason or reason)
        return replace(self, terms=terms, plain=self.plain and self.plain.unusable(reason))


def amount_text(units: int, decimals: int) -> str:
    """Return an amount of a token as an exact decimal number."""
    text = format(Decimal(f"{units}e-{decimals}"), "f")
    return text.rstrip("0").rstrip(".") if "." in text else text


def token_mismatch(bridge: Bridge, crossing: Crossing, token: bytes, symbol: str) -> str:
    """Return a message if a route delivers another variant of a debt's token, else "".

    An example is native USDC for a debt in USDC.e. `token` and `symbol` are those of the debt.
    """
    chain, arrives = crossing.destination, bridge.tokens(crossing)[1]
    asset = symbol_text(crossing.asset).upper()
    bridged = asset == "USDC" and known.token_symbol(chain, token) in known.BRIDGED_USDC
    if arrives == token or not (bridged or symbol.upper().startswith(asset)):
        return ""
    return (
        f"it delivers {known.describe_token(chain, arrives)},"
        f" but the debt is in {known.describe_token(chain, token)}"
    )


async def read_gas(
    chains: Mapping[ChainId, Chain], account: bytes, estimates: GasEstimates
) -> dict[ChainId, GasFunds | RemoteFault]:
    """Return the account's gas funds or the RPC error for each chain, and update `estimates`."""
    funds: dict[ChainId, GasFunds | RemoteFault] = {}
    for chain, client in chains.items():
        try:
            (balance,), fees = await client.balances([account]), await client.fees()
        except RemoteFault as fault:
            funds[chain] = fault
            continue
        estimates.observe(chain, fees.amsterdam)  # true if Ethereum's Amsterdam fork is active
        funds[chain] = GasFunds(balance, fees.base + fees.tip)
    return funds


async def check_routes(
    chains: Mapping[ChainId, Chain],
    routes: Sequence[tuple[Bridge, Crossing, int]],
    account: bytes,
    heads: Mapping[ChainId, BlockRef] | None = None,
    gas: Mapping[ChainId, GasFunds] | None = None,
    fetch: Fetch = fetch_json,
    estimates: GasEstimates | None = None,
) -> list[RouteQuote]:
    """Return a quote for each (bridge, crossing, amount). An amount of 0 means the whole balance.

    Args:
        chains: those that have endpoints.
        routes: the routes to check.
        account: sends and receives.
        heads: the blocks to read; they are requested if not given.
        gas: the account's gas funds; they are requested if not given.
        fetch: queries the bridges' services.
        estimates: the gas that the account must be able to pay for.
    """
    estimates = estimates or GasEstimates()
    route_chains = {
        chain for _, crossing, _ in routes for chain in (crossing.origin, crossing.destination)
    }
    clients = {chain: client for chain, client in chains.items() if chain in route_chains}
    faults: ChainFaults = {}
    heads = await read_heads(clients, faults) if heads is None else heads
    funds = await read_gas(clients, account, estimates) if gas is None else gas
    reads = [_reads(bridge, crossing, account) for bridge, crossing, _ in routes]
    replies = iter(
        await read_all(clients, [read for group in reads for read in group], heads, faults)
    )
    quotes = [
        _quote_from_contracts(
            bridge, crossing, account, [(read, next(replies)) for read in group], faults
        )
        for (bridge, crossing, _), group in zip(routes, reads, strict=True)
    ]

    async def finish(index: int) -> None:
        quote = await _with_service(quotes[index], routes[index][2], fetch)
        quotes[index] = quote.unusable(_missing_gas(quote, funds, estimates))

    async with trio.open_nursery() as nursery:
        for index, quote in enumerate(quotes):
            if not quote.reason:
                nursery.start_soon(finish, index)
    return quotes


async def renewed_quote(
    quote: RouteQuote, outputs: Sequence[bytes], amount: int, fetch: Fetch
) -> RouteQuote:
    """Return a usable quote with its service's present terms. It makes no RPC call.

    `outputs` are newer ones of the bridge's `quote_reads`. The tokens and the gas are not checked.
    """
    bridge, crossing = quote.bridge, quote.crossing
    renewed = RouteQuote(
        bridge, crossing, quote.account, bridge.quoted(crossing, outputs), _usual_s(bridge),
        balance=quote.balance, allowance=quote.allowance, decimals=quote.decimals,
    )  # fmt: skip
    return renewed if renewed.reason else await _with_service(renewed, amount, fetch)


def _usual_s(bridge: Bridge) -> int:
    return ceil_div(bridge.timing.p95_ms, 1000)


def _reads(bridge: Bridge, crossing: Crossing, account: bytes) -> tuple[BridgeRead, ...]:
    token_in, token_out = bridge.tokens(crossing)
    allowance = calldata("allowance(address,address)", account, bridge.address(crossing))
    return (
        BridgeRead(crossing.origin, Call(token_in, balance_of(account))),
        BridgeRead(crossing.origin, Call(token_in, allowance)),
        BridgeRead.of(crossing.origin, token_in, "decimals()"),
        BridgeRead.of(crossing.destination, token_out, "decimals()"),
        *bridge.quote_reads(crossing),
    )


def _quote_from_contracts(
    bridge: Bridge,
    crossing: Crossing,
    account: bytes,
    replies: Sequence[tuple[BridgeRead, bytes | None]],
    faults: ChainFaults,
) -> RouteQuote:
    quote = RouteQuote(bridge, crossing, account, LaneTerms(), _usual_s(bridge))
    outputs = []
    for read, output in replies:
        if output is None:
            cause = f": {faults[read.chain]}" if read.chain in faults else ""
            return quote.unusable(
                f"no RPC endpoint of {known.chain_name(read.chain)} answers{cause}"
            )
        outputs.append(output)
    balance, allowance, decimals, destination_decimals = (
        int.from_bytes(output[:32], "big") for output in outputs[:4]
    )
    quote = replace(quote, terms=bridge.quoted(crossing, outputs[4:]))
    for read, output in replies[2:4]:
        if not output or int.from_bytes(output[:32], "big") > 255:
            chain_name = known.chain_name(read.chain)
            return quote.unusable(f"0x{read.call.to.hex()} is not a token on {chain_name}")
    quote = replace(quote, balance=balance, allowance=allowance, decimals=decimals)
    if decimals != destination_decimals:
        return quote.unusable(
            f"the token has {decimals} decimals here and {destination_decimals} on arrival"
        )
    return quote


async def _with_service(quote: RouteQuote, amount: int, fetch: Fetch) -> RouteQuote:
    offer = ServiceQuote(quote.terms, quote.seconds)
    if isinstance(quote.bridge, QuotingBridge):
        offer = await quote.bridge.service_quote(
            quote.crossing, amount or quote.balance, quote.terms, fetch
        )
    return _with_offer(quote, offer)


def _with_offer(quote: RouteQuote, offer: ServiceQuote) -> RouteQuote:
    plain = _with_offer(replace(quote, is_plain=True), offer.plain) if offer.plain else None
    if offer.terms.fault and plain and not plain.reason:  # only the calls exceed the fee ceiling
        return plain
    quote = replace(
        quote, terms=offer.terms, seconds=offer.seconds, min_amount=offer.min_amount,
        warning=offer.warning, plain=plain,
    )  # fmt: skip
    terms = quote.terms
    covers_fee = ceil_div((terms.fee_fixed + 1) * PPM, max(PPM - terms.fee_ppm, 1))
    if amount_after_fees(terms, quote.min_amount) < 1:
        quote = replace(quote, min_amount=covers_fee)
    return quote


def _missing_gas(
    quote: RouteQuote, funds: Mapping[ChainId, GasFunds | RemoteFault], estimates: GasEstimates
) -> str:
    origin, destination = quote.crossing.origin, quote.crossing.destination
    bridge = quote.bridge.address(quote.crossing)
    send = estimates.with_approval(origin, CallKind.BRIDGE_SEND, bridge)
    # `terms.value` is the bridge's fee in the native token. With an `AttestedBridge`, the sender
    # also pays to deliver a signed proof on the destination chain.
    needs = [(origin, send, quote.terms.value, "send")]
    if isinstance(quote.bridge, AttestedBridge):
        delivery = estimates.units(destination, CallKind.BRIDGE_DELIVERY, bridge)
        needs.append((destination, delivery, 0, "deliver"))
    for chain, gas, value, action in needs:
        available = funds.get(chain)
        if not isinstance(available, GasFunds):
            cause = "" if available is None else f": {available}"
            return f"the gas balance on {known.chain_name(chain)} is unknown{cause}"
        needed = gas * available.price + value
        if available.balance < needed:
            token = known.native_symbol(chain) or "of the native token"
            millionths = ceil_div(needed, 10**12)
            return (
                f"{to_checksum_address(quote.account)} needs {amount_text(millionths, 6)} {token}"
                f" on {known.chain_name(chain)} to {action} the transfer,"
                f" and has {amount_text(available.balance // 10**12, 6)}"
            )
    return ""
