"""Check bridge routes in the background, and cache the results.

A quote's `reason` is why its route is unusable, or empty. The planner uses the cached quotes, so it
waits for none.

A *check* makes RPC calls, so it is rare while all accounts are far from their triggers. Between
checks, a usable route with funds is *renewed* from its service, and from views that the chains'
regular readings include. A renewal that finds it unusable or slower only makes a check due, because
one wrong answer must not raise a trigger and so move funds.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from keeper.bridges.known import chain_name
from keeper.bridges.port import Bridge, Crossing
from keeper.bridges.quotes import GasFunds, RouteQuote, check_routes, renewed_quote
from keeper.bridges.services import UNKNOWN_ALLOWANCE, Fetch
from keeper.chain.concurrent import gather
from keeper.common.schedule import Schedule
from keeper.common.timing.clock import NEVER, Instant
from keeper.common.units import ChainId, symbol_text
from keeper.guard.background import RECHECK
from keeper.guard.planner.sources import REACTION_S
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.trigger import VOLATILE_RULE

ROUTE_PREFIX = "bring "
ROUTE_IDLE_S, ROUTE_URGENT_S = 1_800, 60
"""The age at which a usable route is checked again: usually, and while a rescue is near."""
RENEW_S = 30
"""The age at which a quote is renewed. With the reading of its chain before that and a check after
it, the status follows a bridge's failure within 90 s."""
UNKNOWN_S = 40
"""A fast route stays fast this long while its allowance is unknown. A brief outage would otherwise
raise a trigger, and move funds."""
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
    account had any gas on its origin at the check. `quoted_at` is the instant of the last check or
    renewal, and `is_worse` means that this result awaits a check. The allowance has been unknown
    since `unknown_since`, if that is not None.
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
    quoted_at: Instant = NEVER
    is_worse: bool = False
    unknown_since: Instant | None = None

    def record(self, quote: RouteQuote) -> None:
        """Keep the result of a check. A warning, such as a slow transfer, counts as a failure."""
        if self.quote and bool(quote.reason) != bool(self.quote.reason):
            self.checks.succeed()  # another kind of problem begins its own backoff
        self.quote, self.is_worse = quote, False
        self.checks.finish(quote.reason or quote.warning)

    def note_allowance(self, quote: RouteQuote, now: Instant) -> None:
        """Note whether a check or a renewal has left the allowance unknown."""
        if quote.reason or not quote.warning.startswith(UNKNOWN_ALLOWANCE):
            self.unknown_since = None
        elif self.unknown_since is None:
            self.unknown_since = now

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
        if any(map(self._is_due, ready)):
            await self.check([(route, route.ordered) for route in ready])

    async def renew(self) -> None:
        """Keep the views of the routes with funds in the readings, and renew those that are due."""
        balances = self._balances
        funded = [one for one in self.routes if one.needed and (one.ordered or self._held(one))]
        reads = [read for route in funded for read in route.bridge.quote_reads(route.crossing)]
        for chain in balances.chains:
            calls = (read.call for read in reads if read.chain == chain)
            balances.watch_liquidity(chain, calls, subject="routes")
        due = [one for one in funded if balances.clock.age_s(one.quoted_at) >= RENEW_S]
        await gather([partial(self._renew, route) for route in due])

    async def _renew(self, route: BridgeRoute) -> None:
        quote, funds = route.quote, self._balances.funds
        reads = route.bridge.quote_reads(route.crossing)
        is_read = all(read.call in funds[read.chain].liquidity for read in reads)
        if quote is None or quote.reason or route.is_worse or not is_read:
            return
        outputs = [funds[read.chain].liquidity[read.call] for read in reads]
        held = replace(quote, balance=self._held(route))
        renewed = await renewed_quote(held, outputs, route.ordered, self._fetch)
        if route.quote is quote:  # otherwise a check has ended meanwhile
            route.is_worse = bool(renewed.reason) or _is_slower(renewed, quote)
            route.note_allowance(renewed, self._balances.clock.now())
            route.quote = quote if route.is_worse else renewed
            route.quoted_at = self._balances.clock.now()

    def _held(self, route: BridgeRoute) -> int:
        token = route.bridge.tokens(route.crossing)[0]
        return self._balances.funds[route.crossing.origin].tokens.get(token, 0)

    def _is_due(self, route: BridgeRoute) -> bool:
        is_settled = self._balances.clock.age_s(route.quoted_at) >= RECHECK.first_s
        if route.is_worse and is_settled and not self._is_briefly_unknown(route):
            return True
        return route.checks.idle_s >= self._interval_s(route)

    def _is_briefly_unknown(self, route: BridgeRoute) -> bool:
        since = route.unknown_since
        return since is not None and self._balances.clock.age_s(since) < UNKNOWN_S

    def _record(self, route: BridgeRoute, quote: RouteQuote) -> None:
        before, route.quoted_at = route.quote, self._balances.clock.now()
        route.note_allowance(quote, route.quoted_at)
        if before and not (before.reason or before.warning) and self._is_briefly_unknown(route):
            route.record(replace(quote, seconds=before.seconds, warning=""))
            route.is_worse = True
        else:
            route.record(quote)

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
            self._record(route, quote)
            route.inputs, route.had_gas = self._inputs(route), route.crossing.origin in funded


def _is_slower(new: RouteQuote, old: RouteQuote) -> bool:
    """Return whether a route now needs a higher trigger. Across's estimates vary by seconds."""
    new_level, old_level = (VOLATILE_RULE.level(one.seconds + REACTION_S) for one in (new, old))
    return new_level > old_level


def route_id(bridge_address: bytes, crossing: Crossing) -> str:
    """Return the id of the funding source that uses a route. It is stored with each rescue."""
    asset = symbol_text(crossing.asset)
    return f"{ROUTE_PREFIX}{asset} {crossing.origin} {crossing.destination} {bridge_address.hex()}"
