"""Refuse a receiver at which a payment would be lost. Every command that pays out uses this check.

A contract wallet, such as a Safe, exists only on the chains where it was deployed, and elsewhere it
looks like an unused address. So a receiver needs proof: code on the paying chain, or a key, which a
sent transaction or a delegation (EIP-7702) on any chain shows.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

import trio
from eth_utils.address import to_checksum_address

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.units import ChainId
from keeper.settings.network import ChainSpec

_DELEGATION = b"\xef\x01\x00"


def is_contract_code(code: bytes) -> bool:
    """Return whether an account with this code is a contract, and has no key of its own."""
    return bool(code) and not code.startswith(_DELEGATION)


def contracts_of(chains: Sequence[ChainSpec]) -> set[bytes]:
    """Return a network's tokens and contracts, which could not return a payment."""
    tokens = {token.address for chain in chains for token in chain.tokens}
    return tokens | {address for chain in chains for _, address in chain.contracts}


@dataclass(frozen=True, slots=True)
class _Account:
    """What one chain shows of an address. Neither holds for an address that was never used."""

    is_contract: bool
    has_key: bool


async def check_receiver(
    chains: Mapping[ChainId, EvmChain | None],
    receiver: bytes,
    paying: Collection[ChainId],
    contracts: Collection[bytes] = (),
    *,
    may_be_unused: bool = False,
) -> None:
    """Return only if an address can use what it is paid.

    Args:
        chains: all of the user's EVM chains, with None for one that has no endpoint.
        receiver: the address.
        paying: the chains on which it is paid.
        contracts: tokens and other contracts that could not return a payment.
        may_be_unused: the user vouches for an address that no chain knows.

    Raises:
        ConfigError: the payment would or could be lost.
        UnreachableError: only a chain that cannot be read could rule that out.
    """
    name = to_checksum_address(receiver)
    if not any(receiver):
        raise ConfigError("tokens that are sent to the zero address are lost")
    if receiver in contracts:
        raise ConfigError(
            f"{name} is a token or a contract of the network or of a venue",
            remedy="give a wallet's address",
        )
    found = await _read({chain: chains.get(chain) for chain in paying}, receiver)
    absent = [chain for chain in paying if chain not in found or not found[chain].is_contract]
    if not absent or any(account.has_key for account in found.values()):
        return
    found |= await _read({at: client for at, client in chains.items() if at not in found}, receiver)
    present = [chain for chain, account in found.items() if account.is_contract]
    if present and (missing := (found.keys() & absent) - set(present)):
        raise ConfigError(
            f"{name} is a contract on {_names(present)} and does not exist on {_names(missing)},"
            " so a payment there would be lost",
            remedy="choose another receiver for that chain, or deploy the same wallet there first",
        )
    if any(account.has_key for account in found.values()):
        return
    if unread := (set(paying) if present else {*chains, *paying}) - found.keys():
        raise UnreachableError(
            f"{_names(unread)} cannot be read, so {name} may be a contract wallet that does not"
            f" exist on {_names(absent)}",
            remedy="repeat this with a working endpoint, or choose a receiver that has sent a"
            " transaction on one of the other chains",
        )
    if not (present or may_be_unused):
        raise ConfigError(
            f"{name} has no code and has sent no transaction on {_names(found)}, so it may be a"
            " contract wallet of another chain, and the payment would then be lost",
            remedy=f"if it can receive on {_names(absent)}, as a new key or an exchange's deposit"
            " address can, add --unused-receiver (in Python, `unused_receiver=True`)",
        )


async def check_owner(chains: Mapping[ChainId, EvmChain | None], owner: bytes) -> None:
    """Return only if nobody else can create an owner's address on one of a network's chains.

    Whoever controls that address on any chain can trade with the collateral on all of them.

    Raises:
        ConfigError: it is a contract wallet that some chain lacks.
        UnreachableError: it is a contract wallet, and some chain cannot be read.
    """
    name, found = to_checksum_address(owner), await _read(chains, owner)
    present = [chain for chain, account in found.items() if account.is_contract]
    if not present:
        return
    if missing := found.keys() - present:
        raise ConfigError(
            f"{name} is a contract on {_names(present)} and does not exist on {_names(missing)},"
            " so whoever creates it there could trade with this account's collateral",
            remedy="deploy the same wallet with its present signers on every chain of the network",
        )
    if unread := chains.keys() - found.keys():
        raise UnreachableError(
            f"{_names(unread)} cannot be read, so the contract wallet {name} may not exist there",
            remedy="repeat this with a working endpoint",
        )


async def _read(
    chains: Mapping[ChainId, EvmChain | None], address: bytes
) -> dict[ChainId, _Account]:
    """Return an address's account on each chain that answers."""
    found, params = dict[ChainId, _Account](), (codec.to_hex(address), "latest")

    async def read(chain: ChainId, client: EvmChain) -> None:
        try:
            if code := codec.data(await client.endpoints.call("eth_getCode", params)):
                found[chain] = _Account(is_contract_code(code), not is_contract_code(code))
            else:
                sent = codec.count(await client.endpoints.call("eth_getTransactionCount", params))
                found[chain] = _Account(is_contract=False, has_key=sent > 0)
        except RemoteFault, TypeError, ValueError:
            return

    async with trio.open_nursery() as nursery:
        for chain, client in chains.items():
            if client is not None:
                nursery.start_soon(read, chain, client)
    return found


def _names(chains: Iterable[ChainId]) -> str:
    return " and ".join(map(chain_name, sorted(chains)))
