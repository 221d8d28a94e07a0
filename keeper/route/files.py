"""Read and write a routing graph of swap pools and bridge lanes as JSON, for `keeper route`.

    {"swaps": [{"chain", "venue", "assets", "reserves", "fee_ppm", "weights"?, "latency_ms"?},
               {"chain", "venue", "assets", "fee_ppm", "spacing", "sqrt_price", "tick",
                "liquidity", "ticks": [[tick, net], …], "words": [first, last], "latency_ms"?}],
     "lanes": [{"bridge", "origin", "destination", "asset", "fee_fixed", "fee_ppm", "p50_ms",
                "p95_ms", "capacity", "security", "verifier", "queue"?, "curvature"?, "cursed"?}]}

"?" marks an optional key. Addresses and verifiers are hex, and assets are symbols. "venue" is a
pool's address, and "security" a trust model: canonical, optimistic, bonded or multisig.

A "cursed" lane is halted. An input x loses x²/(2·curvature) to slippage. For a Uniswap v3 pool,
"net" is a tick's liquidityNet, and "words" the range of its tick bitmap that was read. "queue" is
the amount that already waits on a lane.
"""

from pathlib import Path
from typing import Any

from keeper.common.bridge_class import BridgeClass
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_bytes
from keeper.common.storage.files import finite_number, parse_json, read_text
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.route.graph import Graph, Lane, Place, SwapPool, TickSwap
from keeper.route.ticks import TickState

MAX_BYTES = 1 << 26
"""The size limit of a graph file, enough for several hundred thousand pools and lanes."""


def read_graph(path: Path) -> Graph:
    """Return the graph of a file.

    Raises:
        ConfigError: it cannot be read, or is not a graph.
    """
    try:
        text = read_text(path, MAX_BYTES)
    except OSError as error:
        raise ConfigError(f"cannot be read: {error.strerror}", where=str(path)) from error
    except ValueError as error:
        raise ConfigError(f"cannot be read: {error}", where=str(path)) from error
    return parse_graph(text, str(path))


def parse_graph(text: str, where: str) -> Graph:
    """Return the graph of a JSON text.

    Raises:
        ConfigError: the text is not a graph.
    """
    try:
        raw = parse_json(text, finite_number)
        return Graph(
            tuple(_swap(row) for row in raw.get("swaps", ())),
            tuple(_lane(row) for row in raw.get("lanes", ())),
        )
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise ConfigError(
            f"not a routing graph: {type(error).__name__} {error}",
            where=where,
            remedy="see docs/explanation/routing.md for the fields",
        ) from error


def lane_to_json(lane: Lane) -> dict[str, Any]:
    """Return a lane as `parse_graph` reads it."""
    return {
        "bridge": "0x" + lane.bridge.hex(),
        "origin": lane.origin,
        "destination": lane.destination,
        "asset": symbol_text(lane.asset),
        "fee_fixed": lane.fee_fixed,
        "fee_ppm": lane.fee_ppm,
        "p50_ms": lane.p50_ms,
        "p95_ms": lane.p95_ms,
        "capacity": str(lane.capacity),
        "security": lane.security.name.lower(),
        "verifier": "0x" + lane.verifier.hex(),
        "queue": str(lane.queue),
        "curvature": str(lane.curvature),
        "cursed": lane.cursed,
    }


def swap_to_json(swap: SwapPool | TickSwap) -> dict[str, Any]:
    """Return a pool as `parse_graph` reads it."""
    first, second = (symbol_text(asset) for asset in swap.assets)
    row: dict[str, Any] = {
        "chain": swap.chain,
        "venue": "0x" + swap.venue.hex(),
        "assets": [first, second],
        "fee_ppm": swap.fee_ppm,
        "latency_ms": swap.latency_ms,
    }
    if isinstance(swap, SwapPool):
        weights = [str(weight) for weight in swap.weights]
        return row | {"reserves": [str(reserve) for reserve in swap.reserves], "weights": weights}
    state = swap.book
    return row | {
        "spacing": state.spacing,
        "sqrt_price": str(state.sqrt_price),
        "tick": state.tick,
        "liquidity": str(state.liquidity),
        "ticks": [[tick, str(net)] for tick, net in state.initialized_ticks],
        "words": [state.first_word, state.last_word],
    }


def parse_place(text: str) -> Place:
    """Return the place written as chain:SYMBOL.

    Raises:
        ConfigError: the text is something else.
    """
    chain, _, asset = text.partition(":")
    try:
        return Place(ChainId(int(chain)), symbol(asset))
    except ValueError as error:
        raise ConfigError(f"{text!r} is not a place; write chain:SYMBOL, as 1:USDC") from error


def place_text(place: Place) -> str:
    """Return a place as `parse_place` reads it."""
    return f"{place.chain}:{symbol_text(place.asset)}"


def _integer(value: Any) -> int:
    """Return a number that fits an EVM word, and therefore also the optimiser's floats."""
    number = int(value)
    if abs(number) >> 256:
        raise ValueError("a number has more than 256 bits")
    return number


def _pair(row: dict[str, Any], name: str) -> tuple[int, int]:
    first, second = map(_integer, row[name])
    return first, second


def _swap(row: dict[str, Any]) -> SwapPool | TickSwap:
    first, second = row["assets"]
    identity = (
        ChainId(_integer(row["chain"])),
        read_bytes(row["venue"], 20),
        (symbol(first), symbol(second)),
    )
    if "ticks" in row:
        return TickSwap(*identity, _tick_state(row), _integer(row.get("latency_ms", 0)))
    return SwapPool(
        *identity,
        _pair(row, "reserves"),
        _integer(row["fee_ppm"]),
        _pair(row, "weights") if "weights" in row else (1, 1),
        _integer(row.get("latency_ms", 0)),
    )


def _tick_state(row: dict[str, Any]) -> TickState:
    return TickState(
        _integer(row["spacing"]),
        _integer(row["fee_ppm"]),
        _integer(row["sqrt_price"]),
        _integer(row["tick"]),
        _integer(row["liquidity"]),
        tuple((_integer(tick), _integer(net)) for tick, net in row["ticks"]),
        *_pair(row, "words"),
    )


def _boolean(value: Any) -> bool:
    """Return a JSON boolean, which may also be written as text or as 0 or 1."""
    text = str(value).strip().lower()
    if text not in ("true", "1", "false", "0", "none", ""):
        raise ValueError(f"{value!r} is neither true nor false")
    return text in ("true", "1")


def _lane(row: dict[str, Any]) -> Lane:
    return Lane(
        read_bytes(row["bridge"], 20),
        ChainId(_integer(row["origin"])),
        ChainId(_integer(row["destination"])),
        symbol(row["asset"]),
        _integer(row["fee_fixed"]),
        _integer(row["fee_ppm"]),
        _integer(row["p50_ms"]),
        _integer(row["p95_ms"]),
        _integer(row["capacity"]),
        BridgeClass[str(row["security"]).upper()],
        read_bytes(row["verifier"], 32),
        _integer(row.get("queue", 0)),
        _integer(row.get("curvature", 0)),
        _boolean(row.get("cursed", False)),
    )
