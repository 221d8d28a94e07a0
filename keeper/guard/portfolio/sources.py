"""Read all venues of a portfolio at once. A venue that fails is reported, and delays no other."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.hex_input import read_address
from keeper.common.units import ChainId
from keeper.guard.portfolio import loans
from keeper.guard.portfolio.view import Portfolio
from keeper.settings.api_keys import read_api_key
from keeper.transactions.sessions.session import open_session
from keeper.venues import deployments, exchanges, gmx
from keeper.venues.hyperliquid import accounts as hyperliquid
from keeper.venues.hyperliquid.client import MAINNET_URL, HyperliquidClient
from keeper.venues.lighter import LighterReader
from keeper.venues.loans.protocols import lending_protocol
from keeper.venues.margin_account import MarginAccount
from keeper.venues.network_accounts import read_network
from keeper.venues.public_api import PublicApi

TIMEOUT_S = 20.0
PUBLIC_RPC = {
    "ethereum": (1, "https://ethereum.reth.rs/rpc"),
    "optimism": (10, "https://mainnet.optimism.io"),
    "bnb": (56, "https://56.rpc.thirdweb.com"),
    "gnosis": (100, "https://rpc.gnosischain.com"),
    "polygon": (137, "https://polygon.drpc.org"),
    "base": (8453, "https://mainnet.base.org"),
    "plasma": (9745, "https://rpc.plasma.to"),
    "arbitrum": (42161, "https://arb1.arbitrum.io/rpc"),
    "avalanche": (43114, "https://api.avax.network/ext/bc/C/rpc"),
    "linea": (59144, "https://rpc.linea.build"),
}
"""(chain id, endpoint) by name. The endpoints are the defaults of the npm package viem."""
_ALIASES = {"aave": "aave_v3", "morpho": "morpho_blue", "network": "flowkeeper"}
_KINDS = (
    "hyperliquid",
    "lighter",
    "aave_v3",
    "morpho_blue",
    "gmx",
    "flowkeeper",
    *exchanges.EXCHANGE_KINDS,
)
Section = Mapping[str, Any]


@dataclass(frozen=True)
class PortfolioOptions:
    """Which venues are read, and where.

    Args:
        venues: names or kinds. By default all are read that need no URL or key, and all for which
            one is given.
        urls: by venue or kind, the URL of its API.
        rpc: by chain id, its endpoints.
        api_keys: by exchange, its API key file.
        sections: further venues, in the form of `keeper.toml`.
    """

    venues: Sequence[str] = ()
    urls: Mapping[str, str] = field(default_factory=dict)
    rpc: Mapping[ChainId, Sequence[str]] = field(default_factory=dict)
    api_keys: Mapping[str, Path] = field(default_factory=dict)
    sections: Mapping[str, Section] = field(default_factory=dict)
    _clients: dict[str, Any] = field(default_factory=dict, init=False, repr=False, compare=False)
    """Kept between readings, so that a repeated view stays within the rate limits."""


def _catalogue(options: PortfolioOptions) -> dict[str, Section]:
    catalogue: dict[str, Section] = {kind: {"kind": kind} for kind in ("hyperliquid", "lighter")}
    catalogue |= {name: deployments.section_of(name) for name in deployments.known_deployments()}
    catalogue |= {
        name: {"kind": "gmx", "chain": deployment.chain}
        for name, deployment in gmx.DEPLOYMENTS.items()
    }
    catalogue |= {kind: {"kind": kind} for kind in ("flowkeeper", *exchanges.EXCHANGE_KINDS)}
    for name, section in options.sections.items():
        # A given section replaces the built-in one with the same Aave `pool` or Morpho `blue`.
        identity = [section.get(key) for key in ("kind", "chain", "pool", "blue")]
        catalogue = {
            other: row
            for other, row in catalogue.items()
            if [row.get(key) for key in ("kind", "chain", "pool", "blue")] != identity
            or other in options.sections
        } | {name: section}
    return {name: section for name, section in catalogue.items() if _is_read(section)}


def _is_read(section: Section) -> bool:
    kind = str(section.get("kind"))
    try:
        return kind in _KINDS or lending_protocol(kind) is not None
    except ValueError:
        return "chain" in section  # reading it reports the missing or broken plug-in


def _matching(text: str, catalogue: Mapping[str, Section], option: str) -> list[str]:
    """Return the venues that a name or a kind stands for."""
    kind, at, place = text.strip().lower().partition("@")
    canonical = _ALIASES.get(kind, kind) + at + place
    names = [name for name, row in catalogue.items() if canonical in (name.lower(), row["kind"])]
    if not names:
        suggestions = get_close_matches(canonical, [*catalogue, *_KINDS], 1)
        remedy = (
            f"did you mean {suggestions[0]}?" if suggestions else f"choose from {', '.join(_KINDS)}"
        )
        raise ConfigError(f"{text!r} is not a known venue", where=option, remedy=remedy)
    return names


def _selected(options: PortfolioOptions) -> dict[str, Section]:
    """Return the sections of the venues to read, with the given URLs and key files."""
    catalogue = _catalogue(options)
    overrides: tuple[tuple[str, str, Mapping[str, object]], ...] = (
        ("--url", "url", options.urls),
        ("--api-key", "api_key_file", options.api_keys),
    )
    for option, key, values in overrides:
        for text, value in values.items():
            for name in _matching(text, catalogue, option):
                catalogue[name] = {**catalogue[name], key: str(value)}
    needs = {"flowkeeper": "url"} | dict.fromkeys(exchanges.EXCHANGE_KINDS, "api_key_file")
    ready = {name: row for name, row in catalogue.items() if needs.get(row["kind"], "kind") in row}
    chosen: dict[str, Section] = {}
    for text in options.venues:
        place, _, market = text.partition("/")
        for name in _matching(place, catalogue, "--venue"):
            if name not in ready:
                flag = f"--url {name}=URL" if name == "flowkeeper" else f"--api-key {name}=FILE"
                raise ConfigError(
                    f"{name} cannot be read yet", where="--venue", remedy=f"add {flag}"
                )
            markets = [*chosen.get(name, {}).get("market_ids", ()), *([market] if market else ())]
            chosen[name] = {**ready[name], "market_ids": markets}
    return chosen or ready


async def _read_venue(
    name: str, section: Section, owner: bytes, chain: EvmChain | None, clients: dict[str, Any]
) -> list[MarginAccount]:
    kind, url = section["kind"], section.get("url", "")
    if kind == "hyperliquid":
        client = clients.setdefault(name, HyperliquidClient(url or MAINNET_URL))
        accounts = await hyperliquid.read_all(client, name, "0x" + owner.hex())
        return await hyperliquid.with_rates(client, accounts)
    if kind == "lighter":
        accounts = await clients.setdefault(name, LighterReader(name, url)).accounts(owner)
        return [account for account in accounts if account.holdings or account.equity]
    if kind == "flowkeeper":
        return await read_network(url, name, owner)
    if kind in exchanges.EXCHANGE_KINDS:
        # Empty accounts are left out, unless the guard cannot act on them (`unsupported`).
        if name not in clients:
            key = read_api_key(Path(section["api_key_file"]))
            clients[name] = exchanges.open_exchange(name, kind, key, url)
        return [
            account
            for account in await clients[name].rated(await clients[name].accounts(spot=True))
            if account.holdings or account.equity or account.unsupported
        ]
    if chain is None:
        raise ValueError(
            f"there is no endpoint; add --rpc {section.get('chain')}=URL to `keeper portfolio`"
        )
    if kind == "gmx":
        deployment = {
            gmx_deployment.chain: gmx_deployment for gmx_deployment in gmx.DEPLOYMENTS.values()
        }[chain.id]
        oracle = clients.setdefault(name, PublicApi(name, url or deployment.url))
        return await gmx.read_positions(chain, deployment, name, owner, oracle)
    return await loans.read_loans(chain, section, name, owner)


async def fetch_portfolio(address: str, options: PortfolioOptions) -> Portfolio:
    """Read the portfolio of an address within trio.

    Raises:
        ConfigError: the address, a venue's name or an endpoint is invalid.
    """
    try:
        owner = read_address(address)
    except ValueError as error:
        raise ConfigError(
            str(error), where="ADDRESS", remedy="copy it again from the wallet"
        ) from None
    selected = _selected(options)
    endpoints = {ChainId(chain): [url] for chain, url in PUBLIC_RPC.values()} | {
        chain: list(urls) for chain, urls in options.rpc.items()
    }
    results: dict[str, list[MarginAccount] | str] = {}

    async def attempt(name: str, job: Callable[[], Awaitable[list[MarginAccount]]]) -> None:
        results[name] = f"no answer within {TIMEOUT_S:.0f} s"
        with trio.move_on_after(TIMEOUT_S):
            try:
                results[name] = await job()
            except (FlowkeeperError, ValueError) as error:
                results[name] = str(error)
            except Exception as error:  # noqa: BLE001 one venue must not hide the others
                results[name] = f"it could not be read: {error!r}"

    async with open_session(endpoints) as session, trio.open_nursery() as nursery:
        for name, section in selected.items():
            place = section.get("chain")
            chain = session.chain(ChainId(place)) if place and endpoints.get(place) else None
            job = partial(_read_venue, name, section, owner, chain, options._clients)
            nursery.start_soon(attempt, name, job)
    ordered = [(name, results[name]) for name in selected]
    return Portfolio(
        to_checksum_address(owner),
        [account for _, result in ordered if not isinstance(result, str) for account in result],
        [name for name, result in ordered if not isinstance(result, str)],
        {name: result for name, result in ordered if isinstance(result, str)},
    )


def read_portfolio(address: str, **options: Any) -> Portfolio:
    """Read the portfolio of an address and block; the options are those of `PortfolioOptions`.

    Raises:
        ConfigError: the address, a venue's name or an endpoint is invalid.
    """
    portfolio: Portfolio = trio.run(fetch_portfolio, address, PortfolioOptions(**options))
    return portfolio
