"""Parse and open a venue of `kind = "morpho_blue"` in keeper.toml: its markets on one chain."""

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Annotated, Any

import msgspec

from keeper.chain.port import Call as Read
from keeper.chain.port import Chain
from keeper.common.abi import calldata
from keeper.common.sections import Section, about
from keeper.common.units import ChainId
from keeper.venues.kind import Kind, Row, SaleRoutes, address_of
from keeper.venues.morpho_blue.contracts import MorphoContracts
from keeper.venues.port import outputs
from keeper.venues.routes.sources import sources_of
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.collateral_sales import Sales, with_router_version
from keeper.venues.tokens import price_read

if TYPE_CHECKING:
    from keeper.venues.morpho_blue.venue import MorphoVenue


@dataclass(frozen=True, slots=True)
class MorphoSpec(MorphoContracts):
    """A parsed section; `routes` is its table of optional sale routes."""

    routes: Row = field(default_factory=dict, compare=False)


class MorphoSection(Section, frozen=True):
    """The markets of Morpho Blue on one chain. Live mode needs `markets` or `vaults`."""

    blue: Annotated[str, about("Morpho Blue.")]
    oracle: Annotated[
        str,
        about(
            "An AaveOracle for dollar prices. Loan tokens that it does not list are priced by a"
            " Uniswap quote for $200."
        ),
    ]
    coin: Annotated[str, about("The wrapped native token.")]
    router: Annotated[str, about("Uniswap v3's router.")]
    quoter: Annotated[str, about("Uniswap v3's quoter.")]
    dollar: Annotated[str, about("A stablecoin with deep pools, to route swaps through.")] = ""
    markets: Annotated[str | list[str] | None, about("The ids of the allowed markets.")] = None
    vaults: Annotated[
        str | list[str] | None, about("Vaults (MetaMorpho or V2) whose markets are allowed.")
    ] = None
    pre_liquidations: Annotated[
        str, about("The PreLiquidationFactory, for early liquidations that borrowers opt in to.")
    ] = ""
    routes: SaleRoutes = msgspec.field(default_factory=dict)


def parse(chain: ChainId, section: MorphoSection) -> MorphoSpec:
    """Return the section as a spec.

    Raises:
        ValueError: a value is not an address, or not a market id.
    """
    blue, oracle, wrapped_native = map(address_of, (section.blue, section.oracle, section.coin))
    stablecoin, factory = (
        address_of(text) if text else b"" for text in (section.dollar, section.pre_liquidations)
    )
    markets = frozenset(map(_market_id, _listed(section.markets, "markets")))
    vaults = tuple(map(address_of, _listed(section.vaults, "vaults")))
    dex = uniswap_v3.Dex(chain, address_of(section.router), address_of(section.quoter))
    sources_of(dex, section.routes)  # validates the routes
    return MorphoSpec(
        blue, oracle, wrapped_native, stablecoin, dex, markets, vaults, factory, section.routes
    )


def _missing_choice(spec: MorphoSpec) -> str:
    if spec.markets or spec.vaults:
        return ""
    return (
        "any account can create a Morpho market that wastes the keeper's gas; list the trusted ones"
        " as `markets` or `vaults`"
    )


def _listed(value: str | list[str] | None, key: str) -> list[str]:
    """Return a list, or a comma-separated text as `--set` gives it."""
    if value is not None and not value:
        raise ValueError(f"{key} is empty; leave the key out to watch every market")
    return [part.strip() for part in value.split(",")] if isinstance(value, str) else value or []


def _market_id(text: Any) -> bytes:
    digits = str(text).lower().removeprefix("0x")
    if len(digits) != 64 or digits.strip("0123456789abcdef"):
        raise ValueError(f"{text!r} is not a market id, which is 0x and 64 hex digits")
    return bytes.fromhex(digits)


async def open_morpho(spec: MorphoSpec, chain: Chain, keeper: bytes) -> MorphoVenue:
    """Return the venue.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: a contract is something else, or the oracle does not price the native token.
    """
    from keeper.venues.morpho_blue.venue import MorphoVenue  # the guard alone does not need it

    reads = [
        Read(spec.blue, calldata("isIrmEnabled(address)", bytes(20))),
        price_read(spec.oracle, spec.coin),
    ]
    enabled, price = await outputs(chain, reads, (await chain.head()).ref)
    if len(enabled) != 32:
        raise ValueError(f"0x{spec.blue.hex()} does not answer as Morpho Blue")
    if not int.from_bytes(price, "big"):
        raise ValueError(f"oracle 0x{spec.oracle.hex()} has no price of 0x{spec.coin.hex()}")
    dex = await with_router_version(chain, spec.dex)
    intermediate_tokens = [token for token in (spec.coin, spec.dollar) if token]
    sales = Sales(dex, intermediate_tokens, optional=sources_of(dex, spec.routes))
    return MorphoVenue(chain, replace(spec, dex=dex), sales)


KIND = Kind.declared(
    MorphoSection,
    parse,
    open_morpho,
    "markets of Morpho Blue on a chain",
    missing_choice=_missing_choice,
)
