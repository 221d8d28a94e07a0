"""Read the price gap that a venue's pool must cover in each market, from network.json."""

from collections.abc import Mapping
from functools import lru_cache

import msgspec

from keeper.settings.network import ChainSpec

ASSUMED_GAP_PPM = 500_000
"""The default of all releases. Contracts before version 4 do not publish their own."""


def gap_ppm(spec: ChainSpec, market: bytes) -> int:
    """Return the `gap_ppm` with which a chain's venue was deployed for a market."""
    return _published(spec.arguments).get(market, ASSUMED_GAP_PPM)


@lru_cache(maxsize=64)
def _published(arguments: str) -> Mapping[bytes, int]:
    # This is the released layout of `Arguments` and `NewMarket` in network/deploy/creation.py.
    if not arguments:
        return {}
    _, _, _, markets, *_ = msgspec.msgpack.decode(bytes.fromhex(arguments.removeprefix("0x")))
    return {market: gap for market, _, _, gap, *_ in markets}
