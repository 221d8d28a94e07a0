"""`kind = "morpho_blue"`: the markets of Morpho Blue on one chain.

docs/reference/venues.md describes the keys.
"""

from dataclasses import dataclass, field, replace
from typing import Any

from keeper.chain.port import Call as Read
from keeper.chain.port import Chain
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.venues import uniswap_v3
from keeper.venues.collateral_sales import Sales, with_router_version
from keeper.venues.kind import Kind, Row, address_of
from keeper.venues.morpho_blue.markets import MorphoContracts
from keeper.venues.morpho_blue.venue import MorphoVenue
from keeper.venues.port import outputs
from keeper.venues.routes.sources import sources_of
from keeper.venues.tokens import price_read


@dataclass(frozen=True, slots=True)
class MorphoSpec(MorphoContracts):
    """A parsed section; `routes` is its table of optional sale routes."""

    routes: Row = field(default_factory=dict, compare=False)


def parse(chain: ChainId, row: Row) -> MorphoSpec:
    """Return the section as a spec.

    Raises:
        ValueError: a value is not an address, or not a market id.
    """
    blue, oracle, coin, router, quoter = (
        address_of(row[key]) for key in ("blue", "oracle", "coin", "router", "quoter")
    )
    dollar, factory = (
        address_of(row[key]) if row.get(key) else b"" for key in ("dollar", "pre_liquidations")
    )
    markets = frozenset(map(_market_id, _listed(row, "markets")))
    vaults = tuple(map(address_of, _listed(row, "vaults")))
    dex, routes = uniswap_v3.Dex(chain, router, quoter), row.get("routes", {})
    sources_of(dex, routes)
    return MorphoSpec(blue, oracle, coin, dollar, dex, markets, vaults, factory, routes)


def _listed(row: Row, key: str) -> list[Any]:
    """Return a list, or a comma-separated text as `--set` gives it."""
    value = row.get(key)
    if value is not None and not value:
        raise ValueError(f"{key} is empty; leave the key out to serve every market")
    return [part.strip() for part in value.split(",")] if isinstance(value, str) else value or []


def _market_id(text: Any) -> bytes:
    digits = str(text).lower().removeprefix("0x")
    if len(digits) != 64 or digits.strip("0123456789abcdef"):
        raise ValueError(f"{text!r} is not a market id, which is 0x and 64 hex digits")
    return bytes.fromhex(digits)


async def open_morpho(what: MorphoSpec, chain: Chain, keeper: bytes) -> MorphoVenue:
    """Return the venue.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: a contract is something else, or the oracle does not price the native token.
    """
    reads = [
        Read(what.blue, calldata("isIrmEnabled(address)", bytes(20))),
        price_read(what.oracle, what.coin),
    ]
    enabled, price = await outputs(chain, reads, (await chain.head()).ref)
    if len(enabled) != 32:
        raise ValueError(f"0x{what.blue.hex()} does not answer as Morpho Blue")
    if not int.from_bytes(price, "big"):
        raise ValueError(f"oracle 0x{what.oracle.hex()} has no price of 0x{what.coin.hex()}")
    dex = await with_router_version(chain, what.dex)
    hubs = [token for token in (what.coin, what.dollar) if token]
    sales = Sales(dex, hubs, optional=sources_of(dex, what.routes))
    return MorphoVenue(chain, replace(what, dex=dex), sales)


KIND = Kind(
    "all markets of Morpho Blue on a chain",
    frozenset({"blue", "oracle", "coin", "router", "quoter"}),
    frozenset({"dollar", "markets", "vaults", "pre_liquidations", "routes"}),
    parse,
    open_morpho,
)
