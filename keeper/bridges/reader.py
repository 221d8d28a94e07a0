"""Read Uniswap v3 pools and bridge lanes from chains, for the route planner's graph.

    slot0, liquidity, spacing, fee ─▶ tick bitmap words around the price ─▶ ticks ─▶ TickState
    a bridge's reads for a crossing ─▶ each at its chain's head ─▶ LaneTerms ─▶ Lane

All reads of a pool are pinned to one block hash, and the result is checked to be a valid pool
state. Only a window of ticks is read, so a quoted sale stops at the window's edge.

A tick is Uniswap's price step.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from keeper.bridges.port import Bridge, BridgeRead, Crossing, LaneTerms, build_lane
from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef, Call, Chain, Level
from keeper.common.abi import calldata, decode_output
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.route.congestion import LaneHistory, with_observations
from keeper.route.graph import Lane
from keeper.route.ticks import MAX_INITIALIZED_TICKS, MAX_TICK, MIN_TICK, TickState

TICK_WINDOW = 13_864
"""Ticks to read on either side of the price: 1.0001**13,864 is a factor of four in price."""
_TICKS_PER_WORD = 256
_CALLS_PER_REQUEST = 256
_POOL_READS = (
    ("slot0()", ("uint160", "int24", "uint16", "uint16", "uint16", "uint8", "bool")),
    ("liquidity()", ("uint128",)),
    ("tickSpacing()", ("int24",)),
    ("fee()", ("uint24",)),
)
_TICK_INFO_TYPES = ("uint128", "int128", "uint256", "uint256", "int56", "uint160", "uint32", "bool")

ChainFaults = dict[ChainId, RemoteFault]
"""Why chains could not be read. A reader that continues without a chain adds it here."""


async def read_ticks(
    chain: Chain,
    pool: bytes,
    at: BlockRef,
    window: int = TICK_WINDOW,
    max_ticks: int = MAX_INITIALIZED_TICKS,
) -> TickState:
    """Return a Uniswap v3 pool's state at a block.

    Raises:
        RemoteFault: the chain cannot be read, or the contract is not such a pool.
    """
    pool_replies = await _calls(chain, [Call(pool, calldata(name)) for name, _ in _POOL_READS], at)
    try:
        (price, tick, *_), (liquidity,), (spacing,), (fee,) = (
            decode_output(types, data)
            for (_, types), data in zip(_POOL_READS, pool_replies, strict=True)
        )
        if spacing <= 0:
            raise ValueError(f"its tick spacing is {spacing}")
        first_word = max(tick - window, MIN_TICK) // spacing // _TICKS_PER_WORD
        last_word = min(tick + window, MAX_TICK) // spacing // _TICKS_PER_WORD
        word_indices = range(first_word, last_word + 1)
        reads = [
            Call(pool, calldata("tickBitmap(int16)", word_index)) for word_index in word_indices
        ]
        bitmaps = [decode_output(("uint256",), data)[0] for data in await _calls(chain, reads, at)]
        ticks = [
            (word_index * _TICKS_PER_WORD + bit) * spacing
            for word_index, bits in zip(word_indices, bitmaps, strict=True)
            for bit in range(_TICKS_PER_WORD)
            if bits >> bit & 1
        ]
        if len(ticks) > max_ticks:
            raise ValueError(
                f"it has {len(ticks)} initialized ticks, above the limit of {max_ticks}"
            )
        reads = [Call(pool, calldata("ticks(int24)", tick)) for tick in ticks]
        net_liquidity = [
            decode_output(_TICK_INFO_TYPES, data)[1] for data in await _calls(chain, reads, at)
        ]
        initialized_ticks = tuple(zip(ticks, net_liquidity, strict=True))
        return TickState(
            spacing, fee, price, tick, liquidity, initialized_ticks, first_word, last_word
        )
    except ValueError as error:
        source = f"0x{pool.hex()} on chain {chain.id}"
        raise RemoteFault(source, Reason.REVERTED, f"no Uniswap v3 pool: {error}") from error


def causes_of(faults: ChainFaults) -> str:
    """Return the faults as one text."""
    return "; ".join(map(str, faults.values())) or "no endpoint is configured"


async def read_all(
    chains: Mapping[ChainId, Chain],
    reads: Sequence[BridgeRead],
    heads: Mapping[ChainId, BlockRef],
    faults: ChainFaults,
) -> list[bytes | None]:
    """Return the results in order, with one batch per chain at its head.

    A result is empty if the call reverted, and None if its chain has no head here or does not
    answer. One chain that is down does not hide the others.
    """
    results: list[bytes | None] = [None] * len(reads)

    async def read_chain(chain: ChainId) -> None:
        indices = [index for index, read in enumerate(reads) if read.chain == chain]
        try:
            replies = await _calls(
                chains[chain], [reads[index].call for index in indices], heads[chain]
            )
        except RemoteFault as fault:
            faults[chain] = fault
            return
        for index, reply in zip(indices, replies, strict=True):
            results[index] = reply

    readable = sorted({read.chain for read in reads} & heads.keys())
    await gather([partial(read_chain, chain) for chain in readable])
    return results


async def read_heads(
    chains: Mapping[ChainId, Chain], faults: ChainFaults, level: Level = Level.UNSAFE
) -> dict[ChainId, BlockRef]:
    """Return the head of each chain that answers; `Level.UNSAFE` is JSON-RPC's `latest`."""
    heads: dict[ChainId, BlockRef] = {}

    async def read_head(chain: ChainId) -> None:
        # After a timeout, an endpoint that has become slow gets more time.
        for is_last in (False, True):
            try:
                heads[chain] = (await chains[chain].head(level)).ref
                return
            except RemoteFault as fault:
                if is_last:
                    faults[chain] = fault

    await gather([partial(read_head, chain) for chain in sorted(chains)])
    return dict(sorted(heads.items()))


async def read_terms(
    chains: Mapping[ChainId, Chain],
    routes: Sequence[tuple[Bridge, Crossing]],
    heads: Mapping[ChainId, BlockRef],
    faults: ChainFaults,
) -> list[LaneTerms | None]:
    """Return the terms of crossings at these heads, or None where a chain cannot be asked."""
    reads = [bridge.quote_reads(crossing) for bridge, crossing in routes]
    replies = await read_all(
        chains, [read for lane_reads in reads for read in lane_reads], heads, faults
    )
    terms: list[LaneTerms | None] = []
    for (bridge, crossing), lane_reads in zip(routes, reads, strict=True):
        lane_replies, replies = replies[: len(lane_reads)], replies[len(lane_reads) :]
        answered = [reply for reply in lane_replies if reply is not None]
        terms.append(
            bridge.quoted(crossing, answered) if len(answered) == len(lane_reads) else None
        )
    return terms


async def read_lanes(
    chains: Mapping[ChainId, Chain],
    bridges: Sequence[Bridge],
    history: Mapping[tuple[bytes, Crossing], LaneHistory] | None = None,
) -> tuple[tuple[Lane, LaneTerms], ...]:
    """Return every lane of some bridges with its terms, read at the chains' heads.

    Args:
        chains: all chains that the bridges connect.
        bridges: the bridges to read.
        history: the observed history of lanes, by address and crossing.

    Raises:
        RemoteFault: a chain cannot be read.
    """
    routes = [(bridge, crossing) for bridge in bridges for crossing in bridge.crossings()]
    heads = {chain: (await client.head()).ref for chain, client in chains.items()}
    faults: ChainFaults = {}
    lanes = []
    for (bridge, crossing), terms in zip(
        routes, await read_terms(chains, routes, heads, faults), strict=True
    ):
        if terms is None:
            source = f"chains {crossing.origin} and {crossing.destination}"
            detail = f"cannot read {bridge.name}'s contracts: {causes_of(faults)}"
            raise RemoteFault(source, Reason.ENDPOINT_DOWN, detail)
        lane = build_lane(bridge, crossing, terms)
        lane_history = (history or {}).get((lane.bridge, crossing), LaneHistory())
        lanes.append((with_observations(lane, lane_history), terms))
    return tuple(lanes)


async def _calls(chain: Chain, calls: Sequence[Call], at: BlockRef) -> list[bytes]:
    """Return the answers; an empty one where a call reverted."""
    outputs: list[bytes] = []
    for start in range(0, len(calls), _CALLS_PER_REQUEST):
        simulations = await chain.calls(calls[start : start + _CALLS_PER_REQUEST], at)
        outputs += [simulation.output if simulation.ok else b"" for simulation in simulations]
    return outputs
