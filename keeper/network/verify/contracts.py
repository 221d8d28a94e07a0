"""Check a deployed network's contracts for `keeper network verify`: code, wiring and committee.

A "ledger" is a Bitcoin-family chain, which has no contracts, and its pin is the id of the block
from which keepers start.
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
from keeper.common.amounts import price_dollars
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hex_input import read_address
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId, symbol, symbol_text
from keeper.contracts.records.bonds import PEER_TOPIC
from keeper.contracts.records.committee import FIRST_EPOCH, committee_of
from keeper.contracts.releases import is_released
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contract_calls import view
from keeper.network.deploy.contracts import wrapped_native
from keeper.network.deploy.creation import (
    EXIT_6_S,
    HAND_OVER_6_S,
    HOURLY_LIMIT_UUSD,
    NOBODY,
    Arguments,
)
from keeper.network.deploy.descriptor import unplanned_fields
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan
from keeper.network.deploy.provenance import creation_fault, vault_in_use
from keeper.network.verify.tokens import existing_contracts, market_prices
from keeper.settings.contract_versions import CONTRACT_VERSIONS
from keeper.settings.feed_check import DOLLAR
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.transactions.sessions.session import Session
from p2p.types import Member

REGISTERED = "registered"
MAX_PRICE_RATIO = 10
"""A price from which limits were computed may differ from today's by this factor."""
MAX_DOLLAR_PRICE_PERCENT = 125
"""For a dollar token, the higher of the two prices may be this share of the lower one."""
_DO_NOT_USE = "do not use this deployment; check the descriptor, or install a newer release"


async def _call(rpc: Rpc, method: str, *params: object) -> Any:
    return await rpc.call(method, list(params))


async def prove_contracts(rpc: Rpc, spec: NetworkSpec, chain: ChainSpec) -> None:
    """Check the code, addresses and bindings of one chain's contracts.

    Raises:
        LocalError: a contract's code is not this release's, or it was not created as released.
    """
    from keeper.chain.trio_web3 import plain_web3  # web3 is slow to import

    eth, where = plain_web3(rpc).eth, f"chain {chain.id}"
    addresses = {name: to_checksum_address(address) for name, address in chain.contracts}
    codes = {name: await eth.get_code(address) for name, address in addresses.items()}
    if absent := sorted(name for name, code in codes.items() if not code):
        raise LocalError(
            f"there is no code at the address of {', '.join(absent)} on {where}",
            remedy="check the descriptor and the endpoints; if a reorg has undone a part of the"
            " deployment, the founder repeats `keeper network deploy`",
        )
    if unknown := sorted(
        name for name, code in codes.items() if not is_released(name, code, chain.version)
    ):
        raise LocalError(
            f"the code of {', '.join(f'{name} on {where}' for name in unknown)} is not that of"
            " this release",
            remedy="check the descriptor and the endpoints, or install a newer release",
        )
    if fault := await creation_fault(partial(_call, rpc), spec, chain):
        raise LocalError(fault, where=where, remedy=_DO_NOT_USE)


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
    contracts = CONTRACT_VERSIONS[chain.version]
    delays = replace(plan.delays, timelock=published.delays.timelock)
    if not contracts.quotes_orders:
        delays = replace(delays, exit=EXIT_6_S, hand_over_s=HAND_OVER_6_S)
    released = {
        "delays": delays,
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
        "order_delay_s": (published.order_delay_s, planned.order_delay(contracts)),
    }
    changes = [
        f"chain {chain.id} has a different value of {name}"
        for name, (actual, wanted) in pairs.items()
        if actual != wanted
    ]
    current = await market_prices(client, planned)
    for market, then, now in zip(planned.markets, assumed, current, strict=True):
        if max(then, now) > MAX_PRICE_RATIO * min(then, now):
            changes.append(
                f"the funding of {symbol_text(market.symbol)} on chain {chain.id} is scaled for a"
                f" price of {price_dollars(then)}, which is far from today's"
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
                f" {price_dollars(published.prices[token.asset])}, not {price_dollars(price)}"
            )
    return changes


async def descriptor_changes(
    session: Session,
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    spec: NetworkSpec,
) -> list[str]:
    """Return the fields of a descriptor that differ from the plan."""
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
    vault = await vault_in_use(partial(_call, rpc), chain.vault, now_s)
    if breaker and await view(rpc, "Breaker", breaker, "guards", vault):
        return []
    return [f"the breaker of chain {chain.id} does not limit the vault 0x{vault.hex()}"]


async def breaker_changes(rpc: Rpc, chain: ChainSpec, parameters: Parameters) -> list[str]:
    """Return the breaker's limits that are missing, or looser than the initial parameters say.

    A tighter limit could lock funds in. From contract version 7 on, only a quorum can undo it.
    """
    read = partial(view, rpc, "Breaker", chain.contract("Breaker"))
    limits, changes = parameters.breakers, []
    for token in chain.tokens:
        name = symbol_text(token.asset)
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
            changes.append(f"the breaker of chain {chain.id} has looser limits for {name}")
        elif (capacity, rate, window_s, retained_ppm, begin) != (
            worth(limits.lane_capacity),
            worth(limits.lane_rate),
            limits.outflow_window_s,
            limits.outflow_retained_ppm,
            worth(limits.outflow_begin),
        ) and CONTRACT_VERSIONS[chain.version].pauses_expire:
            changes.append(f"the breaker of chain {chain.id} has tighter limits for {name}")
    return changes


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
    timelock = await view(hub, "Committee", contract("Committee"), "timelock")
    pairs: dict[str, tuple[object, object]] = {
        "hub": (plan.hub, spec.hub),
        "tick_ms": (plan.tick_ms, spec.tick_ms),
        "committee_size": (plan.committee_size, spec.committee_size),
        "min_bond": (plan.min_bond / 10**18, min_bond / 10**18),
        "timelock_s": (plan.timelock_s, timelock),
    }
    # `payout_s` and `reward_ticks` are both the time between two payments of keepers' rewards.
    if plan.set == "main":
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
        feeds |= {(feed.market, feed.address) for feed in plan.extra_feeds(chain.id)}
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
