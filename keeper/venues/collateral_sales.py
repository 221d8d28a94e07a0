"""Choose a sale route for each pair of tokens, and quote its depth curve.

The tokens are seized collateral and the debt that its sale repays. A depth curve gives the price
impact by size. Routes other than a Uniswap path run in a sandbox, a contract that holds only the
collateral to sell.

A search quotes every likely route, and the result is kept for an hour. Sources from the venue's
`routes` table use outside services, so they are searched only if the on-chain routes are poor. A
source that fails is reported and never stops the others.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TypeVar

import trio

from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef, Chain
from keeper.common.errors import RemoteFault
from keeper.common.text import printable
from keeper.common.units import PPM, symbol_text
from keeper.contracts.port import Call
from keeper.venues import uniswap_v3
from keeper.venues.block_reader import BlockReader
from keeper.venues.port import outputs
from keeper.venues.routes.onchain import UniswapRoute, UniswapSource, UnwrapSource
from keeper.venues.routes.port import Route, RouteSource, Swap
from keeper.venues.uniswap_v3 import Asset, Dex
from policies import api
from policies.api import Wide

T = TypeVar("T")
Pair = tuple[bytes, bytes]
"""The symbols of the sold and the bought token."""

DEPTH_DIVISORS = (1024, 256, 64, 16, 8, 4, 2, 1)
"""A depth curve has a point at each of these fractions of its largest size."""
ROUTE_TTL_S, NO_ROUTE_TTL_S = 3600, 300
"""How long the result of a search is kept: with a route, and without one."""
MAX_CURVE_AGE_S = 150
"""The maximum age of a curve that is used without a new quote: two refreshes and a margin."""
MAX_SEARCHED_PAIRS = 8
"""Pairs searched at once. Each search costs the endpoint up to 40 simulated swaps."""
HIGH_IMPACT_PPM = 10_000
"""The price impact from which outside services are searched too."""
PLUGIN_TIMEOUT_S = 3.0
"""The timeout of a call into an optional source."""
MAX_FAILURES = 2
"""Failed simulations after which a sandbox route is dropped until the next search."""
FIRST_LOSS_PPM, MAX_LOSS_PPM = 5_000, 50_000
"""The slippage limit of a sale that is its own transaction. It doubles after each failure."""


@dataclass(frozen=True, slots=True)
class _Curve:
    """Quotes at one block, with the prices that they are compared with."""

    at: BlockRef
    time_s: int
    assets: tuple[Asset, Asset]
    largest: int
    proceeds: Sequence[int]


def _sizes(largest: int) -> list[int]:
    return [size for share in DEPTH_DIVISORS if (size := largest // share)]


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
    """

    def __init__(
        self,
        dex: Dex,
        hubs: Sequence[bytes] = (),
        pinned: Mapping[Pair, bytes] | None = None,
        optional: Mapping[str, RouteSource] | None = None,
    ) -> None:
        self.dex, self.hubs = dex, tuple(hubs)
        self.sandbox = False
        """Whether routes other than a Uniswap path can be executed."""
        self.problems: dict[str, str] = {}
        self._uniswap = UniswapSource(dex, self.hubs)
        # It finds routes that first redeem an ERC-4626 share or a wrapper for its underlying token.
        self.unwrapping = UnwrapSource(self._uniswap)
        self._pinned = {pair: UniswapRoute(dex, path) for pair, path in (pinned or {}).items()}
        self._optional = dict(optional or {})
        self._routes: dict[Pair, list[Route]] = {}
        """The best route comes first."""
        self._search_due: dict[Pair, int] = {}
        self._curves: dict[Pair, _Curve] = {}
        self._failures: Counter[Pair] = Counter()

    def route(self, pair: Pair) -> Route | None:
        """Return the best route that can be executed."""
        routes = [self._pinned[pair]] if pair in self._pinned else self._routes.get(pair, [])
        return next((r for r in routes if self.sandbox or isinstance(r, UniswapRoute)), None)

    def path(self, pair: Pair) -> bytes:
        """Return the best Uniswap path, or an empty one."""
        routes = [self._pinned[pair]] if pair in self._pinned else self._routes.get(pair, [])
        return next((route.path for route in routes if isinstance(route, UniswapRoute)), b"")

    async def swaps(self, pair: Pair, amount: int, sandbox: bytes, sender: bytes) -> list[Swap]:
        """Return the calls of a sale in the sandbox; none if it follows `path`.

        Raises:
            ValueError: the route's source failed.
        """
        route = self.route(pair)
        if route is None or isinstance(route, UniswapRoute):
            return []
        swaps = await self.call_plugin(route.name, partial(route.swaps, amount, sandbox, sender))
        if not swaps:
            self.note_result(pair, succeeded=False)
            raise ValueError(f"route {route.name} returned no calls for the sale")
        return list(swaps)

    def note_result(self, pair: Pair, *, succeeded: bool) -> None:
        """Drop a sandbox route that keeps failing, such as a vault with a withdrawal delay."""
        route = self.route(pair)
        self._failures[pair] = 0 if succeeded else self._failures[pair] + 1
        if route and not isinstance(route, UniswapRoute) and self._failures[pair] >= MAX_FAILURES:
            self._routes[pair].remove(route)
            curve = self._curves.pop(pair, None)
            self._search_due[pair] = curve.time_s + NO_ROUTE_TTL_S if curve else 0
            self._failures[pair] = 0

    def cached(self, largest: Mapping[Pair, int], now_s: int) -> tuple[api.Depth, ...] | None:
        """Return recent curves without reading, or None if one is missing.

        The impact is relative to the oracle prices at the time of the quote.
        """
        curves = []
        for pair, size in _pairs_to_swap(largest).items():
            curve = self._curves.get(pair)
            if curve is None or curve.time_s + MAX_CURVE_AGE_S < now_s or curve.largest < size:
                return None
            curves.append(self._depth(pair, curve))
        return tuple(curves)

    async def depth(
        self,
        largest: Mapping[Pair, int],
        assets: Mapping[bytes, Asset],
        reader: BlockReader,
        *,
        keep: bool = True,
    ) -> tuple[api.Depth, ...]:
        """Return one curve per pair at the reader's block. An empty curve means no buyer.

        Args:
            largest: the largest amount that may be sold of each pair.
            assets: the tokens and their prices, by symbol.
            reader: the block.
            keep: false for hypothetical prices, whose curves must not be reused.
        """
        size_by_pair, head = _pairs_to_swap(largest), reader.head
        due = [
            pair
            for pair in size_by_pair
            if pair not in self._pinned and self._search_due.get(pair, 0) <= head.timestamp
        ]
        searched = sorted(due, key=lambda pair: self._search_due.get(pair, 0))[:MAX_SEARCHED_PAIRS]

        async def pair_depth(pair: Pair) -> api.Depth:
            pair_assets, size = (assets[pair[0]], assets[pair[1]]), size_by_pair[pair]
            cached_curve = self._curves.get(pair)
            if (
                cached_curve
                and cached_curve.at == head.ref
                and size <= cached_curve.largest <= 2 * size
            ):
                return self._depth(pair, replace(cached_curve, assets=pair_assets))
            if pair in searched:
                proceeds = await self._search(pair, pair_assets, size, reader)
            else:
                proceeds = await self._quote(self.route(pair), _sizes(size), reader)
            curve = _Curve(head.ref, head.timestamp, pair_assets, size, proceeds)
            if keep and (pair in searched or pair not in due):
                self._curves[pair] = curve
                self._report(pair, sold=any(proceeds))
            return self._depth(pair, curve)

        return tuple(await gather([partial(pair_depth, pair) for pair in size_by_pair]))

    def _report(self, pair: Pair, *, sold: bool) -> None:
        name = "sale of {} for {}".format(*map(symbol_text, pair))
        if sold:
            self.problems.pop(name, None)
        else:
            self.problems[name] = "no route has a quote"

    def _depth(self, pair: Pair, curve: _Curve) -> api.Depth:
        points = uniswap_v3.depth_curve(*curve.assets, _sizes(curve.largest), curve.proceeds)
        # `Wide` marks an integer that is sent to the policy with 128 bits.
        wide = tuple((Wide(size), impact) for size, impact in points)
        return api.Depth(self.dex.chain, self.dex.router, pair[0], wide, pair[1])

    async def _search(
        self, pair: Pair, pair_assets: tuple[Asset, Asset], largest: int, reader: BlockReader
    ) -> Sequence[int]:
        """Rank the pair's routes at a quarter of the largest size; return the best one's quotes."""
        sizes, tokens = _sizes(largest), (pair_assets[0].token, pair_assets[1].token)
        probe = _probe_index(sizes)
        quoted: list[tuple[Route, Sequence[int]]] = []

        async def add(source: RouteSource, name: str = "") -> None:
            quoted.extend(await self.search(source, tokens, sizes, reader, name))

        await gather([partial(add, self._uniswap), partial(add, self.unwrapping)])
        best = max((proceeds[probe] for _, proceeds in quoted), default=0)
        points = uniswap_v3.depth_curve(*pair_assets, [sizes[probe]], [best])
        if not points or points[0][1] >= HIGH_IMPACT_PPM:
            await gather([partial(add, source, name) for name, source in self._optional.items()])
        quoted.sort(key=lambda route_quotes: -route_quotes[1][probe])
        self._routes[pair] = [route for route, _ in quoted]
        self._search_due[pair] = reader.head.timestamp + (ROUTE_TTL_S if quoted else NO_ROUTE_TTL_S)
        chosen = self.route(pair)
        return next((proceeds for route, proceeds in quoted if route is chosen), [0] * len(sizes))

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
        quotes = [(route, await self._quote(route, sizes, reader)) for route in routes]
        return [(route, proceeds) for route, proceeds in quotes if any(proceeds)]

    async def _quote(self, route: Route | None, sizes: list[int], reader: BlockReader) -> list[int]:
        if route is None:
            return [0] * len(sizes)

        async def checked() -> list[int]:
            proceeds = await route.quote(sizes, reader)
            return [max(0, int(amount)) for amount, _ in zip(proceeds, sizes, strict=True)]

        # The built-in on-chain routes fail only by RPC faults, which must reach the caller.
        if type(route).__module__ == UniswapRoute.__module__:
            return await checked()
        return await self.call_plugin(route.name, checked) or [0] * len(sizes)

    async def call_plugin(self, name: str, work: Callable[[], Awaitable[T]]) -> T | None:
        """Return the result of an optional source, or report its failure and return None."""
        try:
            with trio.fail_after(PLUGIN_TIMEOUT_S):
                result = await work()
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

    def swap(self, pair: Pair, amount: int, min_out: int, recipient: bytes, until_s: int) -> Call:
        """Return the call of a sale from the keeper's own account.

        Raises:
            ValueError: no Uniswap path is known.
        """
        path = self.path(pair)
        if not path:
            raise ValueError("no Uniswap path is known for this sale")
        return uniswap_v3.swap(self.dex, path, amount, min_out, recipient, until_s)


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
