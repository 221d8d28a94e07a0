"""`keeper route pools`: read Uniswap v3 pools as rows of a graph file.

A graph file lists the swap pools and bridges that `keeper route quote` may use.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

import trio
import typer

from keeper.bridges.reader import read_ticks
from keeper.chain.evm.connect import with_chains
from keeper.chain.port import BlockRef, Chain, Level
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


def pools(
    pool: Annotated[list[str], typer.Option(help="A pool, as chain:0x…; may be repeated.")],
    home: Home = Path(),
    graph: Annotated[
        Path | None, typer.Option(help="A graph file to extend, such as that of `route lanes`.")
    ] = None,
    latency_s: Annotated[
        int, typer.Option("--latency", min=0, help="Seconds until a swap is final.")
    ] = 15,
    as_json: JsonFlag = False,
) -> None:
    """Read Uniswap v3 pools at a final block; their tokens must be the network's.

    With --json this is a graph file for `keeper route quote --graph`.
    """
    settings = config.load(home.resolve())
    spec = network.load(settings.network_file)
    wanted = [_place(text, spec, settings) for text in pool]
    known = Graph() if graph is None else read_graph(graph)
    found = trio.run(_read, settings, wanted, latency_s * 1000)
    if as_json:
        here = {(swap.chain, swap.venue) for swap in found}
        kept = [swap for swap in known.swaps if (swap.chain, swap.venue) not in here]
        swaps = [swap_to_json(swap) for swap in (*kept, *found)]
        print_json({"swaps": swaps, "lanes": [lane_to_json(lane) for lane in known.lanes]})
        return
    rows = [
        (
            "0x" + swap.venue.hex(),
            swap.chain,
            "/".join(symbol_text(asset) for asset in swap.assets),
            f"{swap.fee_ppm} ppm",
            len(swap.book.crossings),
            swap.book.tick,
        )
        for swap in found
    ]
    print_table(("pool", "chain", "assets", "fee", "ticks with liquidity", "tick now"), rows)


def _place(text: str, spec: NetworkSpec, settings: config.Config) -> tuple[ChainSpec, bytes]:
    chain, _, venue = text.partition(":")
    try:
        found = spec.chain(ChainId(int(chain))), read_address(venue)
    except (KeyError, ValueError) as error:
        raise ConfigError(
            f"{text!r} is not a pool on a chain of this network",
            where="--pool",
            remedy="write chain:0x…, as 1:0x88e6…5640",
        ) from error
    if found[0].id not in settings.endpoints:
        raise ConfigError(
            f"no endpoint for chain {chain}", where="keeper.toml", remedy=f"add [chains.{chain}]"
        )
    return found


async def _read(
    settings: config.Config, wanted: Sequence[tuple[ChainSpec, bytes]], latency_ms: int
) -> tuple[TickSwap, ...]:
    names = {spec.id for spec, _ in wanted}
    endpoints = {name: settings.endpoints[name] for name in sorted(names)}
    return await with_chains(endpoints, lambda chains: read_pools(chains, wanted, latency_ms))


async def read_pools(
    chains: Mapping[ChainId, Chain],
    wanted: Sequence[tuple[ChainSpec, bytes]],
    latency_ms: int,
) -> tuple[TickSwap, ...]:
    """Read pools at the latest finalized block of each chain.

    Raises:
        ConfigError: a pool trades a token that is not in the network descriptor.
        RemoteFault: a chain cannot be read, or the address is not a Uniswap v3 pool.
    """
    at: dict[ChainId, BlockRef] = {}
    for name, chain in chains.items():
        at[name] = (await chain.head(Level.FINAL)).ref
    found = []
    for spec, venue in wanted:
        chain, block = chains[spec.id], at[spec.id]
        book = await read_ticks(chain, venue, block)
        first, second = [
            await _asset(chain, spec, venue, name, block) for name in ("token0", "token1")
        ]
        found.append(TickSwap(spec.id, venue, (first, second), book, latency_ms))
    return tuple(found)


async def _asset(chain: Chain, spec: ChainSpec, venue: bytes, name: str, at: BlockRef) -> bytes:
    raw = await chain.call(venue, calldata(f"{name}()"), at)
    try:
        (text,) = decode_output(("address",), raw)
    except ValueError as error:
        where = f"0x{venue.hex()} on chain {chain.id}"
        raise RemoteFault(where, Reason.REVERTED, f"it names no {name}") from error
    token = bytes.fromhex(text.removeprefix("0x"))
    for one in spec.tokens:
        if one.address == token:
            return one.asset
    raise ConfigError(
        f"pool 0x{venue.hex()} trades {text}, no token of chain {spec.id}",
        where="network.json",
        remedy="routes can use only the network's tokens",
    )
