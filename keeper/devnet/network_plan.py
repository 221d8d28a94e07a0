"""Read and verify the TOML plan for a network on public chains.

    network.toml ─▶ read ─▶ NetworkPlan ─▶ measure endpoints ─▶ BlockTiming ─▶ faults? ─▶ deploy.py

A plan that cannot work is rejected before any gas is spent. Examples are decisions that would
expire before a block is final, prices that would always be stale, and contracts that cannot read
their own chain's block hashes.

`keeper network` uses this module. A plan's `set` names the parameters that all keepers share,
`tick_ms` is the network's time step, and `ledgers` are its Bitcoin-family chains.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from functools import reduce
from pathlib import Path
from typing import Any

from keeper.bridges.known import native_symbol
from keeper.chain.evm.client import EvmChain
from keeper.chain.index.watcher import DECIMALS_SELECTOR, LATEST_ROUND
from keeper.chain.port import Call, Level
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.files import finite_number, parse_json, parse_toml, read_text
from keeper.common.hashing import keccak
from keeper.common.hex_input import read_address
from keeper.common.reasons import Reason
from keeper.common.units import PPM, PRICE_DECIMALS, ChainId, ceil_div, symbol, symbol_text
from keeper.devnet.deploy import (
    FILL_FEE,
    GAP_PPM,
    MAX_GAP_PPM,
    MIN_BOND_WEI,
    THRESHOLD_PPM,
    Delays,
)
from keeper.devnet.ledger_plan import LedgerPlan, read_ledger, with_ledger
from keeper.settings.feed_check import wrong_feed
from keeper.settings.network import Feed
from keeper.settings.parameters import ChainParameters, Parameters
from keeper.settings.parameters.json_format import parse

DAY_S = 86_400
SLOW_BLOCK_MS = 10_000
SLOW_CHAIN_COST_UUSD, FAST_CHAIN_COST_UUSD = 500_000, 20_000
"""Assumed µUSD for 110,000 gas on a chain with slow blocks, and with fast ones: 1.5 gwei and
0.06 gwei at 3,000 dollars."""
MIN_GAS_MULTIPLE = 20
"""A transfer is at least this many times its transaction's cost."""
MAX_DEVIATION_PERCENT = 25
"""`native_usd` and the feed may differ by this share of the lower price without a warning."""
_OPTIONAL = {"min_bond", "payout_s", "timelock_s", "native_usd"}
_WEI_PER_UNIT_E8 = 10 ** (18 + PRICE_DECIMALS) // PPM
"""Divided by a native token's price in 10**-8 dollars, this gives the wei worth one µUSD."""
_DESCRIPTION = keccak(b"description()")[:4]
_SPAN = 1_000
"""The number of blocks over which the block time is measured."""
_MARGIN_S = 120
"""Time to certify, relay and mine a decision once its block is final."""
_ARB_SYS = "0x" + (bytes(19) + b"\x64").hex()
"""Arbitrum's system contract. Where it exists, `BLOCKHASH` does not return this chain's hashes."""
_HISTORY = "0x0000F90827F1C53a10cb7A002335175320002935"
"""The history contract of EIP-2935, which keeper/contracts/heads.vy calls."""

TEMPLATE = """\
# A Flowkeeper network. `keeper network verify` reports what would not work, `deploy` puts the
# contracts on these chains and writes the descriptor that keepers and traders get.

name = "{name}"
# Numbers that all keepers share: "main", "devnet", or a file that `keeper parameters show --json`
# wrote and you edited.
set = "main"
tick_ms = 1000
committee_size = 4
# The chain that holds the bonds. Perps are traded on the others.
hub = {hub}
# Optional. The smallest bond, in the hub's native token; seconds between two payouts; seconds from
# the agreement on a new committee until it takes over, in which traders can leave.
# min_bond = "1"
# payout_s = 86_400
# timelock_s = 172_800
# Optional. The price of the hub's native token in dollars, at which bonds are valued. By default it
# is read from this plan's feed for that token, such as the feed of ETH-USD or WETH.
# native_usd = "3000"
# To accept bitcoin, see docs/how-to/deposit-bitcoin.md. Add it before you deploy.
{chains}"""
HEARTBEAT_S = 86_400
"""A feed's default heartbeat: the longest in common use."""
MAX_HEARTBEAT_S = 2 * 86_400
"""A venue treats a feed as retired after three days without an update."""
_CHAIN = """
[chains.{chain}]
rpc = ["{url}"]
# Where markets are traded on a rollup: the uptime feed of its sequencer. And what an
# order pays to its filler, in millionths of a dollar: about 250,000 gas.
# sequencer = "0x…"
# fill_fee = 100_000
# What 110,000 gas cost here, in millionths of a dollar. Members are refunded this for each decision
# that they relay, and transfers below 20 times this are held back. The default is 500_000 for
# blocks of 10 s or more, and 20_000 for faster chains.
# transaction_cost = 20_000
# Collateral that the vault takes, with the feed of its price in dollars.
# Heartbeat: the seconds after which a feed publishes an unchanged price, as stated by its
# operator. A dead feed goes unnoticed for this long, so prefer a short one.
[chains.{chain}.tokens]
# USDC = {{ address = "0x…", feed = "0x…", heartbeat_s = 86_400 }}
# Markets traded here, each with its feed; none on the hub. Threshold: the move of the price at
# which the feed publishes, in ppm. A trade in a still market costs that much: prefer a small one.
# Gap: the jump of the price, in ppm, that the pool must be able to pay for, however much is open.
[chains.{chain}.markets]
# ETH-USD = {{ feed = "0x…", heartbeat_s = 3_600, threshold_ppm = 500, gap_ppm = 500_000 }}
"""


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

    def ledger_feeds(self, chain: ChainId) -> list[Feed]:
        """Return the feeds on a chain that price the coins of the Bitcoin chains."""
        return [ledger.feed for ledger in self.ledgers] if chain == self.hub else []

    @property
    def id(self) -> bytes:
        """The network's id, derived from its name."""
        return keccak(b"flowkeeper network " + self.name.encode())


@dataclass(frozen=True, slots=True)
class BlockTiming:
    """A chain's block time, its finality delay, and whether contracts can read block hashes.

    `silent_s` is the age of each feed's last update, or None if the address is not a feed.
    `prices_e8` has the price of each feed that reports a positive one, in 10**-8 dollars.
    """

    block_ms: int
    final_s: int
    has_block_history: bool = True
    feed_age_s: Mapping[bytes, int | None] = field(default_factory=dict)
    prices_e8: Mapping[bytes, int] = field(default_factory=dict)
    descriptions: Mapping[bytes, str] = field(default_factory=dict)
    """The name that each feed gives itself, if it has one."""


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
        raise ValueError(f"{label} {value!r} is no number from 0 to {100 * PPM}")
    return value


def _amount(raw: Mapping[str, Any], key: str, decimals: int, default: int) -> int:
    """Return an optional decimal amount in its smallest unit."""
    if key not in raw:
        return default
    with suppress(ArithmeticError):
        units = Decimal(str(raw[key])) * 10**decimals
        if 1 <= units < 2**96 and units == int(units):
            return int(units)
    raise ValueError(f'{key} {raw[key]!r} is not a positive amount like "0.5"')


def _heartbeat(row: Mapping[str, Any], name: str) -> int:
    seconds = _bounded_integer(row.get("heartbeat_s", HEARTBEAT_S), f"heartbeat_s of {name}")
    if seconds > MAX_HEARTBEAT_S:
        raise ValueError(f"heartbeat_s of {name} is {seconds}: at most {MAX_HEARTBEAT_S}")
    return seconds


def _market(name: str, row: object) -> MarketPlan:
    """Return a market; an address alone is a feed with the usual threshold."""
    fields = row if isinstance(row, Mapping) else {"feed": row}
    if unknown_keys := set(fields) - {"feed", "heartbeat_s", "threshold_ppm", "gap_ppm"}:
        raise ValueError(f"unknown key {min(unknown_keys)!r} of market {name}")
    threshold = _bounded_integer(
        fields.get("threshold_ppm", THRESHOLD_PPM), f"threshold_ppm of {name}"
    )
    gap = _bounded_integer(fields.get("gap_ppm", GAP_PPM), f"gap_ppm of {name}")
    if not 0 < gap <= MAX_GAP_PPM:
        raise ValueError(f"gap_ppm of {name} is {gap}: a jump is from 1 to {MAX_GAP_PPM}")
    feed = _address(fields.get("feed"), f"feed of {name}")
    return MarketPlan(symbol(name), feed, _heartbeat(fields, name), threshold, gap)


def _chain(chain: str, row: Mapping[str, Any]) -> ChainPlan:
    unknown = set(row) - {"rpc", "tokens", "markets", "sequencer", "fill_fee", "transaction_cost"}
    if unknown:
        raise ValueError(f"unknown key {min(unknown)!r} in [chains.{chain}]")
    rpc = row["rpc"]
    if not isinstance(rpc, list) or not rpc:
        raise ValueError(f'chains.{chain}.rpc is a list with an endpoint: ["https://…"]')
    return ChainPlan(
        ChainId(int(chain)),
        tuple(map(str, rpc)),
        tuple(_token(name, entry) for name, entry in sorted(row.get("tokens", {}).items())),
        tuple(_market(name, entry) for name, entry in sorted(row.get("markets", {}).items())),
        _address(row["sequencer"], "sequencer") if "sequencer" in row else bytes(20),
        _bounded_integer(row.get("fill_fee", FILL_FEE), "fill_fee"),
        _bounded_integer(row.get("transaction_cost", 0), "transaction_cost"),
    )


def read(path: Path) -> NetworkPlan:
    """Read a network's file.

    Raises:
        ConfigError: a value is invalid or missing.
    """
    try:
        raw = parse_toml(read_text(path))
        known = {field.name for field in dataclasses.fields(NetworkPlan)}
        known -= {"folder", "native_e8", "ledgers"}
        if unexpected := (set(raw) ^ known) - _OPTIONAL:
            unknown_keys = min(unexpected)
            raise ValueError(
                f"{unknown_keys!r} is {'unknown' if unknown_keys in raw else 'missing'}"
            )
        rows = sorted(raw["chains"].items())
        chains = tuple(_chain(chain, row) for chain, row in rows if "ledger" not in row)
        ledgers = tuple(
            read_ledger(chain, row, _heartbeat(row, f"chain {chain}"))
            for chain, row in rows
            if "ledger" in row
        )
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
        )
        if 1000 * plan.payout_s < plan.tick_ms or not 1 <= plan.timelock_s <= 7 * DAY_S:
            raise ValueError("payout_s is at least one tick, and timelock_s from 1 s to 7 days")
        hub = next((chain for chain in plan.chains if chain.id == plan.hub), None)
        if hub is None or hub.markets:
            raise ValueError(f"the hub {plan.hub} must be one of the chains, without markets")
        if plan.tick_ms < 100 or not 4 <= plan.committee_size <= 31:
            raise ValueError("a tick has at least 100 ms, a committee 4 to 31 seats")
        if not any(chain.tokens for chain in plan.chains):
            raise ValueError("no chain takes collateral: name a token")
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise ConfigError(
            f"cannot read the network's plan: {error}",
            where=str(path),
            remedy="compare with what `keeper network new` writes",
        ) from error
    return plan


async def measure(chain: EvmChain, feeds: Sequence[bytes] = ()) -> BlockTiming:
    """Measure a chain's block timing and the age of its feeds.

    Raises:
        RemoteFault: too few endpoints answer, or they serve another chain.
    """
    for endpoint in chain.endpoints.health:
        served = int(await endpoint.rpc.call("eth_chainId"), 16)
        if served != chain.id:
            detail = f"it serves chain {served}, not {chain.id}"
            raise RemoteFault(endpoint.rpc.name, Reason.ENDPOINT_LIED, detail)
    head, final = await chain.head(), await chain.head(Level.FINAL)
    span = min(_SPAN, int(head.ref.number))
    (old,) = await chain.by_number([head.ref.number - span])
    block_ms = 1000 * (head.timestamp - old.timestamp) // max(1, span)
    has_history = await _reports_block_hashes(chain, int(old.ref.number), old.ref.hash)
    reads = [
        Call(feed, view)
        for feed in feeds
        for view in (LATEST_ROUND, DECIMALS_SELECTOR, _DESCRIPTION)
    ]
    answers = await chain.calls(reads, head.ref) if feeds else ()
    rounds, scales = answers[::3], answers[1::3]
    silent_s = {
        feed: head.timestamp - int.from_bytes(reply.output[96:128], "big")
        if reply.ok and len(reply.output) == 160
        else None
        for feed, reply in zip(feeds, rounds, strict=True)
    }
    prices = {
        feed: price
        for feed, reply, scale in zip(feeds, rounds, scales, strict=True)
        if silent_s[feed] is not None and scale.ok and len(scale.output) == 32
        for answer in (int.from_bytes(reply.output[32:64], "big", signed=True),)
        if (price := answer * 10**PRICE_DECIMALS // 10 ** scale.output[31]) > 0
    }
    names = {
        feed: reply.output[64:128].rstrip(b"\0").decode(errors="replace")  # after offset and length
        for feed, reply in zip(feeds, answers[2::3], strict=True)
        if reply.ok
    }
    final_s = head.timestamp - final.timestamp
    return BlockTiming(max(1, block_ms), final_s, has_history, silent_s, prices, names)


async def _reports_block_hashes(chain: EvmChain, number: int, block_hash: bytes) -> bool:
    """Return whether contracts on the chain read the same block hash that keepers see."""
    call = chain.endpoints.call
    if await call("eth_getCode", [_HISTORY, "latest"]) == "0x":
        return bool(await call("eth_getCode", [_ARB_SYS, "latest"]) == "0x")
    request = {"to": _HISTORY, "data": "0x" + number.to_bytes(32, "big").hex()}
    return bool(await call("eth_call", [request, "latest"]) == "0x" + block_hash.hex())


def parameters(plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]) -> Parameters:
    """Return the network's shared parameters.

    Raises:
        ConfigError: the set's file cannot be used.
    """
    return reduce(with_ledger, plan.ledgers, _named_set(plan, timings))


def _named_set(plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]) -> Parameters:
    base = Parameters.devnet([chain.id for chain in plan.chains])
    if plan.set == "devnet":
        return base
    if plan.set == "main":
        return _with_costs(main_set(base, timings), plan, timings)
    path = plan.folder / plan.set
    try:
        return parse(parse_toml(read_text(path)) if path.suffix == ".toml" else _json(path))
    except ValueError as error:
        raise ConfigError(f"cannot use the set: {error}", where=str(path)) from error


def _json(path: Path) -> Any:
    content = parse_json(read_text(path), finite_number)
    return content.get("set", content) if isinstance(content, dict) else content


def main_set(base: Parameters, timings: Mapping[ChainId, BlockTiming]) -> Parameters:
    """Return parameters whose time limits allow for the slowest chain's finality."""
    slowest = max(timing.final_s for timing in timings.values())
    lifetime, outage = 2 * slowest + 600, 4 * slowest + 1_800
    chains = tuple(
        ChainParameters(
            chain.chain,
            ceil_div(3 * timings[chain.chain].final_s, 2),
            ceil_div(3 * slowest, 2),
            max(30, ceil_div(3 * timings[chain.chain].block_ms, 1000)),
            chain.bridge_class,
        )
        for chain in base.margin.chains
    )
    return dataclasses.replace(
        base,
        margin=dataclasses.replace(base.margin, chains=chains),
        breakers=dataclasses.replace(
            base.breakers,
            state_soft_age_s=2 * slowest + 300,
            state_hard_age_s=outage,
            negative_gate_blocks=600,
        ),
        liquidation=dataclasses.replace(
            base.liquidation, window_blocks=300, public_after_blocks=outage
        ),
        clearing=dataclasses.replace(
            base.clearing, credit_blocks=lifetime, release_blocks=lifetime, transfer_blocks=lifetime
        ),
    )


def _with_costs(
    base: Parameters, plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]
) -> Parameters:
    """Return a set with the plan's payout period, bond value, and minimums worth the gas."""
    costs = {
        chain.id: chain.transaction_cost
        or (
            SLOW_CHAIN_COST_UUSD
            if timings[chain.id].block_ms >= SLOW_BLOCK_MS
            else FAST_CHAIN_COST_UUSD
        )
        for chain in plan.chains
    }
    chains = tuple(
        dataclasses.replace(
            entry,
            transaction_cost=costs[entry.chain],
            transfer_minimum=MIN_GAS_MULTIPLE * costs[entry.chain],
        )
        for entry in base.margin.chains
    )
    reward_ticks = 1000 * plan.payout_s // plan.tick_ms
    price = native_price(plan, timings)
    per_unit = ceil_div(_WEI_PER_UNIT_E8, price) if price else base.competition.bond_per_unit
    return dataclasses.replace(
        base,
        margin=dataclasses.replace(base.margin, chains=chains),
        competition=dataclasses.replace(
            base.competition, reward_ticks=reward_ticks, bond_per_unit=per_unit
        ),
    )


def native_price(plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]) -> int:
    """Return the price of the hub's native token in 10**-8 dollars, or 0 if the plan has none.

    A hub that is not built in is taken to use ether, as in a keeper's settings. Of several feeds
    the lowest price counts, so that no bond is overvalued.
    """
    name = native_symbol(plan.hub) or "ETH"
    prices = [
        timings[chain.id].prices_e8.get(feed, 0)
        for chain in plan.chains
        for feed in (
            *(token.feed for token in chain.tokens if token.symbol == f"W{name}"),
            *(market.feed for market in chain.markets if market.symbol == symbol(f"{name}-USD")),
        )
    ]
    return plan.native_e8 or min(filter(None, prices), default=0)


def describe_bond_value(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming], parameter_set: Parameters
) -> str:
    """Return the price at which a parameter set values bonds, and the source of that price."""
    if plan.set != "main":
        source = "the set's bond_per_unit"
    elif plan.native_e8:
        source = "native_usd"
        if feed_e8 := native_price(dataclasses.replace(plan, native_e8=0), timings):
            source += f"; the plan's feed reports ${feed_e8 / 10**PRICE_DECIMALS:,.6g}"
    elif native_price(plan, timings):
        source = "the plan's feed"
    else:
        source = "an assumption, because the plan has no feed for it: set native_usd"
    return f"{bond_value(parameter_set)}, from {source}"


def bond_value_warning(plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]) -> str:
    """Return a warning if `native_usd` is far from the plan's feed, or else an empty text."""
    feed_e8 = native_price(dataclasses.replace(plan, native_e8=0), timings)
    low, high = sorted((plan.native_e8, feed_e8))
    if plan.set != "main" or not low or 100 * high <= (100 + MAX_DEVIATION_PERCENT) * low:
        return ""
    stated, fed = (f"${e8 / 10**PRICE_DECIMALS:,.6g}" for e8 in (plan.native_e8, feed_e8))
    effect = "small" if plan.native_e8 > feed_e8 else "large"
    return (
        f"native_usd is {stated}, but the plan's feed reports {fed}, so fines and bond locks are"
        f" too {effect}. Before deployment, correct or remove native_usd; afterwards, propose a"
        " new bond_per_unit."
    )


def bond_value(parameter_set: Parameters) -> str:
    """Return the price at which a parameter set values bonds."""
    dollars = 10**18 / PPM / parameter_set.competition.bond_per_unit
    return f"${dollars:,.6g} for one native token of the hub"


def faults(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming], parameter_set: Parameters
) -> Iterator[str]:
    """Yield each reason why the plan cannot work, with the two conflicting values."""
    limits, clearing = parameter_set.breakers, parameter_set.clearing
    native = native_symbol(plan.hub)
    if plan.set == "main" and native not in ("", "ETH") and not native_price(plan, timings):
        yield f"bonds are in {native}, for which the plan has no feed: set native_usd to its price"
    for chain in plan.chains:
        timing = timings[chain.id]
        where = f"chain {chain.id}"
        final = f"its blocks are final after {timing.final_s} s"
        if not timing.has_block_history:
            yield (
                f"{where}: contracts there cannot tell its blocks (EIP-2935): no member could be"
                " held to a false one"
            )
        for name in ("credit", "release", "transfer"):
            lifetime = getattr(clearing, f"{name}_blocks")
            if lifetime < timing.final_s + _MARGIN_S:
                yield f"{where}: a {name} lives {lifetime} s, and {final}"
        if limits.state_soft_age_s < timing.final_s + _MARGIN_S:
            yield f"{where}: state is old after {limits.state_soft_age_s} s, and {final}"
        declared = parameter_set.margin.chain_of.get(chain.id)
        if declared is None:
            yield f"{where}: the parameter set has no entry for it in margin.chains"
        elif declared.finality_s < timing.final_s:
            yield f"{where}: margins assume finality after {declared.finality_s} s, and {final}"
        assets = parameter_set.margin.asset_of
        for token in chain.tokens:
            if symbol(token.symbol) not in assets:
                yield f"{where}: the set has no collateral {token.symbol}"
        for market in chain.markets:
            if market.symbol not in parameter_set.margin.market_of:
                yield f"{where}: the set has no market {symbol_text(market.symbol)}"
        feeds = [(listed.symbol, listed.feed, listed.heartbeat_s) for listed in chain.tokens]
        feeds += [
            (symbol_text(listed.symbol), listed.feed, listed.heartbeat_s)
            for listed in chain.markets
        ]
        for coin in plan.ledger_feeds(chain.id):
            feeds.append((symbol_text(coin.market), coin.address, coin.heartbeat_s))
            if coin.market not in assets:
                yield f"the set has no collateral {symbol_text(coin.market)}: use a file as `set`"
        for name, feed, heartbeat in feeds:
            reported = timing.descriptions.get(feed, ""), timing.prices_e8.get(feed, 0)
            if mismatch := wrong_feed(parameter_set.margin, name, *reported):
                yield f"{where}: {mismatch}"
            silent = timing.feed_age_s.get(feed, 0)
            if silent is None:
                yield f"{where}: 0x{feed.hex()} is no feed of {name}"
            elif silent > heartbeat + limits.oracle_age_s:
                yield f"{where}: the feed of {name} said nothing for {silent} s, not {heartbeat}"


def template(name: str, hub: int, chains: Sequence[tuple[int, str]]) -> str:
    """Return a commented plan file to start from."""
    rows = "".join(_CHAIN.format(chain=chain, url=url) for chain, url in chains)
    return TEMPLATE.format(name=name, hub=hub, chains=rows)
