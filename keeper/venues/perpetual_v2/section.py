"""Parse and open a venue of `kind = "perp_v2"` in keeper.toml: a Perpetual Protocol v2 market."""

from dataclasses import dataclass
from typing import Annotated

from keeper.chain.port import Call as Read
from keeper.chain.port import Chain
from keeper.common.abi import calldata
from keeper.common.sections import Section, about
from keeper.common.units import ChainId, symbol
from keeper.venues.kind import Kind, address_of
from keeper.venues.perpetual_v2 import calls as perp_v2
from keeper.venues.perpetual_v2.venue import PerpVenue
from keeper.venues.port import outputs

FEED_DECIMALS = 8


@dataclass(frozen=True, slots=True)
class PerpSpec:
    """A market as configured; the feed prices the chain's native token."""

    market: perp_v2.PerpMarket
    coin_feed: bytes
    keep_positions: bool = False


class PerpSection(Section, frozen=True):
    """One market of Perpetual Protocol v2."""

    clearing: Annotated[str, about("The ClearingHouse.")]
    balance: Annotated[str, about("The AccountBalance.")]
    config: Annotated[str, about("The ClearingHouseConfig.")]
    base: Annotated[str, about("The market's base token.")]
    market: Annotated[str, about("The market's symbol, such as ETH-USD.")]
    coin_feed: Annotated[str, about("A feed of the native token in dollars, with 8 decimals.")]
    keep_positions: Annotated[
        bool, about("True takes liquidated positions over. The keeper does not close them.")
    ] = False


def parse(chain: ChainId, section: PerpSection) -> PerpSpec:
    """Return the section as a spec.

    Raises:
        ValueError: a value is impossible.
    """
    texts = section.clearing, section.balance, section.config, section.base
    clearing, balance, config, base = map(address_of, texts)
    market = perp_v2.PerpMarket(chain, clearing, balance, config, base, symbol(section.market))
    return PerpSpec(market, address_of(section.coin_feed), section.keep_positions)


def _missing_choice(spec: PerpSpec) -> str:
    if spec.keep_positions:
        return ""
    return (
        "a liquidator takes the position over, and the keeper does not close it; to carry its price"
        " risk, set `keep_positions = true`"
    )


async def open_perp(spec: PerpSpec, chain: Chain, keeper: bytes) -> PerpVenue:
    """Return the venue; its margin and penalty ratios are read with each examined block.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: `coin_feed` is not a price feed with 8 decimals.
    """
    reads = [Read(spec.coin_feed, calldata("decimals()"))]
    (decimals,) = await outputs(chain, reads, (await chain.head()).ref)
    if int.from_bytes(decimals, "big") != FEED_DECIMALS:
        raise ValueError(
            f"coin_feed 0x{spec.coin_feed.hex()} is not a USD price feed with 8 decimals"
        )
    return PerpVenue(chain, spec.market, keeper, spec.coin_feed)


KIND = Kind.declared(
    PerpSection,
    parse,
    open_perp,
    "a market of Perpetual Protocol v2",
    missing_choice=_missing_choice,
)
