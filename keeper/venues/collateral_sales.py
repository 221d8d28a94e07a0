"""Sells what a venue seized, at Uniswap v3: finds the way once, and quotes it in every view.

new pair ─▶ every likely way quoted ─▶ the best is kept for `FRESH` views
pairs of the ill ─▶ their ways at several sizes ─▶ depth curves; an empty one: nobody buys it
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from keeper.chain.port import BlockRef, Chain
from keeper.common.units import PPM
from keeper.contracts.port import Call
from keeper.venues import uniswap_v3
from keeper.venues.port import outputs
from keeper.venues.uniswap_v3 import Asset, Dex
from policies import api
from policies.api import Wide

Pair = tuple[bytes, bytes]
"""Symbols of what is sold and what is bought."""

DEPTH_SHARES = (64, 16, 8, 4, 2, 1)
"""A depth curve has a point at each of these parts of the largest collateral in the view."""
FRESH = 300
"""Views for which a way is kept: pools gain and lose their liquidity over hours."""
NEW_PAIRS = 8
"""Pairs looked up in one view: each is some twenty simulated swaps for the endpoint."""
FIRST_LOSS_PPM, MOST_LOSS_PPM = 5_000, 50_000
"""A sale that failed asks for so much less than the price, twice that the next time, up to this."""


class Sales:
    """The ways to sell on one chain.

    Args:
        chain: where.
        dex: the deployment.
        between: tokens that most pools have on one side: the wrapped coin, the main dollar.
        pinned: ways that the operator chose.
    """

    def __init__(
        self, chain: Chain, dex: Dex, between: Sequence[bytes], pinned: Mapping[Pair, bytes]
    ) -> None:
        self.dex, self._chain, self._between = dex, chain, tuple(between)
        self._pinned = dict(pinned)
        self._ways: dict[Pair, tuple[bytes, int]] = {}
        self._views = 0

    async def depth(
        self, largest: Mapping[Pair, int], assets: Mapping[bytes, Asset], at: BlockRef
    ) -> tuple[api.Depth, ...]:
        """Return one curve per pair, up to the largest size given for it."""
        self._views += 1
        pairs = [one for one in largest if largest[one] and one[0] != one[1]]
        await self._find([pair for pair in pairs if self._is_old(pair)], largest, assets, at)
        sizes = {
            pair: [size for share in DEPTH_SHARES if (size := largest[pair] // share)]
            for pair in pairs
            if self.way(*pair)
        }
        reads = [
            read
            for pair, each in sizes.items()
            for read in uniswap_v3.quote_reads(self.dex, self.way(*pair), each)
        ]
        found = iter(await outputs(self._chain, reads, at))
        curves = []
        for pair in pairs:
            each = sizes.get(pair, [])
            both = assets[pair[0]], assets[pair[1]]
            points = uniswap_v3.depth_of(
                *both, each, [uniswap_v3.quoted(next(found)) for _ in each]
            )
            wide = tuple((Wide(size), impact) for size, impact in points)
            curves.append(api.Depth(self.dex.chain, self.dex.router, pair[0], wide, pair[1]))
        return tuple(curves)

    def _is_old(self, pair: Pair) -> bool:
        if pair in self._pinned:
            return False
        return pair not in self._ways or self._ways[pair][1] + FRESH < self._views

    async def _find(
        self,
        pairs: Sequence[Pair],
        largest: Mapping[Pair, int],
        assets: Mapping[bytes, Asset],
        at: BlockRef,
    ) -> None:
        """Look for the best way of each pair, at a quarter of the largest size."""
        tried = {
            pair: uniswap_v3.candidates(assets[pair[0]].token, assets[pair[1]].token, self._between)
            for pair in pairs[:NEW_PAIRS]
        }
        reads = [
            read
            for pair, ways in tried.items()
            for way in ways
            for read in uniswap_v3.quote_reads(self.dex, way, (largest[pair] // 4 + 1,))
        ]
        found = await outputs(self._chain, reads, at)
        for pair, ways in tried.items():
            answers, found = found[: len(ways)], found[len(ways) :]
            self._ways[pair] = uniswap_v3.best(ways, answers), self._views

    def way(self, sold: bytes, bought: bytes) -> bytes:
        """Return the way of a pair, or nothing where none is known."""
        return self._pinned.get((sold, bought)) or self._ways.get((sold, bought), (b"", 0))[0]

    def least(self, amount: int, sold: Asset, bought: Asset, tries: int) -> int:
        """Return what a sale may ask for after so many failures, by today's prices."""
        loss = min(MOST_LOSS_PPM, FIRST_LOSS_PPM << min(tries, 16))
        worth = amount * sold.price * 10**bought.decimals * (PPM - loss) // PPM
        return int(worth // (bought.price * 10**sold.decimals))

    def swap(self, pair: Pair, amount: int, least: int, recipient: bytes, until_s: int) -> Call:
        """Return the call of a sale.

        Raises:
            ValueError: there is no way.
        """
        way = self.way(*pair)
        if not way:
            raise ValueError("sells through no pool of this venue")
        return uniswap_v3.swap(self.dex, way, amount, least, recipient, until_s)


async def open_sales(
    chain: Chain, dex: Dex, between: Sequence[bytes], pinned: Mapping[Pair, bytes] | None = None
) -> Sales:
    """Return where to sell; which of the two routers it is, is asked of it.

    Raises:
        RemoteFault: the chain cannot be asked.
    """
    reads = [uniswap_v3.router_read(dex.router)]
    (newer,) = await outputs(chain, reads, (await chain.head()).ref)
    return Sales(chain, replace(dex, newer=bool(newer)), between, pinned or {})
