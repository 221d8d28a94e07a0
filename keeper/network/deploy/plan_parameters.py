"""Derive a planned network's shared parameters from its chains' timing, and compare deployed ones.

The plan's `set` selects the parameters: "main", "devnet" or a file. Parameters that end in
`_blocks` are in seconds.
"""

import dataclasses
from collections.abc import Iterator, Mapping
from functools import reduce
from pathlib import Path
from typing import Any

from keeper.bridges.known import native_symbol
from keeper.common.errors import ConfigError
from keeper.common.storage.files import finite_number, parse_json, parse_toml, read_text
from keeper.common.units import PPM, PRICE_DECIMALS, ChainId, ceil_div, symbol
from keeper.network.deploy.added_markets import (
    added_markets,
    as_deployed,
    with_added_markets,
)
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.ledger_plan import with_ledger
from keeper.network.deploy.margin_terms import (
    with_known_finality,
    with_margin_terms,
    with_venue_ratios,
)
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.network.deploy.plan_capacity import with_liquidation_rate
from keeper.settings.parameters import ChainParameters, Parameters
from keeper.settings.parameters.capacity import DELIVERY_S
from keeper.settings.parameters.json_format import parse

SLOW_BLOCK_MS = 10_000
SLOW_CHAIN_COST_UUSD, FAST_CHAIN_COST_UUSD = 500_000, 20_000
"""Assumed µUSD for 110,000 gas on a chain with slow blocks, and with fast ones: 1.5 gwei and
0.06 gwei at 3,000 dollars."""
MIN_GAS_MULTIPLE = 20
"""A transfer is at least this many times its transaction's cost."""
MAX_DEVIATION_PERCENT = 25
"""`native_usd` and the feed may differ by this share of the lower price without a warning."""
_WEI_PER_UNIT_E8 = 10 ** (18 + PRICE_DECIMALS) // PPM
"""Divided by a native token's price in 10**-8 dollars, this gives the wei worth one µUSD."""
_MIN_OUTAGE_S = 1_800
"""The shortest absence of keepers after which the set "main" lets anyone liquidate."""
_MEASURED = {"bond_per_unit": 10} | dict.fromkeys((
    "finality_s", "bridge_p95_s", "execution_s", "transaction_cost", "transfer_minimum",
    "state_soft_age_s", "state_hard_age_s", "public_after_blocks", "credit_blocks",
    "release_blocks", "transfer_blocks",
), 4)  # fmt: skip
"""The parameters that the set "main" computes from measurements → the factor by which they vary."""
_FORMER_KEYS = {"liquidation.window_value", "breakers.slow_window_ppm"}
"""Earlier releases derived these from a plan. They no longer limit liquidations."""


def parameters(plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming]) -> Parameters:
    """Return the shared parameters with which a network is founded.

    Raises:
        ConfigError: the set's file cannot be used.
    """
    has_terms = plan.set == "main"
    named = _named_set(plan, with_known_finality(timings) if has_terms else timings)
    named = reduce(with_ledger, plan.ledgers, named)
    if plan.set in ("main", "devnet"):
        named = with_added_markets(named, added_markets(plan, timings))
    if has_terms:
        named = with_margin_terms(named, _venues(plan))
    named = with_liquidation_rate(named, plan)
    rotation = dataclasses.replace(named.rotation, admitted=plan.members or named.rotation.admitted)
    return dataclasses.replace(_with_allowances(named, plan), rotation=rotation)


def _with_allowances(base: Parameters, plan: NetworkPlan) -> Parameters:
    """Return a set with the plan's allowances for confirmed deposits."""
    rows = dict(base.margin.chain_of)
    for chain in plan.chains:
        if chain.allowance_usd and chain.id in rows:
            rows[chain.id] = dataclasses.replace(
                rows[chain.id],
                confirmations=chain.confirmations,
                allowance=chain.allowance_usd * PPM,
            )
    margin = dataclasses.replace(base.margin, chains=tuple(rows.values()))
    return dataclasses.replace(base, margin=margin)


def unplanned(plan: NetworkPlan, planned: Parameters, deployed: Parameters) -> list[str]:
    """Return the names of the deployed parameters that no measurement would give for the plan."""
    names = {
        name
        for name, wanted, actual in _differences("", as_deployed(planned, deployed), deployed)
        if plan.set != "main" or not could_be_measured(name, wanted, actual)
    } - _FORMER_KEYS
    if plan.set == "main" and with_venue_ratios(deployed, _venues(plan)) == deployed:
        # The venues' ratios follow from the deployed latencies.
        names = {name for name in names if not name.endswith(".venue_initial_ppm")}
    if plan.set == "main" and deployed.liquidation.public_after_blocks < _MIN_OUTAGE_S:
        names.add("liquidation.public_after_blocks")
    return sorted(names)


def remeasured(today: Parameters, deployed: Parameters) -> str:
    """Return the measured parameters that are more than `MAX_DEVIATION_PERCENT` from today's."""
    return ", ".join(
        f"{name} is {actual:,} (today {wanted:,})"
        for name, wanted, actual in _differences("", today, deployed)
        if name.rpartition(".")[2] in _MEASURED
        and 100 * max(wanted, actual) > (100 + MAX_DEVIATION_PERCENT) * min(wanted, actual)
    )


def could_be_measured(name: str, wanted: Any, actual: Any) -> bool:
    """Return whether another day's measurement explains a difference. Two minutes always do."""
    factor = _MEASURED.get(name.rpartition(".")[2])
    return factor is not None and max(wanted, actual) <= factor * min(wanted, actual) + DELIVERY_S


def _differences(name: str, one: object, other: object) -> Iterator[tuple[str, Any, Any]]:
    if dataclasses.is_dataclass(one):
        for inner in (field.name for field in dataclasses.fields(one) if field.init):
            path = f"{name}.{inner}".lstrip(".")
            yield from _differences(path, getattr(one, inner), getattr(other, inner))
    elif isinstance(one, tuple) and isinstance(other, tuple) and len(one) == len(other):
        for at, pair in enumerate(zip(one, other, strict=True)):
            yield from _differences(f"{name}[{at}]", *pair)
    elif one != other:
        yield name, one, other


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


def _venues(plan: NetworkPlan) -> list[ChainId]:
    return [chain.id for chain in plan.chains if chain.markets]


def _json(path: Path) -> Any:
    content = parse_json(read_text(path), finite_number)
    return content.get("set", content) if isinstance(content, dict) else content


def main_set(base: Parameters, timings: Mapping[ChainId, BlockTiming]) -> Parameters:
    """Return parameters whose time limits allow for the slowest chain's finality.

    `with_margin_terms` then fits the margins to the venues.
    """
    slowest = max(timing.final_s for timing in timings.values())
    lifetime, outage = 2 * slowest + 600, 4 * slowest + _MIN_OUTAGE_S
    chains = tuple(
        ChainParameters(
            chain.chain,
            finality_s=ceil_div(3 * timings[chain.chain].final_s, 2),
            bridge_p95_s=ceil_div(3 * slowest, 2),
            execution_s=max(30, ceil_div(3 * timings[chain.chain].block_ms, 1000)),
            bridge_class=chain.bridge_class,
        )
        for chain in base.margin.chains
    )
    return dataclasses.replace(
        base,
        margin=dataclasses.replace(base.margin, chains=chains),
        breakers=dataclasses.replace(
            base.breakers,
            state_soft_age_s=2 * slowest + 300,  # older state makes a chain reduce-only
            state_hard_age_s=outage,  # older state has no value for initial margin
            negative_gate_blocks=600,  # withdrawals stop this long after uninsured bad debt
        ),
        # Flows are rate-limited per window. Once the keepers have been gone for
        # `public_after_blocks`, anyone may liquidate.
        liquidation=dataclasses.replace(
            base.liquidation, window_blocks=300, public_after_blocks=outage
        ),
        # These are the lifetimes of decisions that grant credit, release a withdrawal, or transfer
        # funds between accounts.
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
