"""`keeper route pools`: read Uniswap v3 pools as rows of a graph file.

A graph file lists the swap pools and bridges that `keeper route quote` may use. A swap's `venue` is
its pool's address, and its `book` is the pool's liquidity by tick.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

import typer

from keeper.bridges.reader import read_ticks
from keeper.chain.port import BlockRef, Chain
from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import duration_option
from keeper.cli.common.output import Home, JsonFlag, print_json, print_table
from keeper.common.abi import calldata, decode_output
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.hex_input import read_address
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, symbol_text
from keeper.route.files import lane_to_json, read_graph, swap_to_json
from keeper.route.graph import Graph, TickSwap
from keeper.settings import config, network
from keeper.settings.network import ChainSpec, NetworkSpec


@asynchronous
async def pools(
    pool: Annotated[list[str], typer.Option(help="A pool, as chain:0x…; may be repeated.")],
    home: Home = Path(),
    graph: Annotated[
        Path | None, typer.Option(help="A graph file to extend, such as that of `route lanes`.")
    ] = None,
    latency_s: Annotated[int, duration_option("Time until a swap is final.", "--latency")] = 15,
    as_json: JsonFlag = False,
) -> None:
    """Read Uniswap v3 pools at the newest block; their tokens must be the network's.

    With --json this is a graph file for `keeper route quote --graph`.
    """
    settings = config.load(home.resolve())
    spec = network.load(settings.network_file)
    pool_addresses = [_parse_pool(text, spec, settings) for text in pool]
    old_graph = Graph() if graph is None else read_graph(graph)
    session = session_of(settings)
    clients = session.chains(chain.id for chain, _ in pool_addresses)
    new_swaps = await session.step(lambda: read_pools(clients, pool_addresses, latency_s * 1000))
    if as_json:
        new_keys = {(swap.chain, swap.venue) for swap in new_swaps}
        old_swaps = [swap for swap in old_graph.swaps if (swap.chain, swap.venue) not in new_keys]
        swaps = [swap_to_json(swap) for swap in (*old_swaps, *new_swaps)]
        print_json({"swaps": swaps, "lanes": [lane_to_json(lane) for lane in old_graph.lanes]})
        return
    rows = [
        (
            "0x" + swap.venue.hex(),
            swap.chain,
            "/".join(symbol_text(asset) for asset in swap.assets),
            f"{swap.fee_ppm} ppm",
            len(swap.book.initialized_ticks),
            swap.book.tick,
        )
        for swap in new_swaps
    ]
    print_table(("pool", "chain", "assets", "fee", "ticks with liquidity", "tick now"), rows)


def _parse_pool(text: str, spec: NetworkSpec, settings: config.Config) -> tuple[ChainSpec, bytes]:
    chain, _, pool = with_chain_ids(text).partition(":")
    try:
        location = spec.chain(ChainId(int(chain))), read_address(pool)
    except (KeyError, ValueError) as error:
        raise ConfigError(
            f"{text!r} is not a pool on a chain of this network",
            where="--pool",
            remedy="write chain:0x…, as 1:0x88e6…5640",
        ) from error
    if location[0].id not in settings.endpoints:
        raise ConfigError(
            f"no endpoint for chain {chain}", where="keeper.toml", remedy=f"add [chains.{chain}]"
        )
    return location


async def read_pools(
    chains: Mapping[ChainId, Chain],
    pool_addresses: Sequence[tuple[ChainSpec, bytes]],
    latency_ms: int,
) -> tuple[TickSwap, ...]:
    """Read pools at the newest block of each chain.

    Raises:
        ConfigError: a pool trades a token that is not in the network descriptor.
        RemoteFault: a chain cannot be read, or the address is not a Uniswap v3 pool.
    """
    heads: dict[ChainId, BlockRef] = {}
    for chain_id, chain in chains.items():
        heads[chain_id] = (await chain.head()).ref
    swaps = []
    for spec, pool in pool_addresses:
        chain, block = chains[spec.id], heads[spec.id]
        ticks = await read_ticks(chain, pool, block)
        first, second = [
            await _asset(chain, spec, pool, name, block) for name in ("token0", "token1")
        ]
        swaps.append(TickSwap(spec.id, pool, (first, second), ticks, latency_ms))
    return tuple(swaps)


async def _asset(chain: Chain, spec: ChainSpec, pool: bytes, name: str, at: BlockRef) -> bytes:
    raw = await chain.call(pool, calldata(f"{name}()"), at)
    try:
        (text,) = decode_output(("address",), raw)
    except ValueError as error:
        where = f"0x{pool.hex()} on chain {chain.id}"
        raise RemoteFault(where, Reason.REVERTED, f"it does not answer {name}()") from error
    token = bytes.fromhex(text.removeprefix("0x"))
    for network_token in spec.tokens:
        if network_token.address == token:
            return network_token.asset
    raise ConfigError(
        f"pool 0x{pool.hex()} trades {text}, no token of chain {spec.id}",
        where="network.json",
        remedy="routes can use only the network's tokens",
    )
