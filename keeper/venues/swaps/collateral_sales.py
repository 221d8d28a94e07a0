"""Find the sale routes of each pair of tokens, quote their depth curves, and choose by size.

The tokens are seized collateral and the debt that its sale repays. A depth curve gives one route's
price impact by size. Routes other than a Uniswap v3 path run in a sandbox, a contract that holds
only the collateral to sell.

A search quotes the likely routes of one pair at every size. Those that are best at some size are
in use, and only they are quoted again. A pair is searched again periodically, and sooner if a sale
fails or lacks a good quote. With `search_in_background`, no quote waits for a search.

Sources from the venue's `routes` table use outside services, so they are searched only if the
on-chain routes are poor. A source that fails is reported and never stops the others.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import trio

from keeper.chain.concurrent import gather
from keeper.chain.port import Chain
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff
from keeper.common.text import printable
from keeper.common.units import PPM, symbol_text
from keeper.venues.block_reader import BlockReader
from keeper.venues.port import outputs
from keeper.venues.routes.onchain import (
    SandboxSources,
    UniswapRoute,
    UniswapSource,
    UniswapV4Route,
)
from keeper.venues.routes.port import Route, RouteSource, Swap
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.sale_curves import (
    RouteQuotes,
    SaleCurves,
    best_routes,
    curve_sizes,
    with_price_gap,
)
from keeper.venues.swaps.uniswap_v3 import Asset, Dex
from policies import api
from policies.api import Wide

Pair = tuple[bytes, bytes]
"""The symbols of the sold and the bought token."""

ROUTE_TTL_S = 1800
"""How long the result of a search is kept while it serves every sale."""
SEARCHES = Backoff(4, 300)
"""The pauses before a pair without a good quote is searched again."""
MAX_CURVE_AGE_S = 150
"""The maximum age of a curve that is used without a new quote: two refreshes and a margin."""
MAX_CACHED_IMPACT_PPM = 20_000
"""A curve whose smallest sale loses this much is quoted again before it is used. In a crash, pools
fall before the oracle, and the loss ends with the oracle's update."""
MAX_ROUTES_IN_USE = 3
"""Routes of one pair that are quoted for each view."""
HIGH_IMPACT_PPM = 10_000
"""The price impact from which outside services are searched too."""
SANDBOX_MARGIN_PPM = 500
"""A route in the sandbox needs more gas, so it must pay this much more than a Uniswap v3 path."""
PLUGIN_TIMEOUT_S = 3.0
"""The timeout of a call into an optional source."""
MAX_FAILURES, ROUTE_REST_S = 2, 300
"""After this many failed sales in a row, a route rests for this long if the pair has another."""
SHORT_REST_S = 10
"""The rest of a route that sells far more than those in use. A token may be at fault."""
FIRST_LOSS_PPM, MAX_LOSS_PPM = 5_000, 50_000
"""The slippage limit of a sale that is its own transaction. It doubles after each failure."""


@dataclass(slots=True)
class _PairRoutes:
    """The known facts of selling one token for another. Times are those of the chain.

    Args:
        found: the result of the last search, at `searched_s`; None before the first.
        repeats: the searches that were repeated since the pair last had a good quote.
        curves: the quotes that the policy saw last.
        prepared: the quotes for the positions at risk, which cover larger sizes.
        failures: by `_identity` of a route, its failed sales in a row.
        failed_block: the block on which the last failed sale was decided.
        resting: by `_identity` of a route, the time until which other routes are preferred.
        search_failure: why the last search could not read the chain.
        lacks_quote: the last sale that was due had no good quote.
    """

    found: RouteQuotes | None = None
    searched_s: int = 0
    repeats: int = 0
    curves: SaleCurves | None = None
    prepared: SaleCurves | None = None
    failures: dict[object, int] = field(default_factory=dict)
    failed_block: int = -1
    resting: dict[object, int] = field(default_factory=dict)
    search_failure: str = ""
    lacks_quote: bool = False

    @property
    def pause_s(self) -> int:
        """How long after the last search the next one may start, if a sale needs it."""
        return int(SEARCHES.pause_s(self.repeats + 1))


def _identity(route: Route) -> object:
    """Return the key that identifies a route from one search to the next."""
    return route.name, route.path if isinstance(route, UniswapRoute | UniswapV4Route) else b""


def _is_path(route: Route) -> bool:
    return isinstance(route, UniswapRoute)


def _probe_index(sizes: Sequence[int]) -> int:
    """Return the index of the size at which routes are searched: a quarter of the largest."""
    return max(0, len(sizes) - 3)


class Sales:
    """The sale routes of one venue.

    Args:
        dex: the Uniswap deployment.
        hubs: the intermediate tokens of paths: the wrapped native token and a stablecoin.
        pinned: Uniswap paths that the operator chose.
        optional: more sources of routes, such as the 0x API or plug-ins, by name.
        timeout_s: of a call into such a source.
    """

    def __init__(
        self,
        dex: Dex,
        hubs: Sequence[bytes] = (),
        pinned: Mapping[Pair, bytes] | None = None,
        optional: Mapping[str, RouteSource] | None = None,
        timeout_s: float = PLUGIN_TIMEOUT_S,
    ) -> None:
        self.dex, self.hubs, self._timeout_s = dex, tuple(hubs), timeout_s
        self.sandbox = False
        """Whether routes other than a Uniswap path can be executed."""
        self.problems: dict[str, str] = {}
        self._uniswap = UniswapSource(dex, self.hubs)
        self.unwrapping = SandboxSources(self._uniswap)
        """Finds the on-chain routes other than a Uniswap v3 path."""
        self._pinned = {pair: UniswapRoute(dex, path) for pair, path in (pinned or {}).items()}
        self._optional = dict(optional or {})
        self._pairs: defaultdict[Pair, _PairRoutes] = defaultdict(_PairRoutes)
        self._wanted: dict[Pair, tuple[tuple[Asset, Asset], int]] = {}
        """The pairs to search, in order, each with its tokens and its largest size."""
        self._searching: set[Pair] = set()
        self._requested: trio.Event | None = None
        """Wakes the background search; None if there is none, so that `depth` searches itself."""
        self._now_s = 0

    def _in_use(self, pair: Pair) -> list[Route]:
        """Return the executable routes that were best at some size, the largest size first.

        A resting route is used only if there is no other. A Uniswap path is always among them,
        because a sale from the keeper's own account can use no other route.
        """
        if pair in self._pinned:
            return [self._pinned[pair]]
        known = self._pairs[pair]
        usable = [row for row in known.found or () if self.sandbox or _is_path(row[0])]
        awake = [row for row in usable if self._is_awake(pair, row[0])]
        routes = best_routes(awake or usable)[:MAX_ROUTES_IN_USE]
        if not any(map(_is_path, routes)):
            routes += best_routes([row for row in usable if _is_path(row[0])])[:1]
        return routes

    def _choose(self, pair: Pair, amount: int, accepts: Callable[[Route], bool]) -> Route | None:
        routes, curves = list(filter(accepts, self._in_use(pair))), self._pairs[pair].curves
        best = curves.best(amount, lambda route: route in routes) if curves and amount else None
        if curves is None or best is None:
            return next(iter(routes), None)
        path = curves.best(amount, lambda route: route in routes and _is_path(route))
        is_close = path is not None and path[0] <= best[0] + SANDBOX_MARGIN_PPM
        return path[1] if path and is_close and self._is_awake(pair, path[1]) else best[1]

    def _is_awake(self, pair: Pair, route: Route) -> bool:
        return self._pairs[pair].resting.get(_identity(route), 0) <= self._now_s

    def route(self, pair: Pair, amount: int = 0) -> Route | None:
        """Return the best executable route for an amount; for 0, that of the largest sales."""
        return self._choose(pair, amount, lambda _: True)

    def path(self, pair: Pair, amount: int = 0) -> bytes:
        """Return the best Uniswap path for an amount, or an empty one."""
        route = self._choose(pair, amount, _is_path)
        return route.path if isinstance(route, UniswapRoute) else b""

    async def swaps(self, pair: Pair, amount: int, sandbox: bytes, sender: bytes) -> list[Swap]:
        """Return the calls of a sale in the sandbox; none if it follows `path`.

        Raises:
            ValueError: the route's source failed.
        """
        route = self.route(pair, amount)
        if route is None or _is_path(route):
            return []
        swaps = await self.call_plugin(route.name, partial(route.swaps, amount, sandbox, sender))
        if not swaps:
            self.note_result(pair, amount, succeeded=False)
            raise ValueError(f"route {route.name} returned no calls for the sale")
        return list(swaps)

    def note_revert(self, pair: Pair, amount: int, block: int, *, simulated: bool) -> None:
        """Count a reverted call, which was decided on a block, against the route of its sale.

        The calls of one block share their quotes, so they count once. A Uniswap path is judged only
        by simulations, because a transaction also reverts if a competitor is faster.
        """
        known, route = self._pairs[pair], self.route(pair, amount)
        if route is not None and block != known.failed_block and (simulated or not _is_path(route)):
            known.failed_block = block
            self.note_result(pair, amount, succeeded=False)

    def note_result(self, pair: Pair, amount: int = 0, *, succeeded: bool) -> None:
        """Rest a route that keeps failing, such as a vault with a withdrawal delay, and search."""
        known, route = self._pairs[pair], self.route(pair, amount)
        if route is None or pair in self._pinned:
            return
        name = _identity(route)
        known.failures[name] = 0 if succeeded else known.failures.get(name, 0) + 1
        if succeeded:
            known.resting.pop(name, None)
        elif known.failures[name] >= MAX_FAILURES:
            most = {_identity(found): max(proceeds) for found, proceeds in known.found or ()}
            others = [n for n in most if n != name and known.resting.get(n, 0) <= self._now_s]
            has_equal = 2 * max([0, *(most[n] for n in others)]) > most.get(name, 0)
            known.failures[name] = 0
            known.resting[name] = self._now_s + (ROUTE_REST_S if has_equal else SHORT_REST_S)
            curves, known.curves, known.prepared = known.curves, None, None
            if curves is not None:
                self._request(pair, curves.assets, curves.sizes[-1], known.pause_s)

    def prepared_size(self, pair: Pair) -> int:
        """Return the largest size of the last quotes that were not needed at once, or 0."""
        prepared = self._pairs[pair].prepared
        return prepared.sizes[-1] if prepared else 0

    def cached(self, largest: Mapping[Pair, int], now_s: int) -> tuple[api.Depth, ...] | None:
        """Return recent curves without reading, or None if one is missing.

        The impact is relative to the oracle prices at the time of the quote.
        """
        depth: list[api.Depth] = []
        for pair, size in _pairs_to_swap(largest).items():
            known = self._pairs[pair]
            for curves in filter(None, (known.curves, known.prepared)):
                is_recent = now_s <= curves.time_s + MAX_CURVE_AGE_S
                smallest = curves.best(curves.sizes[0], lambda _: True)
                was_apart = smallest is not None and smallest[0] >= MAX_CACHED_IMPACT_PPM
                if is_recent and size <= curves.sizes[-1] and not was_apart:
                    known.curves = curves
                    depth += self._depth(pair, curves)
                    break
            else:
                return None
        return tuple(depth)

    async def depth(
        self,
        largest: Mapping[Pair, int],
        assets: Mapping[bytes, Asset],
        reader: BlockReader,
        *,
        keep: bool = True,
        needed: bool = True,
    ) -> tuple[api.Depth, ...]:
        """Return a curve for each route in use. A pair without a buyer gets one empty curve.

        Args:
            largest: the largest amount that may be sold of each pair.
            assets: the tokens and their prices, by symbol.
            reader: the block.
            keep: false for hypothetical prices, whose curves must not be reused. Such a call is
                outside the block loop, so it waits for a search.
            needed: whether the sales are due now, so that a poor quote starts another search.
        """
        head = reader.head
        self._now_s = head.timestamp

        async def pair_depth(pair: Pair, size: int) -> list[api.Depth]:
            known, pair_assets = self._pairs[pair], (assets[pair[0]], assets[pair[1]])
            self._request(pair, pair_assets, size, ROUTE_TTL_S if known.found else known.pause_s)
            if pair in self._wanted and (self._requested is None or not keep):
                await self._search_pair(pair, reader, keep=keep)
            curves = known.curves
            if curves and curves.at == head.ref and size <= curves.sizes[-1] <= 2 * size:
                curves = replace(curves, assets=pair_assets)
            else:
                sizes = curve_sizes(size, pair_assets[0])
                quotes = await self._quote_all(self._in_use(pair), sizes, reader)
                curves = SaleCurves(head.ref, head.timestamp, pair_assets, sizes, quotes)
                # A search that ended meanwhile has stored curves of its own routes.
                if keep and quotes and [route for route, _ in quotes] == self._in_use(pair):
                    known.curves, known.prepared = curves, known.prepared if needed else curves
                    self._report(pair, curves)
            best = curves.best(size, lambda _: True)
            is_good = best is not None and best[0] < HIGH_IMPACT_PPM
            if needed and keep:
                known.lacks_quote = not is_good
            if is_good:
                known.repeats = known.repeats if known.resting else 0
            elif needed and keep:
                self._request(pair, pair_assets, size, known.pause_s)
            return self._depth(pair, curves)

        jobs = [partial(pair_depth, *row) for row in _pairs_to_swap(largest).items()]
        return tuple(curve for curves in await gather(jobs) for curve in curves)

    def unquoted(self, pairs: Sequence[Pair], depth: Sequence[api.Depth]) -> list[api.Depth]:
        """Return an empty curve for each of some pairs that needs a swap, and has no curve."""
        quoted = {(curve.market, curve.bought) for curve in depth}
        return [
            api.Depth(self.dex.chain, self.dex.router, sold, (), bought, shared=True)
            for sold, bought in dict.fromkeys(pairs)
            if sold != bought and (sold, bought) not in quoted
        ]

    def _report(self, pair: Pair, curves: SaleCurves) -> None:
        if curves.points():
            self.problems.pop(_subject(pair), None)
        else:
            self.problems[_subject(pair)] = "no route has a quote"

    def _depth(self, pair: Pair, curves: SaleCurves) -> list[api.Depth]:
        # `Wide` marks an integer that is sent to the policy with 128 bits.
        rows = [
            tuple((Wide(size), impact) for size, impact in with_price_gap(points))
            for _, points in curves.points()
        ]
        chain, router = self.dex.chain, self.dex.router
        return [
            api.Depth(chain, router, pair[0], points, pair[1], shared=True)
            for points in rows or [()]
        ]

    # Searches.

    def _request(self, pair: Pair, assets: tuple[Asset, Asset], size: int, pause_s: int) -> None:
        """Ask for a search, unless the last one is more recent than `pause_s`."""
        known = self._pairs[pair]
        is_recent = known.searched_s and self._now_s - known.searched_s < pause_s
        if is_recent or pair in self._pinned or pair in self._searching:
            return
        self._wanted[pair] = assets, max(size, self._wanted.get(pair, (assets, 0))[1])
        if self._requested is not None:
            self._requested.set()

    def search_in_background(self) -> None:
        """Leave all searches to a task that calls `search_next`."""
        self._requested = trio.Event()

    async def search_next(self, reader: Callable[[], BlockReader]) -> None:
        """Wait until a search is requested, and run it at the block of a new reader.

        Pairs that were never searched come first. A fault is listed in `problems`.
        """
        while not self._wanted:
            self._requested = trio.Event()
            await self._requested.wait()
        pair = min(self._wanted, key=lambda pair: self._pairs[pair].searched_s)
        try:
            await self._search_pair(pair, reader())
        except RemoteFault as fault:
            self._pairs[pair].searched_s = self._now_s
            self.problems[_subject(pair)] = f"the search for routes failed: {fault}"
            self._pairs[pair].search_failure = str(fault)

    def failed_searches(self) -> dict[Pair, str]:
        """Return a clause for each pair that lacks a good quote, and whose search has failed."""
        return {
            pair: f"the search for routes for the {_subject(pair)} fails: {known.search_failure}"
            for pair, known in self._pairs.items()
            if known.search_failure and known.lacks_quote
        }

    async def _search_pair(self, pair: Pair, reader: BlockReader, *, keep: bool = True) -> None:
        """Quote the likely routes of a requested pair at every size, and store them."""
        (assets, largest), known, head = self._wanted.pop(pair), self._pairs[pair], reader.head
        sizes, tokens = curve_sizes(largest, assets[0]), (assets[0].token, assets[1].token)
        found: list[tuple[Route, Sequence[int]]] = []

        async def add(source: RouteSource, name: str = "") -> None:
            found.extend(await self.search(source, tokens, sizes, reader, name))

        self._searching.add(pair)
        try:
            await gather([partial(add, self._uniswap), partial(add, self.unwrapping)])
            curves = SaleCurves(head.ref, head.timestamp, assets, sizes, found)
            best = curves.best(sizes[_probe_index(sizes)], lambda _: True)
            if best is None or best[0] >= HIGH_IMPACT_PPM or known.resting:
                await gather(
                    [partial(add, source, name) for name, source in self._optional.items()]
                )
        finally:
            self._searching.discard(pair)
        found.sort(key=lambda row: not _is_path(row[0]))  # a path wins a tie: it needs less gas
        if known.found is not None:
            known.repeats += 1
        known.found, known.searched_s = found, head.timestamp
        known.search_failure = ""
        known.resting = {name: end for name, end in known.resting.items() if end > head.timestamp}
        if not keep:
            return
        in_use = self._in_use(pair)
        known.curves = replace(curves, quotes=[row for row in found if row[0] in in_use])
        if known.prepared is None or known.prepared.sizes[-1] <= largest:
            known.prepared = known.curves
        self._report(pair, known.curves)

    async def search(
        self,
        source: RouteSource,
        tokens: tuple[bytes, bytes],
        sizes: list[int],
        reader: BlockReader,
        name: str = "",
    ) -> list[tuple[Route, Sequence[int]]]:
        """Return a source's routes that have a quote, with the proceeds of each size.

        The failure of an optional source, which has a `name`, is reported in `problems`.
        """

        async def find() -> list[Route]:
            routes = list(await source.find(*tokens, sizes[_probe_index(sizes)], reader) or ())
            if not all(isinstance(route.name, str) for route in routes):
                raise ValueError("a route's name is not a string")
            return routes

        routes = await (self.call_plugin(name, find) if name else find()) or []
        quotes = await self._quote_all(routes, sizes, reader)
        return [(route, proceeds) for route, proceeds in quotes if any(proceeds)]

    async def _quote_all(
        self, routes: Sequence[Route], sizes: list[int], reader: BlockReader
    ) -> RouteQuotes:
        proceeds = await gather([partial(self._quote, route, sizes, reader) for route in routes])
        return list(zip(routes, proceeds, strict=True))

    async def _quote(self, route: Route, sizes: list[int], reader: BlockReader) -> list[int]:
        async def checked() -> list[int]:
            proceeds = await route.quote(sizes, reader)
            return [max(0, int(amount)) for amount, _ in zip(proceeds, sizes, strict=True)]

        # The built-in on-chain routes fail only by RPC faults, which must reach the caller.
        if type(route).__module__ == UniswapRoute.__module__:
            return await checked()
        return await self.call_plugin(route.name, checked) or [0] * len(sizes)

    async def call_plugin[T](
        self, name: str, work: Callable[[], Awaitable[T]], timeout_s: float | None = None
    ) -> T | None:
        """Return the result of an optional source, or report its failure and return None."""
        timeout_s = timeout_s or self._timeout_s
        try:
            with trio.fail_after(timeout_s):
                result = await work()
        except trio.TooSlowError:
            self.problems[f"route {name}"] = f"it did not answer within {timeout_s:.0f} s"
            return None
        except Exception as error:  # noqa: BLE001 a plug-in can raise anything
            cause: Exception = error
            while isinstance(cause, ExceptionGroup):  # from concurrent requests
                cause = cause.exceptions[0]
            is_expected = isinstance(cause, RemoteFault | ValueError)
            self.problems[f"route {name}"] = printable(str(cause) if is_expected else repr(cause))[
                :200
            ]
            return None
        self.problems.pop(f"route {name}", None)
        return result

    def min_proceeds(self, amount: int, sold: Asset, bought: Asset, failures: int) -> int:
        """Return the minimum proceeds of a sale after `failures` failures, at current prices."""
        loss = min(MAX_LOSS_PPM, FIRST_LOSS_PPM << min(failures, 16))
        value = amount * sold.price * 10**bought.decimals * (PPM - loss) // PPM
        return int(value // (bought.price * 10**sold.decimals))


def _subject(pair: Pair) -> str:
    return "sale of {} for {}".format(*map(symbol_text, pair))


def _pairs_to_swap(largest: Mapping[Pair, int]) -> dict[Pair, int]:
    return {pair: size for pair, size in largest.items() if size and pair[0] != pair[1]}


async def with_router_version(chain: Chain, dex: Dex) -> Dex:
    """Return the deployment with `is_router02` set from its router.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    reads = [uniswap_v3.router_read(dex.router)]
    (newer,) = await outputs(chain, reads, (await chain.head()).ref)
    return replace(dex, is_router02=bool(newer))
