"""Define the routing graph. Nodes are places (chain, asset); edges are swap pools and bridge lanes.

    (1, USDC) ──pool──▶ (1, WETH)
        │ lane                 │ lane          a lane has a fee, latency quantiles, queue, cap,
        ▼                      ▼               halt flag, security class and verifier
    (10, USDC) ─pool──▶ (10, WETH)

All amounts are integers in 10**-decimals of their asset. An edge's output is rounded down as in its
contract, or further, so a plan never overstates it.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Context, Decimal
from typing import NamedTuple

from keeper.common.bridge_class import BridgeClass
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.route import pools as models
from keeper.route.ticks import TickState, sell

_HIGH_PRECISION = Context(prec=60)


class Place(NamedTuple):
    """An asset on a chain."""

    chain: ChainId
    asset: bytes


@dataclass(frozen=True, slots=True)
class SwapPool:
    """A pool of two assets on one chain; equal weights make it a constant-product pool.

    Args:
        chain, venue: the chain, and the pool's address (20 bytes).
        assets: 32-byte symbols.
        reserves: the reserve of each asset, both positive.
        fee_ppm: deducted from the input.
        weights: relative, as integers.
        latency_ms: the time until the swap is final.
    """

    chain: ChainId
    venue: bytes
    assets: tuple[bytes, bytes]
    reserves: tuple[int, int]
    fee_ppm: int
    weights: tuple[int, int] = (1, 1)
    latency_ms: int = 0


@dataclass(frozen=True, slots=True)
class TickSwap:
    """A Uniswap v3 pool at the address `venue`; `assets` are in the order of its tokens.

    `book` holds its price and the liquidity of each price range (tick).
    """

    chain: ChainId
    venue: bytes
    assets: tuple[bytes, bytes]
    book: TickState
    latency_ms: int = 0

    @property
    def fee_ppm(self) -> int:
        """Return the fee on the input."""
        return self.book.fee_ppm


@dataclass(frozen=True, slots=True)
class Lane:
    """One direction of one bridge for one asset.

    Args:
        bridge: address on the origin, 20 bytes.
        fee_fixed, fee_ppm: deducted from the input.
        p50_ms, p95_ms: recent quantiles of the time from sending to final delivery.
        capacity: the current maximum input, including the queue.
        queue: the amount already waiting, which uses up capacity.
        security: its trust model, such as canonical or multisig.
        verifier: the party that could compromise it; lanes that share a verifier fail together.
        curvature: an input x loses x²/(2·curvature) to slippage; 0 means no slippage.
        cursed: halted by the bridge itself or by a circuit breaker.
    """

    bridge: bytes
    origin: ChainId
    destination: ChainId
    asset: bytes
    fee_fixed: int
    fee_ppm: int
    p50_ms: int
    p95_ms: int
    capacity: int
    security: BridgeClass
    verifier: bytes
    queue: int = 0
    curvature: int = 0
    cursed: bool = False

    @property
    def available(self) -> int:
        """Return the remaining capacity."""
        return max(self.capacity - self.queue, 0)


PoolOrLane = SwapPool | TickSwap | Lane


@dataclass(frozen=True, slots=True)
class Edge:
    """One usable direction of a swap or a lane."""

    origin: Place
    destination: Place
    way: PoolOrLane

    @property
    def latency_ms(self) -> int:
        """Return the latency to plan with: the 95th percentile."""
        return self.way.p95_ms if isinstance(self.way, Lane) else self.way.latency_ms

    def key(self) -> tuple[object, ...]:
        """Return a sort key that all peers share."""
        kind = isinstance(self.way, Lane)
        name = self.way.bridge if isinstance(self.way, Lane) else self.way.venue
        return (self.origin, self.destination, kind, name)


@dataclass(frozen=True, slots=True)
class Graph:
    """The pools and lanes available for routing."""

    swaps: tuple[SwapPool | TickSwap, ...] = ()
    lanes: tuple[Lane, ...] = ()

    def places(self) -> tuple[Place, ...]:
        """Return every place, sorted."""
        places = {Place(swap.chain, asset) for swap in self.swaps for asset in swap.assets}
        for lane in self.lanes:
            places |= {Place(lane.origin, lane.asset), Place(lane.destination, lane.asset)}
        return tuple(sorted(places))


def edges_of(way: PoolOrLane) -> tuple[Edge, ...]:
    """Return the directions of a swap (two) or a lane (one)."""
    if isinstance(way, Lane):
        origin, destination = Place(way.origin, way.asset), Place(way.destination, way.asset)
        return (Edge(origin, destination, way),)
    first, second = (Place(way.chain, asset) for asset in way.assets)
    return Edge(first, second, way), Edge(second, first, way)


def fault_of(way: PoolOrLane) -> str:
    """Return why a pool or lane is invalid or unusable, or an empty string."""
    if not 0 <= way.fee_ppm < PPM:
        return "its fee rate is negative or at least 100 %"
    if isinstance(way, Lane):
        if way.fee_fixed < 0 or way.curvature < 0:
            return "its fixed fee or curvature is negative"
        return "no capacity left" if way.available <= way.fee_fixed else ""
    if isinstance(way, TickSwap):
        return "" if way.book.ranges() else "empty"
    return "" if min(*way.reserves, *way.weights) > 0 else "empty"


def max_input(edge: Edge, verifier_limits: Mapping[bytes, int]) -> int:
    """Return an edge's maximum input, given the verifiers' remaining limits."""
    if not isinstance(edge.way, Lane):
        return (1 << 255) - 1
    return min(edge.way.available, verifier_limits.get(edge.way.verifier, 1 << 255))


def output_for(edge: Edge, amount: int) -> int:
    """Return an edge's output for an input, rounded down and never above the contract's."""
    if amount <= 0:
        return 0
    way = edge.way
    if isinstance(way, Lane):
        out = amount - ceil_div(amount * way.fee_ppm, PPM) - way.fee_fixed
        if way.curvature:
            out -= ceil_div(amount * amount, 2 * way.curvature)
        return max(out, 0)
    input_index = 0 if edge.origin.asset == way.assets[0] else 1
    if isinstance(way, TickSwap):
        # Selling token 0 moves the pool's price down.
        return sell(way.book, amount, down=input_index == 0).amount_out
    reserve_in, reserve_out = way.reserves[input_index], way.reserves[1 - input_index]
    input_after_fee = amount * (PPM - way.fee_ppm)
    if way.weights[0] == way.weights[1]:
        return input_after_fee * reserve_out // (reserve_in * PPM + input_after_fee)
    power = _HIGH_PRECISION.divide(
        Decimal(way.weights[input_index]), Decimal(way.weights[1 - input_index])
    )
    ratio = _HIGH_PRECISION.divide(
        Decimal(reserve_in * PPM), Decimal(reserve_in * PPM + input_after_fee)
    )
    remaining_share = _HIGH_PRECISION.power(ratio, power)
    bought_share = _HIGH_PRECISION.subtract(Decimal(1), remaining_share)
    return max(int(_HIGH_PRECISION.multiply(Decimal(reserve_out), bought_share)) - 1, 0)


def solver_model_of(
    way: PoolOrLane, index: dict[Place, int], group: int, limit: int
) -> models.Pool:
    """Return the optimiser's model of a swap or a lane, without the lane's fixed fee.

    Omitting the fee only raises the optimiser's upper bound on the output. The fee is deducted when
    the integer amounts are computed. `index` numbers the places. For a lane, `group` is the index
    of its verifier's limit (-1 for none), and `limit` is its capacity. The optimiser's `gamma` is
    one minus the fee.
    """
    if isinstance(way, Lane):
        edge = edges_of(way)[0]
        return models.BridgePool(
            tokens=(index[edge.origin], index[edge.destination]),
            gain=(PPM - way.fee_ppm) / PPM,
            capacity=float(limit),
            curvature=float(way.curvature) if way.curvature else float("inf"),
            group=group,
        )
    first, second = (index[Place(way.chain, asset)] for asset in way.assets)
    if isinstance(way, TickSwap):
        book = way.book
        gamma = (PPM - book.fee_ppm) / PPM
        return models.ConcentratedPool((first, second), book.price, book.ranges(), gamma)
    reserves = (float(way.reserves[0]), float(way.reserves[1]))
    gamma = (PPM - way.fee_ppm) / PPM
    if way.weights[0] == way.weights[1]:
        return models.ConstantProduct((first, second), reserves, gamma)
    weights = (float(way.weights[0]), float(way.weights[1]))
    return models.WeightedPool((first, second), reserves, weights, gamma)
