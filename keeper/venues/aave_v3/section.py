"""Parse and open a venue of `kind = "aave_v3"` in keeper.toml: Aave v3, or a fork such as Spark."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated

import msgspec

from keeper.chain.port import Chain
from keeper.common.sections import Section, about
from keeper.common.units import PPM, ChainId, symbol
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.kind import Kind, Row, SaleRoutes, address_of
from keeper.venues.lending import price_auction
from keeper.venues.routes.sources import sources_of
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.collateral_sales import Pair, Sales, with_router_version

if TYPE_CHECKING:
    from keeper.venues.aave_v3.venue import AaveVenue

ALL = "all"
STABLECOINS = ("USDC", "USDT", "DAI", "USDS")
"""The first of these that the pool lists is an intermediate token of Uniswap paths."""


@dataclass(frozen=True, slots=True)
class AaveSpec:
    """An Aave v3 deployment as configured; its reserves are read when it is opened.

    Args:
        market: the pool without reserves.
        tokens: (32-byte symbol, address) of those the operator named.
        coin: symbol of the reserve that has the native token's price, such as WETH.
        dex: where to sell, or None.
        sales: (sold symbol, bought symbol, fee) of chosen pools.
        morpho: Morpho Blue, for free flash loans, or empty.
        auction: where its oracle updates are auctioned; None does not bid.
        shares_ppm: the minimum liquidation bonus, in ppm, for which the keeper accepts aTokens if
            the collateral's reserve has no liquidity; with None it skips that collateral.
        routes: the settings of optional sale routes, such as the 0x API.
        keep_collateral: whether a venue without `dex` may liquidate from the keeper's own funds.
    """

    market: aave_v3.AaveDeployment
    tokens: tuple[tuple[bytes, bytes], ...]
    coin: bytes
    dex: uniswap_v3.Dex | None = None
    sales: tuple[tuple[bytes, bytes, int], ...] = ()
    morpho: bytes = b""
    auction: price_auction.Auction | None = None
    shares_ppm: int | None = None
    routes: Row = field(default_factory=dict, compare=False)
    keep_collateral: bool = False


class AaveSection(Section, frozen=True):
    """A pool of Aave v3, or of a fork such as Spark."""

    pool: Annotated[str, about("The Pool.")]
    data: Annotated[str, about("The AaveProtocolDataProvider.")]
    oracle: Annotated[str, about("The AaveOracle.")]
    coin: Annotated[str, about("The symbol of the reserve that has the native token's price.")]
    tokens: Annotated[
        dict[str, str],
        about('Names for reserves, such as `{ WETH = "0x…" }`. Others use their own symbols.'),
    ] = msgspec.field(default_factory=dict)
    sales: Annotated[
        str | tuple[str, ...],
        about(
            'The Uniswap pools that buy seized collateral: `"all"`, or tokens and fee tier, as in '
            '`["WETH USDC 500"]`.'
        ),
    ] = ()
    keep_collateral: Annotated[
        bool,
        about(
            "Without `sales`, true repays from the keeper's own tokens and keeps the collateral, "
            "whose price may fall."
        ),
    ] = False
    router: Annotated[str | None, about("Uniswap v3's router. Required with `sales`.")] = None
    quoter: Annotated[str | None, about("Uniswap v3's quoter. Required with `sales`.")] = None
    routes: SaleRoutes = msgspec.field(default_factory=dict)
    morpho: Annotated[
        str,
        about("Morpho Blue, for free flash loans. Without it, Aave's flash loans cost 0.05 %."),
    ] = ""
    shares_ppm: Annotated[
        int | None,
        about("The minimum liquidation bonus for taking aTokens if a reserve has no liquidity."),
    ] = None
    auction: price_auction.AuctionSection | None = None


def parse(chain: ChainId, section: AaveSection) -> AaveSpec:
    """Return the section as a spec.

    Raises:
        ValueError: a value is impossible, or a key that another one needs is missing.
    """
    pool, data, oracle = map(address_of, (section.pool, section.data, section.oracle))
    market = aave_v3.AaveDeployment(chain, pool, data, oracle)
    tokens = {symbol(name): address_of(text) for name, text in section.tokens.items()}
    configured_sales, min_bonus_ppm, routes = section.sales, section.shares_ppm, section.routes
    if isinstance(configured_sales, str) and configured_sales != ALL:
        raise ValueError(
            f'sales = {configured_sales!r} is neither "all" nor a list of "SOLD BOUGHT FEE"'
        )
    sales = (
        ()
        if configured_sales == ALL
        else tuple(_parse_sale(text, tokens) for text in configured_sales)
    )
    coin = symbol(section.coin)
    if tokens and coin not in tokens:
        raise ValueError(f"coin {section.coin!r} is not listed in tokens")
    dex = None
    if configured_sales:
        if section.router is None or section.quoter is None:
            raise ValueError(f"{'router' if section.router is None else 'quoter'} is missing")
        dex = uniswap_v3.Dex(chain, address_of(section.router), address_of(section.quoter))
        sources_of(dex, routes)  # validates the routes
    morpho = address_of(section.morpho) if section.morpho else b""
    auction = None if section.auction is None else price_auction.parse(section.auction)
    if auction is not None and dex is None:
        raise ValueError("an auction needs sales: a bid is paid from the proceeds of a sale")
    if min_bonus_ppm is not None and not 0 <= min_bonus_ppm < PPM:
        raise ValueError(f"shares_ppm = {min_bonus_ppm!r} must be from 0 to 999_999; 30_000 is 3 %")
    if min_bonus_ppm is not None and dex is None:
        raise ValueError("shares_ppm needs sales: aTokens are taken to be sold")
    if section.keep_collateral and dex is not None:
        raise ValueError("keep_collateral contradicts sales; leave one of them out")
    if routes and dex is None:
        raise ValueError("routes needs sales, router and quoter")
    return AaveSpec(
        market,
        tuple(sorted(tokens.items())),
        coin,
        dex,
        sales,
        morpho,
        auction,
        min_bonus_ppm,
        routes,
        section.keep_collateral,
    )


def _missing_choice(spec: AaveSpec) -> str:
    if spec.dex is not None or spec.keep_collateral:
        return ""
    return (
        "it has no way to sell collateral; set `sales`, `router` and `quoter`, or, to pay with the"
        " keeper's own tokens and carry the collateral's price risk, set `keep_collateral = true`"
    )


def _parse_sale(text: str, tokens: Mapping[bytes, bytes]) -> tuple[bytes, bytes, int]:
    parts = text.split()
    if len(parts) != 3 or not parts[2].isdigit():
        raise ValueError(f'sale {text!r} is not "SOLD BOUGHT FEE", as in "WETH USDC 500"')
    pair = symbol(parts[0]), symbol(parts[1])
    if not set(pair) <= set(tokens):
        raise ValueError(f"sale {text!r} names a token that is not listed in tokens")
    return *pair, int(parts[2])


async def open_aave(spec: AaveSpec, chain: Chain, keeper: bytes) -> AaveVenue:
    """Return the venue, its reserves and rules read from its contracts.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: a contract does not match the section.
    """
    from keeper.venues.aave_v3.venue import AaveVenue  # the guard alone does not need it

    market = await read_reserves(chain, spec.market, spec.tokens)
    tokens = {reserve.asset: reserve.token for reserve in market.reserves}
    if spec.coin not in tokens:
        raise ValueError(
            f"coin {spec.coin.rstrip(bytes(1)).decode()!r} is not a reserve of this pool"
        )
    sales = None
    if spec.dex is not None:
        stablecoins = [tokens[name] for text in STABLECOINS if (name := symbol(text)) in tokens]
        chosen: dict[Pair, bytes] = {
            (sold, bought): uniswap_v3.encode_path((tokens[sold], tokens[bought]), (fee,))
            for sold, bought, fee in spec.sales
        }
        dex = await with_router_version(chain, spec.dex)
        sales = Sales(
            dex, (tokens[spec.coin], *stablecoins[:1]), chosen, sources_of(dex, spec.routes)
        )
    return AaveVenue(chain, market, sales, keeper, spec.coin, spec.morpho, spec.shares_ppm)


KIND = Kind.declared(
    AaveSection,
    parse,
    open_aave,
    "a pool of Aave v3 or of a fork, such as Spark",
    missing_choice=_missing_choice,
)
