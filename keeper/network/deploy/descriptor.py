"""Build the descriptor that a plan gives, and name the fields in which another one differs.

`keeper network deploy` writes this descriptor, and `keeper network verify` builds it again. Every
field is therefore compared, unless a function here takes it over from the deployed descriptor.
"""

from collections.abc import Mapping, Sequence
from dataclasses import fields, replace

from keeper.chain.port import Header
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contracts import ExistingContracts, listed_chain
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan
from keeper.network.deploy.plan_parameters import could_be_measured
from keeper.settings.network import GENERATION_2, ChainSpec, NetworkSpec
from keeper.settings.rules import RULE_SET

StartBlocks = Mapping[ChainId, Header]
"""The block of each EVM chain from which keepers read its events."""
FIRST_VERIFIED_RULE_SET = 6
"""The label of the first networks with the contracts that this release proves."""


def network_id(plan: NetworkPlan, founder: bytes, starts: StartBlocks) -> bytes:
    """Return the network's id, on which every contract's address depends.

    It contains the hashes of the start blocks, so no contract can have an earlier event.
    """
    return keccak(plan.id + founder + b"".join(starts[chain.id].ref.hash for chain in plan.chains))


def genesis_time_ms(starts: StartBlocks) -> int:
    """Return the time of the network's first tick."""
    return 1000 * max(header.timestamp for header in starts.values())


def finality_depth(timing: BlockTiming) -> int:
    """Return how far below the head a chain's final block lay when it was measured."""
    return max(2, 1000 * timing.final_s // timing.block_ms)


def with_plan(plan: NetworkPlan, planned: ChainPlan, chain: ChainSpec) -> ChainSpec:
    """Return a deployed chain with the plan's settings that no contract has."""
    feeds = sorted((*chain.feeds, *plan.extra_feeds(chain.id)), key=lambda feed: feed.market)
    max_penalty = planned.max_penalty or chain.max_penalty_uusd
    return replace(chain, feeds=tuple(feeds), max_penalty_uusd=max_penalty)


def network_of(
    plan: NetworkPlan, network: bytes, genesis_ms: int, chains: Sequence[ChainSpec], raw: bytes
) -> NetworkSpec:
    """Return the descriptor for a plan's deployed EVM chains and its encoded parameters."""
    listed = (*chains, *(ledger.spec for ledger in plan.ledgers))
    return NetworkSpec(
        network,
        genesis_ms,
        plan.tick_ms,
        plan.hub,
        tuple(sorted(listed, key=lambda chain: chain.id)),
        raw,
        plan.committee_size,
        rule_set=RULE_SET,
        generation=GENERATION_2,  # every contract version after the first
    )


def unplanned_fields(
    plan: NetworkPlan,
    spec: NetworkSpec,
    founder: bytes,
    starts: StartBlocks,
    existing: Mapping[ChainId, ExistingContracts],
    timings: Mapping[ChainId, BlockTiming],
) -> list[str]:
    """Return the descriptor's fields that a deployment of the plan would not have written.

    The parameters, and the contracts' arguments and addresses have checks of their own.
    """
    chains = []
    for planned in plan.chains:
        deployed, timing = spec.chain(planned.id), timings[planned.id]
        depth, depth_s = finality_depth(timing), deployed.finality_depth * timing.block_ms // 1000
        if deployed.finality_depth > 0 and could_be_measured("finality_s", timing.final_s, depth_s):
            depth = deployed.finality_depth
        chain = listed_chain(planned.id, existing[planned.id], depth, deployed.arguments)
        chain = replace(chain, contracts=deployed.contracts, start_block=deployed.start_block)
        chain = replace(chain, version=deployed.version)  # the addresses prove it
        chains.append(with_plan(plan, planned, chain))
    network, genesis_ms = network_id(plan, founder, starts), genesis_time_ms(starts)
    wanted = network_of(plan, network, genesis_ms, chains, spec.parameters)
    if spec.rule_set in range(FIRST_VERIFIED_RULE_SET, wanted.rule_set):
        wanted = wanted.with_rule_set(spec.rule_set)
    names = _different(wanted, spec)
    if "id" in names:
        names[names.index("id")] = "network (it follows from the name, founder and start blocks)"
    if [chain.id for chain in wanted.chains] == [chain.id for chain in spec.chains]:
        names = [name for name in names if name != "chains"]
        for one, other in zip(wanted.chains, spec.chains, strict=True):
            names += [f"{name} of chain {one.id}" for name in _different(one, other)]
    return names


def _different(one: NetworkSpec | ChainSpec, other: NetworkSpec | ChainSpec) -> list[str]:
    return [it.name for it in fields(one) if getattr(one, it.name) != getattr(other, it.name)]
