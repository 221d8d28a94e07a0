"""The quotes of a pair's sale routes at rising sizes, and the best route for each size."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from keeper.chain.port import BlockRef
from keeper.venues.routes.port import Route
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.uniswap_v3 import Asset
from policies.lib.sizing import impact_ppm

DEPTH_DIVISORS = (1024, 256, 64, 16, 8, 4, 2, 1)
"""A depth curve has a point at each of these fractions of its largest size."""
SMALL_SALE_USD, MAX_SMALL_POINTS = 400, 6
"""Further points, each a quarter of the last, are added until one is worth less than this."""
RouteQuotes = Sequence[tuple[Route, Sequence[int]]]
"""Routes, each with its proceeds at the same rising sizes."""


@dataclass(frozen=True, slots=True)
class SaleCurves:
    """The quotes of one pair at one block, with the prices that they are compared with."""

    at: BlockRef
    time_s: int
    assets: tuple[Asset, Asset]
    sizes: Sequence[int]
    quotes: RouteQuotes

    def points(self) -> list[tuple[Route, tuple[tuple[int, int], ...]]]:
        """Return each route that has a quote, with its (size, impact in ppm) points."""
        return [
            (route, points)
            for route, proceeds in self.quotes
            if (points := uniswap_v3.depth_curve(*self.assets, self.sizes, proceeds))
        ]

    def best(self, amount: int, routes: Callable[[Route], bool]) -> tuple[int, Route] | None:
        """Return the lowest impact of a sale among some routes, and its route."""
        impacts = [
            (impact, route)
            for route, points in self.points()
            if routes(route) and (impact := impact_ppm(points, amount)) is not None
        ]
        return min(impacts, key=lambda row: row[0], default=None)


def with_price_gap(points: Sequence[tuple[int, int]]) -> Sequence[tuple[int, int]]:
    """Return a curve that begins at size 1 with the loss of its smallest quote.

    That loss is the pool's fee and its distance from the oracle, which no smaller sale avoids.
    """
    size, impact = points[0]
    return points if size <= 1 else ((1, impact), *points)


def curve_sizes(largest: int, sold: Asset) -> list[int]:
    """Return the rising sizes of a curve. Small sales get points beside a very large one."""
    sizes = [size for share in DEPTH_DIVISORS if (size := largest // share)]
    for _ in range(MAX_SMALL_POINTS):
        if sizes[0] >= 4 and sizes[0] * sold.price >= SMALL_SALE_USD * 10 ** (8 + sold.decimals):
            sizes.insert(0, sizes[0] // 4)
    return sizes


def best_routes(quotes: RouteQuotes) -> list[Route]:
    """Return the routes with the highest proceeds at some size, the largest size first."""
    winners: list[Route] = []
    for proceeds in reversed(list(zip(*(row for _, row in quotes), strict=True))):
        route = quotes[proceeds.index(max(proceeds))][0]
        if any(proceeds) and route not in winners:
            winners.append(route)
    return winners
