"""`kind = "morpho_blue"` of `[venues.NAME]`: every market of Morpho Blue on a chain.

blue              its contract
oracle            an AaveOracle: what the loans' tokens and the coin cost in dollars
coin              address of the wrapped native coin
dollar            a token that most pools have on one side, if any
router, quoter    of Uniswap v3
"""

from dataclasses import dataclass

from keeper.chain.port import Call as Read
from keeper.chain.port import Chain
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.venues import uniswap_v3
from keeper.venues.collateral_sales import open_sales
from keeper.venues.kind import Kind, Row, address_of
from keeper.venues.morpho_blue.venue import MorphoVenue
from keeper.venues.port import outputs
from keeper.venues.tokens import price_read


@dataclass(frozen=True, slots=True)
class MorphoSpec:
    """A deployment as configured."""

    blue: bytes
    oracle: bytes
    coin: bytes
    dollar: bytes
    dex: uniswap_v3.Dex


def parse(chain: ChainId, row: Row) -> MorphoSpec:
    """Return the section as a spec.

    Raises:
        ValueError: a value is no address.
    """
    blue, oracle, coin, router, quoter = (
        address_of(row[key]) for key in ("blue", "oracle", "coin", "router", "quoter")
    )
    dollar = address_of(row["dollar"]) if row.get("dollar") else b""
    return MorphoSpec(blue, oracle, coin, dollar, uniswap_v3.Dex(chain, router, quoter))


async def open_morpho(what: MorphoSpec, chain: Chain, keeper: bytes) -> MorphoVenue:
    """Return the venue.

    Raises:
        RemoteFault: the chain cannot be asked.
        ValueError: a contract is something else, or the oracle has no price of the coin.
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
    between = [feed for feed in (what.coin, what.dollar) if feed]
    sales = await open_sales(chain, what.dex, between)
    return MorphoVenue(chain, what.blue, what.oracle, what.coin, sales, keeper)


KIND = Kind(
    "all markets of Morpho Blue on a chain",
    frozenset({"blue", "oracle", "coin", "router", "quoter"}),
    frozenset({"dollar"}),
    parse,
    open_morpho,
)
