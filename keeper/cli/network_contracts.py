"""Check a deployed network's contracts for `keeper network verify`: code, wiring and seats."""

from typing import Any

from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import LocalError
from keeper.contracts import artifact
from keeper.contracts.releases import CURRENT, release_of
from keeper.node.doctor.seats import seat_cost
from keeper.settings.network import ChainSpec, NetworkSpec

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
    from keeper.chain.trio_web3 import plain_web3

    eth = plain_web3(hub.endpoints).eth

    async def read(address: bytes, name: str, function: str, *args: object) -> tuple[Any, ...]:
        contract = eth.contract(to_checksum_address(address), abi=artifact(name).abi)
        view = contract.functions[function](*args)
        result = await view.call()
        return (result,) if len(view.abi["outputs"]) == 1 else tuple(result)

    found = await seat_cost(spec, read)
    return "; ".join(text for one in found for text in (one.message, one.remedy) if text)
