"""Notice in every reading of a chain that a simulation no longer holds.

A simulation costs several billed calls, so it is repeated rarely. The pool prices and the cash on
which it rests are views, which the regular reading includes at no cost. The measures here are
estimates. They cause a warning and a new simulation, and never prevent or size a rescue.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.units import PPM
from keeper.venues.aave_v3.calls import first_word
from keeper.venues.block_reader import BlockReader
from keeper.venues.routes.onchain import UniswapRoute, UniswapV4Route, UnwrapRoute
from keeper.venues.routes.port import Route
from keeper.venues.swaps import uniswap_v4
from keeper.venues.swaps.uniswap_pools import Hop, PoolSide, hops_of, read_factory

CHANGED_S = 15
"""The least age of a simulation that a change of liquidity repeats. Outsiders can cause one."""
_BETTER_PRICE = 1.01
"""A swap of which only a part fits is simulated again once its pools pay this multiple."""


@dataclass(frozen=True, slots=True)
class Liquidity:
    """A measure of the liquidity that a simulation has used, and the range in which it holds.

    Args:
        loss: a clause for a measure below `low`.
        calls: the views that the measure needs.
        measure: takes their outputs.
        block, simulated: the simulation's block, and the measure there.
        price: the oracle's price there, if the measure is a pool's price.
        low, high: below the first the rescue may fail, and above the second it may be larger.
        is_withdrawn: it is the cash from which the order takes its funds.
    """

    loss: str
    calls: tuple[Call, ...]
    measure: Callable[[Sequence[bytes]], float]
    block: int
    simulated: float
    price: float = 0
    low: float = 0
    high: float = math.inf
    is_withdrawn: bool = False

    def at(self, block: int, outputs: Mapping[Call, bytes], price: float) -> float:
        """Return the measure at a reading and its oracle price, unless the simulation is newer."""
        if block < self.block or not all(call in outputs for call in self.calls):
            return self.simulated
        value = self.measure([outputs[call] for call in self.calls])
        return value * self.price / price if self.price and price else value

    def for_cash(self, usable: int, wanted: int) -> Liquidity:
        """Return the range of some cash, of which a simulation could use a part of `wanted`."""
        if usable >= wanted:
            return replace(self, low=min(usable, self.simulated * 0.99))
        # Wide steps bound the number of simulations while scarce cash changes with every block.
        high = min(max(2 * self.simulated, wanted / 10), wanted - 1)
        high = high if high > self.simulated else math.inf
        return replace(self, low=min(usable, self.simulated * 0.9), high=high)

    def for_swap(self, cost_ppm: int, slippage_ppm: int, *, is_partial: bool) -> Liquidity:
        """Return the range of a pool's price, at which a swap had a cost against the oracle."""
        bound = self.simulated * (PPM + cost_ppm) / (PPM + slippage_ppm)
        if cost_ppm >= slippage_ppm:
            return replace(self, high=max(bound, self.simulated))
        high = self.simulated * _BETTER_PRICE if is_partial else math.inf
        return replace(self, low=bound, high=high)


def compare(
    measures: Sequence[Liquidity],
    block: int,
    outputs: Mapping[Call, bytes],
    price: float,
    spent: int = 0,
) -> tuple[str, bool]:
    """Return a clause if a reading shows a loss of liquidity, and whether it shows a gain.

    The asset units that the order itself has `spent` since the simulation are no loss of cash.
    """
    values = [(one, one.at(block, outputs, price)) for one in measures]
    losses = (one.loss for one, value in values if value + spent * one.is_withdrawn < one.low)
    return next(losses, ""), any(value > one.high for one, value in values)


def loss_text(name: str, loss: str) -> str:
    """Return the warning of a source whose last simulation no longer holds."""
    return f"a rescue with {name} may fail, because {loss} than at its last simulation"


async def read_liquidity(
    loss: str,
    calls: Sequence[Call],
    measure: Callable[[Sequence[bytes]], float],
    reader: BlockReader,
) -> Liquidity:
    """Take a measure at a reader's block, or raise `RemoteFault`."""
    simulated = measure(await reader(calls))
    return Liquidity(loss, tuple(calls), measure, reader.head.ref.number, simulated)


def has_pools(route: Route) -> bool:
    """Return whether a route swaps in pools whose state can be read."""
    inner = route.then if isinstance(route, UnwrapRoute) else route
    return isinstance(inner, UniswapRoute | UniswapV4Route)


async def read_pools(route: Route, size: int, price: float, reader: BlockReader) -> Liquidity:
    """Measure the price that a route with pools pays for a size; `price` is the oracle's.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    if isinstance(route, UnwrapRoute) and route.then is not None:
        route, size = route.then, 0  # the size is in units of another token
    assert isinstance(route, UniswapRoute | UniswapV4Route)
    hops = tuple(hops_of(route.path))
    if isinstance(route, UniswapV4Route):
        manager = route.deployment.manager
        calls = [call for hop in hops for call in uniswap_v4.state_reads(manager, hop)]
    else:
        factory = await read_factory(route.dex, reader)
        pools = await reader(
            [Call(factory, calldata("getPool(address,address,uint24)", *hop)) for hop in hops]
        )
        views = calldata("slot0()"), calldata("liquidity()")
        calls = [Call(pool[12:32].rjust(20, b"\0"), view) for pool in pools for view in views]
    if not _rate(hops, size, await reader(calls)):
        size = 0  # the liquidity begins beyond the current price, so only that price is known
    loss = "its pool pays less against the oracle's price"
    measured = await read_liquidity(loss, calls, partial(_rate, hops, size), reader)
    return replace(measured, price=price)


def _rate(hops: Sequence[Hop], size: float, outputs: Sequence[bytes]) -> float:
    """Return a sale's proceeds per unit if each pool's current liquidity held at every price."""
    rate = 1.0
    for hop, slot0, liquidity in zip(hops, outputs[::2], outputs[1::2], strict=True):
        if not (root_x96 := first_word(slot0) % 2**160):
            return 0
        side, sold = PoolSide.at(hop, root_x96, first_word(liquidity) % 2**128, 0), size * rate
        rate *= side.rate * (side.depth / (side.depth + sold) if sold else 1)
    return rate
