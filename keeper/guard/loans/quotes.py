"""Check bridge routes in the background, and cache the results.

A quote's `reason` is why its route is unusable, or empty. The planner uses the cached quotes, so it
waits for none. They are renewed rarely while all accounts are far from their triggers, and often
when one is near.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.bridges.known import chain_name
from keeper.bridges.port import Bridge, Crossing
from keeper.bridges.quotes import GasFunds, RouteQuote, check_routes
from keeper.bridges.services import Fetch
from keeper.common.clock import NEVER
from keeper.common.schedule import Schedule
from keeper.common.units import ChainId, symbol_text
from keeper.guard.background import RECHECK
from keeper.guard.loans.balances import Balances

ROUTE_PREFIX = "bring "
ROUTE_IDLE_S, ROUTE_URGENT_S = 1_800, 60
"""The age at which a usable route is checked again: usually, and while a rescue is near."""
PREPARE_S, MAX_PREPARE_S = 14.0, 28.0
"""How long a rescue waits for its route's check or its swap's quote: usually, and on slow services.
The accounts of its chain are not read meanwhile."""
CHECK_TIMED_OUT = "its check took too long, because a service answers slowly"


@dataclass(eq=False, slots=True)
class BridgeRoute:
    """One direction of one bridge for one token, and its last check.

    `crossing` is its origin, destination and asset. `needed` means that it delivers a token which a
    guarded account owes. `inputs` are the balances and read errors at the time of the check.
    `ordered` are the token units that a bridge order could send over it. `had_gas` is whether the
    account had any gas on its origin at the check.
    """

    bridge: Bridge
    crossing: Crossing
    id: str
    name: str
    checks: Schedule
    needed: bool = False
    quote: RouteQuote | None = None
    inputs: tuple[int, ...] = ()
    ordered: int = 0
    had_gas: bool = True

    def record(self, quote: RouteQuote) -> None:
        """Keep the result of a check. A warning, such as a slow transfer, counts as a failure."""
        if self.quote and bool(quote.reason) != bool(self.quote.reason):
            self.checks.succeed()  # another kind of problem begins its own backoff
        self.quote = quote
        self.checks.finish(quote.reason or quote.warning)

    def distrust(self, reason: str) -> None:
        """Make a checked route unusable until its next check, which is due at once."""
        assert self.quote is not None
        self.record(self.quote.unusable(reason))
        self.checks.doubt()


class RouteQuotes:
    """The routes between the chains that have endpoints."""

    def __init__(self, bridges: Sequence[Bridge], balances: Balances, fetch: Fetch) -> None:
        self._balances, self._fetch = balances, fetch
        self.routes = [
            BridgeRoute(
                bridge, crossing, route_id(bridge.address(crossing), crossing),
                f"{symbol_text(crossing.asset)} from {chain_name(crossing.origin)}"
                f" over {bridge.name}", Schedule(RECHECK, balances.clock),
            )
            for bridge in bridges
            for crossing in bridge.crossings()
            if {crossing.origin, crossing.destination} <= set(balances.chains)
        ]  # fmt: skip
        self.by_id = {route.id: route for route in self.routes}

    def into(self, chain: ChainId) -> list[BridgeRoute]:
        """Return the routes that end on a chain."""
        return [route for route in self.routes if route.crossing.destination == chain]

    def keep_checked(self, route: BridgeRoute) -> None:
        """Keep a route checked from now on."""
        route.needed = True
        self._balances.track(route.crossing.origin, route.bridge.tokens(route.crossing)[0])

    async def refresh(self) -> None:
        """Check all needed routes if one is due; one batch costs no more than one route."""
        needed_routes = [route for route in self.routes if route.needed]
        funds = self._balances.funds
        ready = [route for route in needed_routes if funds[route.crossing.origin].read_at > NEVER]
        if any(route.checks.idle_s >= self._interval_s(route) for route in ready):
            await self.check([(route, route.ordered) for route in ready])

    def _interval_s(self, route: BridgeRoute) -> float:
        if (quote := route.quote) is None:
            return 0
        if (
            quote.reason
            and not route.had_gas
            and self._balances.funds[route.crossing.origin].native
        ):
            return 0  # a set-up sends the first gas just after it has stored the orders
        # A check that failed has no balance, so that of the last reading counts.
        held = self._balances.funds[route.crossing.origin].tokens.get(quote.token_in)
        is_faulty, is_urgent = quote.reason and (held or route.ordered), self._balances.urgent
        # With other inputs, the owner may have sent the missing gas, for example.
        if (is_faulty and is_urgent) or (quote.reason and self._inputs(route) != route.inputs):
            return RECHECK.first_s
        if is_urgent:
            return min(route.checks.retry_s, ROUTE_URGENT_S) if quote.warning else ROUTE_URGENT_S
        return route.checks.retry_s if is_faulty else ROUTE_IDLE_S

    def _inputs(self, route: BridgeRoute) -> tuple[int, ...]:
        ends = [
            self._balances.funds[c] for c in (route.crossing.origin, route.crossing.destination)
        ]
        return (
            *ends[0].tokens.values(),
            *(value for end in ends for value in (end.native, bool(end.error))),
        )

    async def check(self, amounts: Sequence[tuple[BridgeRoute, int]]) -> None:
        """Check routes now, each for an amount in token units; 0 stands for the whole balance."""
        balances = self._balances
        gas = {
            chain: GasFunds(funds.native, balances.gas_price(chain))
            for chain, funds in balances.funds.items()
            if funds.number  # the block of the last successful read; 0 before the first
        }
        funded = {chain for chain, funds in balances.funds.items() if funds.native}
        requests = [(route.bridge, route.crossing, amount) for route, amount in amounts]
        quotes = await check_routes(
            balances.chains,
            requests,
            balances.account,
            gas=gas,
            fetch=self._fetch,
            estimates=balances.gas,
        )
        for (route, _), quote in zip(amounts, quotes, strict=True):
            route.record(quote)
            route.inputs, route.had_gas = self._inputs(route), route.crossing.origin in funded


def route_id(bridge_address: bytes, crossing: Crossing) -> str:
    """Return the id of the funding source that uses a route. It is stored with each rescue."""
    asset = symbol_text(crossing.asset)
    return f"{ROUTE_PREFIX}{asset} {crossing.origin} {crossing.destination} {bridge_address.hex()}"
