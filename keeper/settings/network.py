"""Define, parse and hash `network.json`, the descriptor of a network's chains and contracts.

Every keeper of a network holds the same descriptor. Every vote signs a hash that includes its
digest, so keepers with different descriptors cannot exchange votes. `keeper init` copies it from a
file that the deployer of the contracts publishes.

    network ─ hub chain (Bonds)
            └ chains ─ contracts: Committee Snapshots Vault [Perps Awards Breaker Escrow Intents …]
                     └ tokens: asset symbol, address, decimals

Contracts of generation 1 (the first release) measure time in blocks, and all later ones
(generation 2) in seconds. Every comparison with an on-chain time must use `NetworkSpec.clock`.

A field added after the first release is written only if it differs from its default. Keepers of
different releases therefore compute the same digest, which allows rolling upgrades.
"""

import json
from dataclasses import dataclass, fields, replace
from functools import lru_cache
from pathlib import Path
from typing import Any

import structlog

from keeper.common.errors import ConfigError
from keeper.common.hashing import abi_hash, keccak
from keeper.common.hex_input import read_bytes
from keeper.common.storage.files import finite_number, parse_json, read_text
from keeper.common.units import ChainId, symbol, symbol_text
from keeper.settings.contract_versions import CONTRACT_VERSIONS, CONTRACTS_1, CONTRACTS_2, Contracts

log = structlog.get_logger(__name__)

CONTRACTS = (
    "Committee",
    "Snapshots",
    "Vault",
    "Perps",
    "Awards",
    "Bonds",
    "Breaker",
    "Escrow",
    "Intents",
    "House",
    "Standby",
)

GENERATION_1, GENERATION_2 = 1, 2
"""Generation 1 is contract version 1. Generation 2 covers all later versions, which count time in
seconds, queue orders, and need the members' individual votes to change the committee."""

_ORIGINAL_FIELDS = frozenset(
    {
        *("id", "genesis_time_ms", "tick_ms", "hub", "chains", "parameters", "committee_size"),
        *("contracts", "tokens", "feeds", "start_block", "finality_depth"),
    }
)
"""The network and chain fields of the first release, which are always written."""


@dataclass(frozen=True, slots=True)
class Token:
    """An asset on one chain: 32-byte symbol, 20-byte address, decimals of the token."""

    asset: bytes
    address: bytes
    decimals: int


@dataclass(frozen=True, slots=True)
class Feed:
    """The price feed of a market.

    Args:
        market: 32-byte symbol.
        address: the aggregator's 20-byte address.
        heartbeat_s: the longest time between updates, even if the price does not move.
        threshold_ppm: the move that causes an update, or 0 if it is not stated.
    """

    market: bytes
    address: bytes
    heartbeat_s: int = 0
    threshold_ppm: int = 0


@dataclass(frozen=True, slots=True)
class ChainSpec:
    """One chain of the network.

    Args:
        id: chain id.
        contracts: sorted (name, 20-byte address) pairs; names from `CONTRACTS`.
        tokens: the collateral that this chain's vault accepts, sorted by asset.
        feeds: price feeds keepers read on this chain, sorted by market.
        start_block: the block from which logs are read; no contract was deployed before it.
        finality_depth: confirmations after which a block is final, if the chain has no `finalized`
            block tag.
        folds: whether the index of contract events prunes finished entries into one hash
            (`keeper/chain/index/table.py`). Networks of the first release keep all entries.
        ledger: the name of a Bitcoin-like network (`keeper/chain/bitcoin/networks.py`), or empty
            for an EVM chain. Such a chain has no contracts: its `Vault` and token addresses are
            placeholders that label its balances.
        pin: the hash of such a chain's start block, as explorers show it; empty for genesis.
        version: the contract version from 4 on, and 0 for earlier ones.
        arguments: the encoded choices from which the contracts' addresses follow
            (`keeper/network/deploy/creation.py`); empty before contract version 4.
        max_penalty_uusd: the largest penalty of which the owner of a loan on this chain gets half.
            It must stay below the cost of filling the chain's blocks for a request's window.
    """

    id: ChainId
    contracts: tuple[tuple[str, bytes], ...]
    tokens: tuple[Token, ...] = ()
    feeds: tuple[Feed, ...] = ()
    start_block: int = 0
    finality_depth: int = 2
    folds: bool = False
    ledger: str = ""
    pin: str = ""
    version: int = 0
    arguments: str = ""
    max_penalty_uusd: int = 200 * 10**6

    def __post_init__(self) -> None:
        if type(self.version) is not int or type(self.arguments) is not str:
            raise ValueError(f"chain {self.id} needs a number as version and a text as arguments")
        if type(self.max_penalty_uusd) is not int:
            raise ValueError(f"chain {self.id} needs a whole number as max_penalty_uusd")

    def contract(self, name: str) -> bytes | None:
        """Return the address of a contract, or None if this chain has none."""
        for known, address in self.contracts:  # called about 100 times per view, so avoid a dict
            if known == name:
                return address
        return None

    @property
    def vault(self) -> bytes:
        """The vault's address; empty if this chain has none."""
        return self.contract("Vault") or b""

    def with_vault(self, vault: bytes) -> ChainSpec:
        """Return a copy of the chain with its vault address replaced."""
        contracts = {**dict(self.contracts), "Vault": vault}
        return replace(self, contracts=tuple(sorted(contracts.items())))


@dataclass(frozen=True, slots=True)
class NetworkSpec:
    """A whole network; chains are sorted by id.

    Args:
        id: 32-byte network id, inside every signature and leaf.
        genesis_time_ms: unix milliseconds of tick 0.
        tick_ms: length of a tick, the fixed time step of consensus.
        hub: chain that holds the bonds.
        chains: all chains, sorted by id.
        parameters: the encoded governance parameters (keeper.settings.parameters).
        committee_size: bonded keepers that make up the first committee.
        rule_set: the rule set of the release that founded the network.
        generation: the contracts' generation, `GENERATION_1` or `GENERATION_2`.
    """

    id: bytes
    genesis_time_ms: int
    tick_ms: int
    hub: ChainId
    chains: tuple[ChainSpec, ...]
    parameters: bytes = b""
    committee_size: int = 4
    rule_set: int = 1
    generation: int = GENERATION_1

    def __post_init__(self) -> None:
        if self.generation not in (GENERATION_1, GENERATION_2):
            raise ValueError(f"contracts of generation {self.generation!r} need a newer release")

    @property
    def contracts(self) -> Contracts:
        """The behaviour that the contracts of every chain have."""
        return CONTRACTS_1 if self.generation == GENERATION_1 else CONTRACTS_2

    def contracts_on(self, chain: ChainId) -> Contracts:
        """Return the behaviour of one chain's contracts, whose version can be a later one."""
        if (version := self.chain(chain).version) < 4:
            return self.contracts
        return CONTRACT_VERSIONS.get(version) or CONTRACT_VERSIONS[max(CONTRACT_VERSIONS)]

    def clock(self, number: int, timestamp: int) -> int:
        """Return the contracts' time for a block: its timestamp or its number."""
        return timestamp if self.contracts.counts_seconds else number

    @property
    def has_bitcoin_chain(self) -> bool:
        """Whether any chain is Bitcoin-like."""
        return any(spec.ledger for spec in self.chains)

    def with_rule_set(self, rule_set: int) -> NetworkSpec:
        """Return the descriptor that a committee with this label signs."""
        return replace(self, rule_set=rule_set)

    def chain(self, chain: ChainId) -> ChainSpec:
        """Return one chain.

        Raises:
            KeyError: the network does not have it.
        """
        for spec in self.chains:
            if spec.id == chain:
                return spec
        raise KeyError(chain)

    def account(self, owner: bytes, index: int = 0) -> bytes:
        """Return the account id of an owner's `index`-th account."""
        return account_id(self.id, owner, index)

    def to_json(self) -> dict[str, Any]:
        """Return plain JSON values; `from_json` reads them back."""
        return {
            "network": "0x" + self.id.hex(),
            "genesis_time_ms": self.genesis_time_ms,
            "tick_ms": self.tick_ms,
            "hub": self.hub,
            "parameters": "0x" + self.parameters.hex(),
            "committee_size": self.committee_size,
            "chains": [
                {
                    "id": chain.id,
                    "contracts": {name: "0x" + address.hex() for name, address in chain.contracts},
                    "tokens": [
                        {
                            "asset": symbol_text(token.asset),
                            "address": "0x" + token.address.hex(),
                            "decimals": token.decimals,
                        }
                        for token in chain.tokens
                    ],
                    "feeds": {
                        symbol_text(feed.market): "0x" + feed.address.hex() for feed in chain.feeds
                    },
                    "start_block": chain.start_block,
                    "finality_depth": chain.finality_depth,
                    **_feed_terms(chain),
                    **_added_fields(chain),
                }
                for chain in self.chains
            ],
            **_added_fields(self),
        }

    def all_feeds(self) -> list[tuple[ChainId, Feed]]:
        """Return every feed with its chain."""
        return [(chain.id, feed) for chain in self.chains for feed in chain.feeds]

    def digest(self) -> bytes:
        """Return the 32-byte digest of the whole descriptor."""
        return keccak(json.dumps(self.to_json(), sort_keys=True, separators=(",", ":")).encode())


def _feed_terms(chain: ChainSpec) -> dict[str, dict[str, int]]:
    """Return the feeds' stated heartbeats and thresholds. Earlier releases lack these fields."""
    feeds = [(symbol_text(feed.market), feed) for feed in chain.feeds]
    terms = {
        "heartbeats": {name: feed.heartbeat_s for name, feed in feeds if feed.heartbeat_s},
        "thresholds": {name: feed.threshold_ppm for name, feed in feeds if feed.threshold_ppm},
    }
    return {key: values for key, values in terms.items() if values}


def _added_fields(part: ChainSpec | NetworkSpec) -> dict[str, Any]:
    """Return the fields added after the first release that differ from their JSON default."""
    values = {field.name: (getattr(part, field.name), field.default) for field in fields(part)}
    return {
        name: value
        for name, (value, default) in values.items()
        if name not in _ORIGINAL_FIELDS and value != default
    }


def _read_added_fields(
    kind: type[ChainSpec] | type[NetworkSpec], row: dict[str, Any]
) -> dict[str, Any]:
    """Return the fields added after the first release that a JSON descriptor contains."""
    return {
        field.name: row[field.name]
        for field in fields(kind)
        if field.name in row.keys() - _ORIGINAL_FIELDS
    }


def _milliseconds(value: Any) -> int:
    if 10**9 <= int(value) < 10**11:  # plausible in seconds, but before 1974 in milliseconds
        raise ValueError(f"genesis_time_ms {value} is in seconds; multiply it by 1000")
    return int(value)


def _chain_from_json(row: dict[str, Any]) -> ChainSpec:
    unknown = set(row["contracts"]) - set(CONTRACTS)
    if unknown:
        raise ValueError(f"unknown contracts {sorted(unknown)}")
    heartbeats = row.get("heartbeats", {})
    if without_feed := heartbeats.keys() - row["feeds"].keys():
        raise ValueError(f"{min(without_feed)} has a heartbeat but no feed")
    thresholds = row.get("thresholds", {})
    for market, threshold in thresholds.items():
        if market not in row["feeds"] or int(threshold) < 0:
            raise ValueError(f"the threshold of {market} is negative or has no feed")
    contracts = ((name, read_bytes(address, 20)) for name, address in row["contracts"].items())
    tokens = (
        Token(symbol(token["asset"]), read_bytes(token["address"], 20), int(token["decimals"]))
        for token in row["tokens"]
    )
    feeds = (
        Feed(
            symbol(name),
            read_bytes(address, 20),
            int(heartbeats.get(name, 0)),
            int(thresholds.get(name, 0)),
        )
        for name, address in row["feeds"].items()
    )
    return ChainSpec(
        ChainId(int(row["id"])),
        tuple(sorted(contracts)),
        tuple(sorted(tokens, key=lambda token: token.asset)),
        tuple(sorted(feeds, key=lambda feed: feed.market)),
        int(row["start_block"]),
        int(row["finality_depth"]),
        **_read_added_fields(ChainSpec, row),
    )


def from_json(value: dict[str, Any], where: str = "network descriptor") -> NetworkSpec:
    """Return the descriptor that `to_json` wrote. Unknown fields are ignored with a warning.

    Raises:
        ConfigError: a field is missing or of the wrong type, or a contract is unknown.
    """
    try:
        spec = NetworkSpec(
            read_bytes(value["network"], 32),
            _milliseconds(value["genesis_time_ms"]),
            int(value["tick_ms"]),
            ChainId(int(value["hub"])),
            tuple(sorted((_chain_from_json(row) for row in value["chains"]), key=lambda c: c.id)),
            bytes.fromhex(value["parameters"].removeprefix("0x")),
            int(value["committee_size"]),
            **_read_added_fields(NetworkSpec, value),
        )
        spec.chain(spec.hub)
        # Some readers would use the first of two rows, and others the last.
        if len({chain.id for chain in spec.chains}) < len(spec.chains):
            raise ValueError("a chain is listed twice")
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise ConfigError(
            f"cannot read the network descriptor: {type(error).__name__} {error}",
            where=where,
            remedy="get network.json again from the deployer of the contracts",
        ) from error
    if unknown := _unknown_fields(value):
        log.warning(
            "network_fields_ignored",
            fields=unknown,
            where=where,
            remedy="if a newer release wrote them, upgrade: this keeper computes another digest"
            " and cannot exchange votes",
        )
    return spec


def _unknown_fields(value: dict[str, Any]) -> list[str]:
    """Return the names of a descriptor's fields that this release does not read."""
    # Clients read "rpc" and "api", and no digest covers them.
    known = {"network", "rpc", "api", *(field.name for field in fields(NetworkSpec))}
    unknown = value.keys() - known
    known_of_chain = {"heartbeats", "thresholds", *(field.name for field in fields(ChainSpec))}
    for row in value["chains"]:
        unknown |= row.keys() - known_of_chain
    return sorted(unknown)


def load(path: Path) -> NetworkSpec:
    """Read a descriptor file.

    Raises:
        ConfigError: the file is missing, is not JSON, or has an invalid value.
    """
    try:
        value = parse_json(read_text(path), finite_number)
    except FileNotFoundError as error:
        raise ConfigError(
            "there is no network descriptor",
            where=str(path),
            remedy="get it from the deployer of the contracts; a standalone keeper joins with"
            " `keeper network join network.json --home HOME`",
        ) from error
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"cannot read the network descriptor: {error}",
            where=str(path),
            remedy="get network.json from the deployer of the contracts",
        ) from error
    return from_json(value, str(path))


def listed_api(path: Path) -> list[str]:
    """Return the keepers' URLs in a descriptor file.

    Raises:
        ConfigError: the file is invalid, or they are no list of texts.
    """
    load(path)
    urls = parse_json(read_text(path), finite_number).get("api", [])
    if not isinstance(urls, list) or not all(isinstance(url, str) for url in urls):
        raise ConfigError('"api" must be a list of URLs', where=str(path))
    return urls


@lru_cache(maxsize=256)  # every view names the pools and the other system accounts
def account_id(network: bytes, owner: bytes, index: int = 0) -> bytes:
    """Return the id of an owner's account."""
    return abi_hash(("bytes32", "address", "uint256"), (network, owner, index))
