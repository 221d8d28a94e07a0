"""Check a deployed network's contracts for `keeper network verify`: code, wiring and seats."""

from typing import Any

from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import LocalError
from keeper.common.units import symbol
from keeper.contracts import artifact
from keeper.contracts.releases import CURRENT, release_of
from keeper.devnet.contract_calls import view
from keeper.devnet.network_plan import NetworkPlan
from keeper.node.doctor.seats import seat_cost
from keeper.settings.network import SECONDS, ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters

_BINDINGS = (
    ("Vault", "breaker", "Breaker"),
    ("Perps", "breaker", "Breaker"),
    ("Escrow", "vault", "Vault"),
    ("Intents", "vault", "Vault"),
)
"""(contract, getter, contract that the deployer binds it to). An unbound contract has no limits."""


async def contract_versions(port: EvmChain, chain: ChainSpec) -> dict[str, int]:
    """Return contract name → contract version for one chain.

    Raises:
        LocalError: a contract's code belongs to no release, or it is bound to a wrong address.
    """
    from keeper.chain.trio_web3 import plain_web3  # web3 is slow to import

    eth, where = plain_web3(port.endpoints).eth, f"chain {chain.id}"
    addresses = {name: to_checksum_address(at) for name, at in chain.contracts}
    found = {name: release_of(name, await eth.get_code(at)) for name, at in addresses.items()}
    versions = {name: version for name, version in found.items() if version is not None}
    if unknown := sorted(found.keys() - versions.keys()):
        raise LocalError(
            f"the code of {', '.join(f'{name} on {where}' for name in unknown)} belongs to no"
            " known release",
            remedy="check the descriptor and the endpoints, or install a newer release",
        )
    for name, getter, target in _BINDINGS:
        if versions.get(name) != CURRENT:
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


async def describe_seats(hub: EvmChain, spec: NetworkSpec) -> str:
    """Return what a third of the seats costs with today's bonds, under the rule set in force."""

    async def read(address: bytes, name: str, function: str, *args: object) -> tuple[Any, ...]:
        result = await view(hub.endpoints, name, address, function, *args)
        outputs = artifact(name).entry("function", function)["outputs"]
        return (result,) if len(outputs) == 1 else tuple(result)

    found = await seat_cost(spec, read)
    return "; ".join(text for one in found for text in (one.message, one.remedy) if text)


async def plan_changes(hub: EvmChain, plan: NetworkPlan, spec: NetworkSpec) -> list[str]:
    """Return the plan's main values that are not the deployed ones; both have the same chains."""
    contract = spec.chain(spec.hub).contract
    min_bond = (await view(hub.endpoints, "Bonds", contract("Bonds"), "parameters"))[0]
    pairs: dict[str, tuple[object, object]] = {
        "hub": (plan.hub, spec.hub),
        "tick_ms": (plan.tick_ms, spec.tick_ms),
        "committee_size": (plan.committee_size, spec.committee_size),
        "min_bond": (plan.min_bond / 10**18, min_bond / 10**18),
    }
    if spec.generation == SECONDS:  # version 1 counts its timelock in blocks
        timelock = await view(hub.endpoints, "Committee", contract("Committee"), "timelock")
        pairs["timelock_s"] = plan.timelock_s, timelock
    if plan.set == "main" and spec.rule_set >= 2:  # older releases had no such key
        ticks = Parameters.decode(spec.parameters).competition.reward_ticks
        if ticks != 1000 * plan.payout_s // spec.tick_ms:
            pairs["payout_s"] = plan.payout_s, ticks * spec.tick_ms // 1000
    changes = [f"{key} is {real}, not {own}" for key, (own, real) in pairs.items() if own != real]
    for chain in plan.chains:
        deployed = spec.chain(chain.id)
        tokens = {(symbol(one.symbol), one.address) for one in chain.tokens}
        feeds = {(symbol(one.symbol), one.feed) for one in chain.tokens}
        feeds |= {(one.symbol, one.feed) for one in chain.markets}
        if tokens != {(one.asset, one.address) for one in deployed.tokens}:
            changes.append(f"chain {chain.id} has other tokens")
        if feeds != {(one.market, one.address) for one in deployed.feeds}:
            changes.append(f"chain {chain.id} has other feeds")
    return changes
