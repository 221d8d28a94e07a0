"""Read the TOML plan for a network on public chains.

    network.toml ─▶ NetworkPlan ─▶ block_timing.py ─▶ plan_parameters.py ─▶ contracts.py

`keeper network` uses this module. A plan's `set` names the parameters that all keepers share,
`tick_ms` is the network's time step, and `ledgers` are its Bitcoin-family chains.
"""

import dataclasses
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.hex_input import read_address
from keeper.common.storage.files import parse_toml, read_text
from keeper.common.units import PPM, PRICE_DECIMALS, ChainId, symbol
from keeper.network.deploy.creation import (
    FILL_FEE,
    GAP_PPM,
    MAX_GAP_PPM,
    MIN_BOND_WEI,
    ORDER_DELAY_6_S,
    ORDER_DELAY_S,
    THRESHOLD_PPM,
    Delays,
    NewMarket,
)
from keeper.network.deploy.ledger_plan import LedgerPlan, read_ledger
from keeper.settings.contract_versions import Contracts
from keeper.settings.network import Feed
from keeper.settings.parameters.checks import MAX_ROWS

DAY_S = 86_400
MAX_POOL_USD = 10**11
MIN_ALLOWANCE_USD = 100
"""Keepers advance no less, because it would back no credit."""
MAX_LIQUIDATIONS_PER_S = 320
"""A round has 32 bids, and the shortest tick gives ten rounds a second."""
_OPTIONAL = {
    "api",
    "min_bond",
    "payout_s",
    "timelock_s",
    "native_usd",
    "members",
    "slow_window_ppm",  # earlier plans have it; breakers no longer slow liquidations
    "liquidations_per_s",
}

HEARTBEAT_S = 86_400
"""A feed's default heartbeat: the longest in common use."""
MAX_HEARTBEAT_S = 2 * 86_400
"""A venue treats a feed as retired after three days without an update."""
SKEW_SCALE_MULTIPLE = 10
"""The default skew scale, as a multiple of the position that the pool can cover. A pool that is
fully used by one side then earns a tenth of the highest funding: 0.1 % a day."""
FUNDING_POOL_USD = 5_000_000
"""The pool for which funding is scaled if the plan states none."""


@dataclass(frozen=True, slots=True)
class TokenPlan:
    """An existing token, its price feed, and the feed's heartbeat."""

    symbol: str
    address: bytes
    feed: bytes
    heartbeat_s: int


@dataclass(frozen=True, slots=True)
class MarketPlan:
    """A perp market: its feed, the feed's heartbeat and threshold, and the price gap to cover."""

    symbol: bytes
    feed: bytes
    heartbeat_s: int
    threshold_ppm: int
    gap_ppm: int
    skew_scale_usd: int = 0
    """The imbalance at which funding is highest; 0 derives it from the pool and the gap."""


@dataclass(frozen=True, slots=True)
class ChainPlan:
    """A network's tokens, markets and settings on one chain."""

    id: ChainId
    rpc: tuple[str, ...]
    tokens: tuple[TokenPlan, ...]
    markets: tuple[MarketPlan, ...]
    sequencer: bytes
    fill_fee: int
    transaction_cost: int = 0
    """µUSD; 0 selects the default for the chain's block time."""
    max_penalty: int = 0
    """µUSD; 0 selects the descriptor's default."""
    pool_usd: int = 0
    """The expected value of the chain's liquidity pool in dollars; 0 if the plan states none."""
    order_delay_s: int | None = None
    """Only a venue of contract version 6 has this delay; see `order_delay`."""
    confirmations: int = 0
    allowance_usd: int = 0
    """The dollars of confirmed, unfinalized deposits that may back credit at once."""

    def order_delay(self, contracts: Contracts) -> int:
        """Return the order delay of the chain's venue in seconds."""
        if contracts.quotes_orders:
            return ORDER_DELAY_S
        return ORDER_DELAY_6_S if self.order_delay_s is None else self.order_delay_s

    def new_markets(self, prices_e8: Sequence[int]) -> tuple[NewMarket, ...]:
        """Return the markets as a deployment takes them, given their prices in the same order."""
        return tuple(
            NewMarket(
                market.symbol,
                price,
                market.threshold_ppm,
                market.gap_ppm,
                market.heartbeat_s,
                market.skew_scale_usd or self._skew_scale_usd(market),
            )
            for market, price in zip(self.markets, prices_e8, strict=True)
        )

    def _skew_scale_usd(self, market: MarketPlan) -> int:
        return SKEW_SCALE_MULTIPLE * (self.pool_usd or FUNDING_POOL_USD) * PPM // market.gap_ppm


@dataclass(frozen=True, slots=True)
class NetworkPlan:
    """A network to be deployed."""

    name: str
    set: str
    tick_ms: int
    committee_size: int
    hub: ChainId
    chains: tuple[ChainPlan, ...]
    folder: Path
    min_bond: int = MIN_BOND_WEI
    payout_s: int = DAY_S
    timelock_s: int = Delays.production().timelock
    native_e8: int = 0
    """The price of the hub's native token in 10**-8 dollars; 0 if the plan does not state it."""
    ledgers: tuple[LedgerPlan, ...] = ()
    members: tuple[bytes, ...] = ()
    """The admitted operators, sorted; empty if the plan has no list."""
    api: tuple[str, ...] = ()
    """The keepers' URLs for traders. No digest covers them."""
    liquidations_per_s: int = 0
    """The rate that all venues together must sustain; 0 leaves the set's limits as they are."""
    hub_feeds: tuple[Feed, ...] = ()
    """The hub's feeds of markets that other chains trade."""

    def extra_feeds(self, chain: ChainId) -> list[Feed]:
        """Return the feeds on a chain that price no token or market of its own."""
        coins = [ledger.feed for ledger in self.ledgers]
        return [*coins, *self.hub_feeds] if chain == self.hub else []

    @property
    def delays(self) -> Delays:
        """The delays of the network's contracts."""
        return dataclasses.replace(Delays.production(), timelock=self.timelock_s)

    @property
    def id(self) -> bytes:
        """The network's id, derived from its name."""
        return keccak(b"flowkeeper network " + self.name.encode())


def _address(text: object, label: str) -> bytes:
    try:
        return read_address(text)
    except ValueError as error:
        raise ValueError(f"{label}: {error}") from None


def _token(name: str, row: Any) -> TokenPlan:
    if not isinstance(row, dict) or not {"address", "feed"} <= set(row):
        raise ValueError(f"token {name} needs an address and a feed")
    return TokenPlan(
        name,
        _address(row["address"], f"token {name}"),
        _address(row["feed"], f"feed of token {name}"),
        _heartbeat(row, name),
    )


def _bounded_integer(value: object, label: str) -> int:
    if type(value) is not int or not 0 <= value <= 100 * PPM:
        raise ValueError(f"{label} {value!r} is not a number from 0 to {100 * PPM}")
    return value


def _amount(raw: Mapping[str, Any], key: str, decimals: int, default: int) -> int:
    """Return an optional decimal amount in its smallest unit."""
    if key not in raw:
        return default
    with suppress(ArithmeticError):
        units = Decimal(str(raw[key])) * 10**decimals
        if 1 <= units < 2**96 and units == int(units):
            return int(units)
    raise ValueError(f'{key} {raw[key]!r} is not a positive amount like "{0.5 if decimals else 5}"')


def _heartbeat(row: Mapping[str, Any], name: str) -> int:
    seconds = _bounded_integer(row.get("heartbeat_s", HEARTBEAT_S), f"heartbeat_s of {name}")
    if seconds > MAX_HEARTBEAT_S:
        raise ValueError(
            f"heartbeat_s of {name} is {seconds}, but must be at most {MAX_HEARTBEAT_S}"
        )
    return seconds


def _market(name: str, row: object) -> MarketPlan:
    """Return a market; an address alone is a feed with the usual threshold."""
    fields = row if isinstance(row, Mapping) else {"feed": row}
    known = {"feed", "heartbeat_s", "threshold_ppm", "gap_ppm", "skew_scale_usd"}
    if unknown_keys := set(fields) - known:
        raise ValueError(f"unknown key {min(unknown_keys)!r} of market {name}")
    threshold = _bounded_integer(
        fields.get("threshold_ppm", THRESHOLD_PPM), f"threshold_ppm of {name}"
    )
    gap = _bounded_integer(fields.get("gap_ppm", GAP_PPM), f"gap_ppm of {name}")
    if not 0 < gap <= MAX_GAP_PPM:
        raise ValueError(f"gap_ppm of {name} is {gap}, but must be from 1 to {MAX_GAP_PPM}")
    feed = _address(fields.get("feed"), f"feed of {name}")
    skew_scale = _amount(fields, "skew_scale_usd", 0, 0)
    return MarketPlan(symbol(name), feed, _heartbeat(fields, name), threshold, gap, skew_scale)


def _chain(chain: str, row: Mapping[str, Any]) -> ChainPlan:
    unknown = set(row) - ({field.name for field in dataclasses.fields(ChainPlan)} - {"id"})
    if unknown:
        raise ValueError(f"unknown key {min(unknown)!r} in [chains.{chain}]")
    rpc = row["rpc"]
    if not isinstance(rpc, list) or not rpc:
        raise ValueError(f'chains.{chain}.rpc must be a list of endpoints, such as ["https://…"]')
    tokens = tuple(_token(name, entry) for name, entry in sorted(row.get("tokens", {}).items()))
    if len({token.address for token in tokens}) < len(tokens):
        raise ValueError(f"two tokens of chain {chain} have the same address")
    pool_usd = _amount(row, "pool_usd", 0, 0)
    if pool_usd and not row.get("markets"):
        raise ValueError(f"chain {chain} has a pool_usd, but no markets and therefore no pool")
    if pool_usd > MAX_POOL_USD:
        raise ValueError(f"pool_usd of chain {chain} is above {MAX_POOL_USD:,} dollars")
    order_delay_s = row.get("order_delay_s", ORDER_DELAY_S)
    if type(order_delay_s) is not int or not 0 <= order_delay_s <= ORDER_DELAY_S:
        raise ValueError(f"order_delay_s of chain {chain} must be from 0 to {ORDER_DELAY_S}")
    return ChainPlan(
        ChainId(int(chain)),
        tuple(map(str, rpc)),
        tokens,
        tuple(_market(name, entry) for name, entry in sorted(row.get("markets", {}).items())),
        _address(row["sequencer"], "sequencer") if "sequencer" in row else bytes(20),
        _bounded_integer(row.get("fill_fee", FILL_FEE), "fill_fee"),
        _bounded_integer(row.get("transaction_cost", 0), "transaction_cost"),
        _amount(row, "max_penalty", 6, 0),
        pool_usd,
        row.get("order_delay_s"),
        *_allowance(chain, row),
    )


def _allowance(chain: str, row: Mapping[str, Any]) -> tuple[int, int]:
    """Return a chain's confirmations and its allowance in dollars, or zeros."""
    confirmations = _bounded_integer(row.get("confirmations", 0), "confirmations")
    dollars = _amount(row, "allowance_usd", 0, 0)
    if bool(confirmations) != bool(dollars):
        raise ValueError(f"chain {chain} needs both confirmations and allowance_usd, or neither")
    if dollars and not MIN_ALLOWANCE_USD <= dollars <= MAX_POOL_USD:
        limits = f"{MIN_ALLOWANCE_USD} to {MAX_POOL_USD:,} dollars"
        raise ValueError(f"allowance_usd of chain {chain} must be from {limits}")
    if dollars and not row.get("tokens"):
        raise ValueError(f"chain {chain} has an allowance_usd, but no tokens to deposit")
    return confirmations, dollars


def _liquidations_per_s(raw: Mapping[str, Any], chains: Sequence[ChainPlan]) -> int:
    if (rate := raw.get("liquidations_per_s")) is None:
        return 0
    if type(rate) is not int or not 0 < rate <= MAX_LIQUIDATIONS_PER_S:
        raise ValueError(
            f"liquidations_per_s {rate!r} is not a whole number from 1 to {MAX_LIQUIDATIONS_PER_S}"
        )
    if not any(chain.markets for chain in chains):
        raise ValueError("liquidations_per_s needs a chain with markets")
    return rate


def _hub_feeds(rows: Mapping[str, Any], chains: Sequence[ChainPlan]) -> tuple[Feed, ...]:
    listed = [_market(name, row) for name, row in sorted(rows.items())]
    traded = {market.symbol for chain in chains for market in chain.markets}
    if not traded.issuperset(one.symbol for one in listed):
        raise ValueError("the hub trades no markets, so it can list only those of other chains")
    return tuple(Feed(one.symbol, one.feed, one.heartbeat_s, one.threshold_ppm) for one in listed)


def _api(listed: object) -> tuple[str, ...]:
    """Return the keepers' URLs. The description is public, so they must hold no password."""
    if not isinstance(listed, list) or not all(isinstance(url, str) for url in listed):
        raise ValueError("api must be a list of URLs")
    for parts in map(urlsplit, listed):
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError("each URL in api must begin with https:// or http:// and a host")
        if "@" in parts.netloc or parts.query:
            raise ValueError("a URL in api is published, so it can have no password or query")
    return tuple(listed)


def read_members(listed: object, committee_size: int = 4) -> tuple[bytes, ...]:
    """Return a list of operator addresses in order, or raise ValueError."""
    if not isinstance(listed, list) or not committee_size <= len(listed) <= MAX_ROWS:
        raise ValueError(f"members must list {committee_size} to {MAX_ROWS} operator addresses")
    members = {_address(text, "members") for text in listed}
    if len(members) < len(listed):
        raise ValueError("members lists an address twice")
    return tuple(sorted(members))


def read(path: Path) -> NetworkPlan:
    """Read a plan file.

    Raises:
        ConfigError: a value is invalid or missing.
    """
    try:
        raw = parse_toml(read_text(path))
        known = {field.name for field in dataclasses.fields(NetworkPlan)}
        known -= {"folder", "native_e8", "ledgers", "hub_feeds"}
        if unexpected := (set(raw) ^ known) - _OPTIONAL:
            unknown_keys = min(unexpected)
            raise ValueError(
                f"{unknown_keys!r} is {'unknown' if unknown_keys in raw else 'missing'}"
            )
        on_hub = raw["chains"].get(str(raw["hub"]), {}).pop("markets", {})
        rows = sorted(raw["chains"].items())
        chains = tuple(_chain(chain, row) for chain, row in rows if "ledger" not in row)
        ledgers = tuple(
            read_ledger(chain, row, _heartbeat(row, f"chain {chain}"))
            for chain, row in rows
            if "ledger" in row
        )
        if len({int(chain) for chain, _ in rows}) < len(rows):
            raise ValueError("a chain is listed twice")
        if len({ledger.feed.market for ledger in ledgers}) < len(ledgers):
            raise ValueError("two Bitcoin chains have the same coin")
        plan = NetworkPlan(
            str(raw["name"]),
            str(raw["set"]),
            int(raw["tick_ms"]),
            int(raw["committee_size"]),
            ChainId(int(raw["hub"])),
            tuple(sorted(chains, key=lambda chain_plan: chain_plan.id)),
            path.parent,
            _amount(raw, "min_bond", 18, MIN_BOND_WEI),
            _bounded_integer(raw.get("payout_s", DAY_S), "payout_s"),
            _bounded_integer(raw.get("timelock_s", Delays.production().timelock), "timelock_s"),
            _amount(raw, "native_usd", PRICE_DECIMALS, 0),
            ledgers,
            read_members(raw["members"], int(raw["committee_size"])) if "members" in raw else (),
            _api(raw.get("api", [])),
            _liquidations_per_s(raw, chains),
            _hub_feeds(on_hub, chains),
        )
        if 1000 * plan.payout_s < plan.tick_ms or not 1 <= plan.timelock_s <= 7 * DAY_S:
            raise ValueError(
                f"payout_s ({plan.payout_s}) must be at least one tick ({plan.tick_ms} ms),"
                f" and timelock_s ({plan.timelock_s}) from 1 s to 7 days"
            )
        hub = next((chain for chain in plan.chains if chain.id == plan.hub), None)
        if hub is None or hub.markets:
            raise ValueError(f"the hub {plan.hub} must be one of the chains, without markets")
        if plan.tick_ms < 100 or not 4 <= plan.committee_size <= 31:
            raise ValueError(
                f"tick_ms ({plan.tick_ms}) must be at least 100,"
                f" and committee_size ({plan.committee_size}) from 4 to 31"
            )
        if not any(chain.tokens for chain in plan.chains):
            raise ValueError("no chain accepts collateral: add a token under [chains.ID.tokens]")
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        remedy = "compare it with the template that `keeper network new` writes"
        if str(error).startswith("Cannot overwrite a value"):  # tomllib's text for a repeated key
            remedy = "remove one of the two rows; `keeper network new --empty` adds no known ones"
        problem = f"cannot read the network's plan: {error}"
        raise ConfigError(problem, where=str(path), remedy=remedy) from error
    return plan
