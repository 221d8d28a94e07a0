"""Check a deployed network's contracts for `keeper network verify`: code, wiring and seats.

A third of the seats can halt consensus. A "ledger" is a Bitcoin-family chain, which has no
contracts, and its pin is the id of the block from which keepers start.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from itertools import starmap
from typing import Any

from eth_abi.abi import decode
from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Rpc
from keeper.common.abi import word
from keeper.common.errors import ConfigError, LocalError, RemoteFault
from keeper.common.hex_input import read_address
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId, symbol, symbol_text
from keeper.contracts import artifact, releases
from keeper.contracts.records.bonds import PEER_TOPIC
from keeper.contracts.records.committee import FIRST_EPOCH, committee_of
from keeper.contracts.releases import CURRENT_VERSION, release_of
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contract_calls import view
from keeper.network.deploy.contracts import wrapped_native
from keeper.network.deploy.creation import HOURLY_LIMIT_UUSD, NOBODY, Arguments
from keeper.network.deploy.descriptor import unplanned_fields
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan
from keeper.network.deploy.plan_parameters import bond_value, unplanned
from keeper.network.deploy.provenance import UNPROVEN, creation_fault, vault_in_use
from keeper.network.doctor.seats import SEAT_COST_PREFIX, UNBONDED_SEATS, seat_cost
from keeper.network.posted_bonds import posted_bonds
from keeper.network.verify.tokens import existing_contracts, market_prices
from keeper.node.doctor.finding import Finding
from keeper.settings.feed_check import DOLLAR
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SETS, rules_of
from keeper.transactions.session import Session
from p2p.types import Member

SEATS, NO_BOND, COMPLETE = "a third of the seats", UNBONDED_SEATS.replace("_", " "), "complete"
REGISTERED = "registered"
_BINDINGS = (
    ("Vault", "breaker", "Breaker"),
    ("Perps", "breaker", "Breaker"),
    ("Escrow", "vault", "Vault"),
    ("Intents", "vault", "Vault"),
)
"""(contract, getter, contract that the deployer binds it to). Unbound, it has no rate limits.
Only contract version 3 needs this check: later addresses prove their bindings."""
MAX_PRICE_RATIO = 10
"""A price from which limits were computed may differ from today's by this factor."""
MAX_DOLLAR_PRICE_PERCENT = 125
"""For a dollar token, the higher of the two prices may be this share of the lower one."""
UNPROVEN_ROW = "creation"
_DO_NOT_USE = "do not use this deployment; check the descriptor, or install a newer release"


async def _call(rpc: Rpc, method: str, *params: object) -> Any:
    return await rpc.call(method, list(params))


async def contract_versions(rpc: Rpc, spec: NetworkSpec, chain: ChainSpec) -> dict[str, int]:
    """Return contract name → contract version for one chain.

    Raises:
        LocalError: a contract's code belongs to no release, or it was not created as released.
    """
    from keeper.chain.trio_web3 import plain_web3  # web3 is slow to import

    eth, where = plain_web3(rpc).eth, f"chain {chain.id}"
    addresses = {name: to_checksum_address(address) for name, address in chain.contracts}
    codes = {name: await eth.get_code(address) for name, address in addresses.items()}
    detected = {name: release_of(name, code) for name, code in codes.items()}
    versions = {name: version for name, version in detected.items() if version is not None}
    if absent := sorted(name for name, code in codes.items() if not code):
        raise LocalError(
            f"there is no code at the address of {', '.join(absent)} on {where}",
            remedy="check the descriptor and the endpoints; if a reorg has undone a part of the"
            " deployment, the founder repeats `keeper network deploy`",
        )
    if unknown := sorted(detected.keys() - versions.keys()):
        raise LocalError(
            f"the code of {', '.join(f'{name} on {where}' for name in unknown)} belongs to no"
            " known release",
            remedy="check the descriptor and the endpoints, or install a newer release",
        )
    if chain.version or chain.arguments:
        if fault := await creation_fault(partial(_call, rpc), spec, chain):
            raise LocalError(fault, where=where, remedy=_DO_NOT_USE)
        return versions
    if min(versions.values(), default=0) == CURRENT_VERSION:
        message = f"the contracts are of version {CURRENT_VERSION}, but no arguments are published"
        raise LocalError(message, where=where, remedy=_DO_NOT_USE)
    for name, getter, target in _BINDINGS:
        if versions.get(name, 0) < 3:
            continue
        contract = eth.contract(addresses[name], abi=artifact(name).abi)
        bound = await contract.functions[getter]().call()
        if bound != addresses.get(target):
            raise LocalError(
                f"{name} is bound to {bound}, not to the {target} at {addresses.get(target)}",
                where=where,
                remedy="do not use this deployment: its rate limits do not apply",
            )
    return versions


async def argument_changes(
    client: EvmChain,
    plan: NetworkPlan,
    chain: ChainSpec,
    planned: ChainPlan,
    parameters: Parameters,
) -> list[str]:
    """Return the chain's published arguments that the plan would not give today.

    Raises:
        LocalError: an argument that no plan can set is not the released one.
    """
    published, is_hub = Arguments.of(chain), chain.id == plan.hub
    released = {
        "delays": replace(plan.delays, timelock=published.delays.timelock),
        "hourly": HOURLY_LIMIT_UUSD,
        "wrapped": wrapped_native(chain.id, chain.tokens) if is_hub else NOBODY,
    }
    if wrong := [name for name, value in released.items() if getattr(published, name) != value]:
        message = f"the published {' and '.join(wrong)} differ from those of this release"
        raise LocalError(message, where=f"chain {chain.id}", remedy=_DO_NOT_USE)
    price_of = {market.symbol: market.price_e8 for market in published.markets}
    assumed = [price_of.get(market.symbol, 0) for market in planned.markets]
    pairs: dict[str, tuple[object, object]] = {
        "markets": (
            (published.venue, published.markets),
            (bool(planned.markets), planned.new_markets(assumed)),
        ),
        "sequencer": (published.sequencer, planned.sequencer),
        "fill_fee": (published.fill_fee, planned.fill_fee),
        "timelock_s": (published.delays.timelock, plan.timelock_s),
    }
    changes = [
        f"chain {chain.id} has a different value of {name}"
        for name, (actual, wanted) in pairs.items()
        if actual != wanted
    ]
    current = await market_prices(client, planned) if any(price_of.values()) else assumed
    for market, then, now in zip(planned.markets, assumed, current, strict=True):
        is_unpriced = market.skew_scale_usd and not then
        if is_unpriced or max(then, now) > MAX_PRICE_RATIO * min(then, now):
            changes.append(
                f"the funding of {symbol_text(market.symbol)} on chain {chain.id} is scaled for a"
                f" price of ${then / 1e8:,.6g}, which is far from today's"
            )
    today = await existing_contracts(client, planned)
    for token, price in zip(today.tokens, today.prices, strict=True):
        low, high = sorted((price, published.prices.get(token.asset, price)))
        is_dollar = (
            token.asset in parameters.clearing.settlement_assets
            or parameters.margin.asset_of[token.asset].underlying == symbol(DOLLAR)
        )
        if 100 * high > (MAX_DOLLAR_PRICE_PERCENT if is_dollar else 100 * MAX_PRICE_RATIO) * low:
            changes.append(
                f"the limits of {symbol_text(token.asset)} on chain {chain.id} assume a price of"
                f" ${published.prices[token.asset] / 1e8:,.6g}, not ${price / 1e8:,.6g}"
            )
    return changes


async def descriptor_changes(
    session: Session,
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    spec: NetworkSpec,
) -> list[str]:
    """Return the fields of a descriptor with published arguments that differ from the plan."""
    starts, existing = {}, {}
    for planned in plan.chains:

        async def read(client: EvmChain, chain: ChainPlan = planned) -> None:
            number = min(max(0, spec.chain(chain.id).start_block), (await client.head()).ref.number)
            (starts[chain.id],) = await client.by_number([number])
            existing[chain.id] = await existing_contracts(client, chain)

        await session.read(planned.id, read)
    founders = {Arguments.of(spec.chain(chain.id)).founder for chain in plan.chains}
    if len(founders) > 1:
        return ["the chains have different founders"]
    names = unplanned_fields(plan, spec, founders.pop(), starts, existing, timings)
    return [f"other values in the descriptor: {', '.join(names)}"] if names else []


async def guard_changes(rpc: Rpc, chain: ChainSpec, now_s: int) -> list[str]:
    """Return a message if the chain's breaker does not limit the vault in use."""
    breaker = chain.contract("Breaker")
    vault, _ = await vault_in_use(partial(_call, rpc), chain.vault, now_s)
    if breaker and await view(rpc, "Breaker", breaker, "guards", vault):
        return []
    return [f"the breaker of chain {chain.id} does not limit the vault 0x{vault.hex()}"]


async def breaker_changes(rpc: Rpc, chain: ChainSpec, parameters: Parameters) -> list[str]:
    """Return the breaker's limits that are missing, or looser than the initial parameters say."""
    read = partial(view, rpc, "Breaker", chain.contract("Breaker"))
    limits, changes = parameters.breakers, []
    for token in chain.tokens:
        worth = partial(Arguments.of(chain).tokens_worth, token)
        capacity, rate, *_ = await read("lanes", word(token.address), False)
        window_s, retained_ppm, begin, *_ = await read("outflows", word(token.address))
        if not (
            0 < capacity <= worth(limits.lane_capacity)
            and rate <= worth(limits.lane_rate)
            and window_s >= limits.outflow_window_s
            and retained_ppm >= limits.outflow_retained_ppm
            and begin <= worth(limits.outflow_begin)
        ):
            name = symbol_text(token.asset)
            changes.append(f"the breaker of chain {chain.id} has looser limits for {name}")
    return changes


async def seat_findings(hub: EvmChain, spec: NetworkSpec) -> list[Finding]:
    """Return the bonds needed to take a third of the seats, and the seats without a bond."""

    async def read(address: bytes, name: str, function: str, *args: object) -> tuple[Any, ...]:
        result = await view(hub.endpoints, name, address, function, *args)
        outputs = artifact(name).entry("function", function)["outputs"]
        return (result,) if len(outputs) == 1 else tuple(result)

    return await seat_cost(spec, read, partial(posted_bonds, hub, spec))


async def first_epoch(client: EvmChain, chain: ChainSpec) -> tuple[object, ...] | None:
    """Return a chain's first key, config and members, or None before they are registered.

    The key is 0 once the members have revoked it.

    Raises:
        LocalError: the chain has a committee that did not begin with the first epoch.
    """
    read = partial(view, client.endpoints, "Committee", chain.contract("Committee"))
    if not await read("current"):
        return None
    if not any(config := await read("config", FIRST_EPOCH)):
        message = f"its committee did not begin with epoch {FIRST_EPOCH}"
        raise LocalError(message, where=f"chain {chain.id}", remedy=_DO_NOT_USE)
    return await read("group_key", FIRST_EPOCH), config, *await read("members", FIRST_EPOCH)


async def committee_changes(hub: EvmChain, spec: NetworkSpec) -> list[str]:
    """Return a message if the first committee's config was computed from another descriptor.

    The config also contains the members' peer ids, which they may have changed since.
    """
    chain = spec.chain(spec.hub)
    if (registered := await first_epoch(hub, chain)) is None:
        return []
    config, addresses = registered[1], [read_address(member) for member in registered[2:]]
    bonds, head = chain.contract("Bonds") or b"", (await hub.head()).ref
    peers = dict.fromkeys(addresses, b"")
    logs = await hub.history([bonds], BlockNumber(chain.start_block), head, [PEER_TOPIC])
    if not logs and int(await view(hub.endpoints, "Bonds", bonds, "admin", addresses[0]), 16):
        detail = f"a member has joined, but they show no such log from block {chain.start_block} on"
        raise RemoteFault("endpoints", Reason.MISSING_BLOCK, detail)
    for log in logs:
        if (operator := log.topics[1][12:]) in peers:
            (peers[operator],) = decode(("bytes",), log.data)
            members = tuple(starmap(Member, peers.items()))
            if committee_of(spec, FIRST_EPOCH, members, spec.rule_set).config == config:
                return []
    return ["the first committee runs with another descriptor"]


def committee_row(committees: Mapping[ChainId, tuple[object, ...] | None]) -> str:
    """Return whether every chain has the first committee.

    Raises:
        LocalError: the founder registered different ones. Each controls its chain's funds.
    """
    registered = list(filter(None, committees.values()))
    keys = {committee[0] for committee in registered} - {0}  # chains revoke one after another
    if len(keys) > 1 or len({committee[1:] for committee in registered}) > 1:
        raise LocalError("the chains have different first committees", remedy=_DO_NOT_USE)
    if all(committees.values()):
        return REGISTERED
    return "not registered yet, so the founder can still register any: keeper network found"


async def plan_changes(hub: Rpc, plan: NetworkPlan, spec: NetworkSpec) -> list[str]:
    """Return the plan's main values that are not the deployed ones; both have the same chains."""
    contract = spec.chain(spec.hub).contract
    min_bond = (await view(hub, "Bonds", contract("Bonds"), "parameters"))[0]
    pairs: dict[str, tuple[object, object]] = {
        "hub": (plan.hub, spec.hub),
        "tick_ms": (plan.tick_ms, spec.tick_ms),
        "committee_size": (plan.committee_size, spec.committee_size),
        "min_bond": (plan.min_bond / 10**18, min_bond / 10**18),
    }
    if spec.contracts.counts_seconds:
        timelock = await view(hub, "Committee", contract("Committee"), "timelock")
        pairs["timelock_s"] = plan.timelock_s, timelock
    # `set` names the plan's parameter set. Plans before rule set 2 had no `payout_s`.
    # `payout_s` and `reward_ticks` are both the time between two payments of keepers' rewards.
    if plan.set == "main" and rules_of(spec.rule_set).optional_parameters:
        ticks = Parameters.decode(spec.parameters).competition.reward_ticks
        if ticks != 1000 * plan.payout_s // spec.tick_ms:
            pairs["payout_s"] = plan.payout_s, ticks * spec.tick_ms // 1000
    changes = [
        f"{key} is {actual}, not {planned}"
        for key, (planned, actual) in pairs.items()
        if planned != actual
    ]
    for chain in plan.chains:
        deployed = spec.chain(chain.id)
        tokens = {(symbol(token.symbol), token.address) for token in chain.tokens}
        feeds = {(symbol(token.symbol), token.feed) for token in chain.tokens}
        feeds |= {(market.symbol, market.feed) for market in chain.markets}
        feeds |= {(feed.market, feed.address) for feed in plan.ledger_feeds(chain.id)}
        if tokens != {(token.asset, token.address) for token in deployed.tokens}:
            changes.append(f"chain {chain.id} has other tokens")
        if feeds != {(feed.market, feed.address) for feed in deployed.feeds}:
            changes.append(f"chain {chain.id} has other feeds")
    if {ledger.spec for ledger in plan.ledgers} != {
        chain_spec for chain_spec in spec.chains if chain_spec.ledger
    }:
        starts = [
            f"chain {chain_spec.id} has start_block {chain_spec.start_block}"
            f" and the pin {chain_spec.pin or 'of the genesis block'}"
            for chain_spec in spec.chains
            for ledger in plan.ledgers
            if ledger.spec.id == chain_spec.id
            and (ledger.spec.start_block, ledger.spec.pin)
            != (chain_spec.start_block, chain_spec.pin)
        ]
        changes += starts or ["it has other Bitcoin chains"]
    return changes


def rule_defects(founded_with: int) -> str:
    """Return the defects of a network that was founded with an earlier rule set."""
    if rules_of(founded_with).fixed_latency:
        return (
            f"founded with rule set {founded_with}. Until governance has moved to rule set 4, four"
            " keepers liquidate at most 256 positions in a finality period, and a halted chain can"
            " stop the liquidations, credits and withdrawals of all others."
        )
    lasting = " A member can always escape the penalty for a false head in that way."
    return (
        f"founded with rule set {founded_with}. Until governance has moved to rule set 3, a late"
        " final block can liquidate a healthy account, a liquidation can close both sides of a"
        " hedge where a small part of one is enough, one shortfall can be liquidated twice, an"
        " account can avoid paying its losses by a late Bitcoin deposit, an"
        " auction's winner can avoid its price, the governor can have any collateral valued"
        " at one dollar a token and can shorten its own delay, a stolen key from before the"
        " previous epoch is not revoked, no circuit breaker applies to a Bitcoin chain,"
        " a lender can take the pool of a venue that has not traded yet,"
        " and a keeper can escape a penalty by paying"
        f" a small fine.{lasting if founded_with == 1 else ''} See docs/how-to/upgrade.md"
    )


async def deployed_rows(
    session: Session,
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
    spec: NetworkSpec,
) -> dict[str, Any]:
    """Return the rows of `keeper network verify` that describe a deployed network.

    Args:
        session: has the plan's chains.
        plan: the network's plan.
        timings: today's measurements of its chains.
        parameters: those that the plan would give today.
        spec: the deployed network.

    Raises:
        ConfigError: the plan and the descriptor have different chains.
        LocalError: the contracts are not as released, or the chains' first committees differ.
    """
    chains = [chain for chain in spec.chains if not chain.ledger]
    if {chain.id for chain in plan.chains} != {chain.id for chain in chains}:
        raise ConfigError("the plan names other chains than the descriptor beside it")
    # Each chain is read at the newest block seen, so that a node that lags denies no contract.
    rpcs = {one.id: session.rpc(one.id, session.chain(one.id).latest.number) for one in chains}
    versions = {chain.id: await contract_versions(rpcs[chain.id], spec, chain) for chain in chains}
    changed = await plan_changes(rpcs[spec.hub], plan, spec)
    for planned in plan.chains:
        deployed = spec.chain(planned.id)
        head = await session.read(planned.id, lambda on: on.head())
        changed += await guard_changes(rpcs[planned.id], deployed, head.timestamp)
        if deployed.arguments:
            work = partial(
                argument_changes, plan=plan, chain=deployed, planned=planned, parameters=parameters
            )
            changed += await session.read(planned.id, work)
            changed += await breaker_changes(
                rpcs[planned.id], deployed, Parameters.decode(spec.parameters)
            )
    if all(chain.arguments for chain in chains):
        changed += await descriptor_changes(session, plan, timings, spec)
        changed += await session.read(spec.hub, partial(committee_changes, spec=spec))
    if any(chain.arguments for chain in chains) and (  # older releases had other sets
        names := unplanned(plan, parameters, Parameters.decode(spec.parameters))
    ):
        changed.append(f"other initial parameters: {', '.join(names)}")
    committees = {
        chain.id: await session.read(chain.id, partial(first_epoch, chain=chain))
        for chain in chains
    }
    release = releases.describe_versions(
        v for chain_versions in versions.values() for v in chain_versions.values()
    )
    rows: dict[str, Any] = {
        "bond value": f"{bond_value(Parameters.decode(spec.parameters))}, as deployed",
        "deployment": f"differs from the plan: {'; '.join(changed)}" if changed else COMPLETE,
        "committee": committee_row(committees),
        "contracts": f"{sum(len(chain.contracts) for chain in chains)}, as released",
        "release": f"{release}, not audited",
        "unsafe_contracts": False,
    }
    if key := next((first[0] for first in committees.values() if first and first[0]), None):
        rows["first group key"] = (
            f"0x{key:064x}, NOT CHECKED: the founder could have made it alone. Ask the members"
            " whether `keeper network committee status` shows it"
        )
    if all(chain.arguments for chain in chains):
        rows["addresses"] = "all follow from the released creation code and the published arguments"
        insured = any(Arguments.of(spec.chain(spec.hub)).wrapped)
        rows["slashed bonds"] = (
            "go to the insurance fund"
            if insured
            else "are burnt, because the hub's vault does not accept its wrapped native token"
        )
    else:
        rows[UNPROVEN_ROW] = UNPROVEN
    if spec.rule_set < RULE_SETS[-1]:
        rows["rules"] = rule_defects(spec.rule_set)
    for finding in await session.read(spec.hub, partial(seat_findings, spec=spec)):
        label = SEATS if finding.check == "seats" else finding.check.replace("_", " ")
        rows[label] = "; ".join(
            filter(None, (finding.message.removeprefix(SEAT_COST_PREFIX), finding.remedy))
        )
    for chain, chain_versions in versions.items():
        if defects := releases.defects(chain_versions):
            rows[f"defects on chain {chain}"] = releases.describe(defects)
            rows["unsafe_contracts"] |= any(defect.loses_funds for defect in defects)
    return rows
