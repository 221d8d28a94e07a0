"""Read the Uniswap pools of some paths, to decide which sales are worth a quote.

Any account can create a pool. A quote that empties one scans its whole price range, which costs
millions of gas. A sale is therefore quoted only up to a path's capacity: the amount whose proceeds
at the current prices every pool of the path holds. These estimates are floats. They only select
what the quoter then computes exactly.
"""

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.common.units import PPM
from keeper.venues.swaps.uniswap_v3 import Dex
from keeper.venues.tokens import balance_read

Reader = Callable[[Sequence[Read]], Awaitable[list[bytes]]]
Hop = tuple[bytes, bytes, int]
"""The sold token, the bought token, and the pool's fee in ppm."""

MAX_QUOTED_PATHS = 6
"""Paths of one pair that a search quotes, however many pools exist."""
_RANKED_SIZES = 10
"""Paths are ranked at the largest size, and at this many sizes that each are a quarter less."""
_HOP_BYTES = 23


@dataclass(frozen=True, slots=True)
class PoolSide:
    """One direction of a pool, in the tokens' smallest units.

    Args:
        rate: bought tokens for one sold token at the current price, after the fee.
        depth: the virtual reserve of the sold token in the current price range.
        balance: the pool's balance of the bought token.
    """

    rate: float
    depth: float
    balance: int

    @classmethod
    def at(cls, hop: Hop, root_x96: int, liquidity: int, balance: int) -> PoolSide:
        """Return a side, given the square root of the price of the token with the lower address."""
        sold, bought, fee = hop
        root = root_x96 / 2**96 if sold < bought else 2**96 / root_x96
        return cls(root * root * (PPM - fee) / PPM, liquidity / root, balance)


def hops_of(path: bytes) -> Iterator[Hop]:
    """Return the pools of an encoded path."""
    for at in range(0, len(path) - 20, _HOP_BYTES):
        yield path[at : at + 20], path[at + 23 : at + 43], int.from_bytes(path[at + 20 : at + 23])


@dataclass(frozen=True, slots=True)
class Pools:
    """The pools of some paths at one block. A pool that is missing or has no price is left out."""

    sides: Mapping[Hop, PoolSide]

    def capacity(self, path: bytes) -> int:
        """Return the largest amount that is worth quoting along a path; 0 if a pool is missing."""
        rate, capacity = 1.0, math.inf
        for hop in hops_of(path):
            if (side := self.sides.get(hop)) is None:
                return 0
            rate *= side.rate
            capacity = min(capacity, side.balance / rate)
        return int(capacity)

    def _estimate(self, path: bytes, size: float) -> float:
        """Return the proceeds if each pool's current liquidity held at every price."""
        for hop in hops_of(path):
            side = self.sides[hop]
            size = side.rate * size * side.depth / (side.depth + size) if size else 0.0
        return size

    def shortlist(self, paths: Iterable[bytes], largest: int) -> dict[bytes, int]:
        """Return the paths worth quoting for sales up to `largest`, with their capacities.

        The two with the highest capacity come first, because liquidity may begin just beyond the
        current price. The best estimates follow, from the largest size to the smallest.
        """
        capacities = {path: capacity for path in paths if (capacity := self.capacity(path))}
        chosen = sorted(capacities, key=lambda path: -capacities[path])[:2]
        for size in (largest / 4**step for step in range(_RANKED_SIZES)):
            estimates = {p: self._estimate(p, size) for p in capacities if capacities[p] >= size}
            chosen += sorted(estimates, key=lambda path: -estimates[path])[:2]
        return {path: capacities[path] for path in list(dict.fromkeys(chosen))[:MAX_QUOTED_PATHS]}


async def read_factory(dex: Dex, reader: Reader) -> bytes:
    """Return the address of a deployment's factory, or an empty one if its router names none."""
    (output,) = await reader([Read(dex.router, calldata("factory()"))])
    return output[12:32]


async def read_pools(factory: bytes, paths: Iterable[bytes], reader: Reader) -> Pools:
    """Read the v3 pools of some paths, in two round trips."""
    hops = list(dict.fromkeys(hop for path in paths for hop in hops_of(path))) if factory else []
    found = await reader(
        [Read(factory, calldata("getPool(address,address,uint24)", *hop)) for hop in hops]
    )
    pools = {hop: data[12:32] for hop, data in zip(hops, found, strict=True) if any(data)}
    reads = []
    for (_, bought, _), pool in pools.items():
        reads += [Read(pool, calldata(view)) for view in ("slot0()", "liquidity()")]
        reads.append(balance_read(bought, pool))
    numbers = iter([int.from_bytes(data[:32]) for data in await reader(reads)])
    sides = {}
    for hop in pools:
        root_x96, liquidity, balance = next(numbers), next(numbers), next(numbers)
        if root_x96:
            sides[hop] = PoolSide.at(hop, root_x96, liquidity, balance)
    return Pools(sides)
