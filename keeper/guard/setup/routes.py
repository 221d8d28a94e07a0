"""List the bridges of `keeper.toml` over which a bridge order can reach an account. No I/O."""

from dataclasses import dataclass

from keeper.bridges.sections import SECTIONS, AcrossSection, CctpSection
from keeper.common.formatting import chain_name
from keeper.common.hex_input import read_address
from keeper.common.sections import section_of
from keeper.common.units import ChainId, symbol
from keeper.guard.adapters import hyperliquid_deposits as deposits
from keeper.guard.margin import settings as margin_settings
from keeper.guard.margin.directory import exchange_section
from keeper.guard.margin.venue import account_name
from keeper.guard.orders.model import ZERO, BridgeKind
from keeper.guard.rescue import GuardedAccount
from keeper.settings.config import Config
from keeper.venues.hyperliquid.markets import dex_of
from keeper.venues.underlyings import underlying_of

HYPEREVM = ChainId(999)


@dataclass(frozen=True, slots=True)
class OrderRoute:
    """One bridge for one token from one chain. Its last fields are those of `BridgeOrder`.

    Args:
        origin, token: what it takes.
        arrives: the token on the loan's chain; empty for an exchange.
        fee_fixed, fee_ppm: the most that the bridge may charge.
        text: the destination and the bridge, for people.
    """

    origin: ChainId
    token: bytes
    arrives: bytes
    fee_fixed: int
    fee_ppm: int
    text: str
    contract: bytes
    kind: BridgeKind
    destination: ChainId
    domain: int = 0
    output_token: bytes = ZERO
    forwarder: bytes = ZERO
    hook: bytes = b""


def routes_to_chain(settings: Config, account: GuardedAccount, chain: ChainId) -> list[OrderRoute]:
    """Return the routes to a loan's chain that `--from` allows, those of CCTP first."""
    routes, place = [], f"your own address on {chain_name(chain)}"
    for row in settings.bridges.values():
        section = section_of(row, SECTIONS[row["kind"]])
        # Across would deliver WETH as ether, which no order can take.
        if (
            not isinstance(section, CctpSection | AcrossSection)
            or chain not in section.chains
            or underlying_of(section.asset)[0]
        ):
            continue
        arrives = read_address(section.chains[chain].token)
        for origin in section.chains.keys() - {chain}:
            if account.sources and (origin, symbol(section.asset)) not in account.sources:
                continue
            tokens = origin, read_address(section.chains[origin].token), arrives
            if isinstance(section, CctpSection):
                route = OrderRoute(
                    *tokens, 0, section.fee_ppm, f"{place}, over Circle's CCTP",
                    read_address(section.chains[origin].messenger), BridgeKind.CCTP,
                    chain, section.chains[chain].domain,
                )  # fmt: skip
            else:
                route = OrderRoute(
                    *tokens, section.fee_fixed, section.fee_ppm, f"{place}, over Across",
                    read_address(section.chains[origin].pool), BridgeKind.ACROSS, chain, 0, arrives,
                )  # fmt: skip
            routes.append(route)
    return sorted(routes, key=lambda route: route.kind is not BridgeKind.CCTP)


def takes_deposit_orders(settings: Config, account: GuardedAccount) -> bool:
    """Return whether an order's deposits, which go to the first dex, reach it in every mode."""
    return bool(routes_to_exchange(settings, account)) and not dex_of(account_name(account))


def routes_to_exchange(settings: Config, account: GuardedAccount) -> list[OrderRoute]:
    """Return the routes to a Hyperliquid account. Other exchanges have none."""
    row = exchange_section(settings, account.venue)
    if row is None or row["kind"] != "hyperliquid":
        return []
    from keeper.guard.adapters.hyperliquid import HyperliquidSection  # a loan does not need it

    section = margin_settings.section_of(HyperliquidSection, account.venue, row)
    built_in = {} if section.testnet else deposits.built_in_origins()
    origins = built_in if section.deposits is None else section.deposits
    return [
        OrderRoute(
            chain, read_address(origin.token), b"", deposits.MAX_FORWARD_FEE, deposits.MAX_FEE_PPM,
            "your own Hyperliquid account, over Circle's CCTP", read_address(origin.messenger),
            BridgeKind.CCTP, HYPEREVM, deposits.HYPEREVM_DOMAIN, ZERO, deposits.FORWARDER,
            deposits.hook_data(account.owner),
        )
        for chain, origin in origins.items()
        if not account.sources or (chain, symbol("USDC")) in account.sources
    ]  # fmt: skip
