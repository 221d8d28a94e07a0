"""Check that a chain's contracts are at the addresses that creation.py computes.

A successor vault has the rules of its predecessor, so each vault is proven by the one before it.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from eth_abi.exceptions import EncodingError

from keeper.chain.evm import codec
from keeper.common.errors import LocalError
from keeper.contracts import decode_result, encode_call
from keeper.contracts.releases import CURRENT_VERSION, PROVEN_VERSIONS
from keeper.network.deploy.creation import VaultRules, chain_creations, successor_creations
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters

RpcCall = Callable[..., Awaitable[Any]]
"""Takes a JSON-RPC method and its parameters."""
OLDER_CONTRACTS = (
    f"this network's contracts are older than version {CURRENT_VERSION}. They have defects that can"
    " lose funds"
)
END_NETWORK = "end it; see docs/how-to/upgrade.md#end-a-network-with-older-contracts"


def has_older_contracts(network: NetworkSpec) -> bool:
    """Return whether a chain's contracts are of a version that this release only serves."""
    return any(chain.version < CURRENT_VERSION for chain in network.chains if not chain.ledger)


def is_provable(network: NetworkSpec) -> bool:
    """Return whether this release has the creation code of a network's contracts."""
    return all(chain.version in PROVEN_VERSIONS for chain in network.chains if not chain.ledger)


def refuse_older_contracts(network: NetworkSpec) -> None:
    """Raise `LocalError` for a network whose contracts are too old for this release to prove."""
    if has_older_contracts(network) and not is_provable(network):
        problem = f"{OLDER_CONTRACTS}, and this release does not prove their code"
        raise LocalError(problem, remedy=END_NETWORK)


async def _read_vault(call: RpcCall, vault: bytes, function: str, *args: object) -> tuple[Any, ...]:
    request = {"to": "0x" + vault.hex(), "data": "0x" + encode_call("Vault", function, *args).hex()}
    answer = await call("eth_call", request, "latest")
    return decode_result("Vault", function, bytes.fromhex(answer[2:]))


async def has_code(call: RpcCall, address: bytes) -> bool:
    """Return whether there is a contract at an address."""
    return bool(codec.data(await call("eth_getCode", "0x" + address.hex(), "latest")))


async def vault_in_use(call: RpcCall, vault: bytes, now_s: int) -> bytes:
    """Return the vault in use, following each successor that is final. Version 1 has none."""
    visited = set()
    while await has_code(call, vault):
        visited.add(vault)
        elected, ready_at, _ = await _read_vault(call, vault, "successor")
        successor = bytes.fromhex(elected[2:])
        if not 0 < ready_at <= now_s or successor in visited:
            break
        vault = successor
    return vault


async def vault_rules(call: RpcCall, chain: ChainSpec, vault: bytes) -> VaultRules:
    """Return the rules of a vault."""
    queue_delay, exit_delay = await _read_vault(call, vault, "delays")
    _, _, hand_over = await _read_vault(call, vault, "successor")
    (breaker,) = await _read_vault(call, vault, "breaker")
    hourly_limits = {  # the contract's getter for a token's hourly limit is named `big`
        token.address: (await _read_vault(call, vault, "big", token.address))[0]
        for token in chain.tokens
    }
    return VaultRules(queue_delay, exit_delay, hand_over, hourly_limits, bytes.fromhex(breaker[2:]))


async def genuine_successor(call: RpcCall, chain: ChainSpec, vault: bytes) -> bytes:
    """Return the address of the only successor that this release accepts for a vault."""
    rules = await vault_rules(call, chain, vault)
    return successor_creations(chain, vault, rules).by_name["Vault"].address


async def creation_fault(call: RpcCall, network: NetworkSpec, chain: ChainSpec) -> str:
    """Return why a chain does not have the released contracts, or ""."""
    if chain.version not in PROVEN_VERSIONS:
        return f"this release does not have the creation code of contract version {chain.version}"
    try:
        parameters = Parameters.decode(network.parameters)
        made = chain_creations(network.id, parameters, chain, hub=chain.id == network.hub)
    except ValueError, KeyError, ArithmeticError, EncodingError:
        return "the published arguments cannot be read, or do not fit the chain's tokens and feeds"
    if wrong := sorted({name for name, _ in set(made.listed()) ^ set(chain.contracts)}):
        return (
            f"the address of {', '.join(wrong)} does not follow from the released creation code"
            " and the published arguments"
        )
    if absent := [
        name for name, it in made.by_name.items() if not await has_code(call, it.address)
    ]:
        return f"there is no code at {', '.join(absent)}"
    vault = chain.vault
    while True:
        elected, ready, _ = await _read_vault(call, vault, "successor")
        if not ready:
            return ""
        successor = await genuine_successor(call, chain, vault)
        if bytes.fromhex(elected[2:]) != successor or not await has_code(call, successor):
            return f"the members elected {elected} as the next vault, which is not this release's"
        vault = successor
