"""Check the founder's choices that no contract's address proves."""

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Rpc
from keeper.common.abi import word
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hex_input import read_address
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, symbol_text
from keeper.contracts import topic
from keeper.contracts.records.committee import FIRST_EPOCH, committee_of, first_rotation
from keeper.network.deploy.contract_calls import view
from keeper.network.deploy.creation import Arguments
from keeper.network.deploy.first_committee import read_record
from keeper.network.deploy.network_plan import ChainPlan
from keeper.network.deploy.provenance import genuine_successor, has_code
from keeper.network.epoch.ceremony import terms_of
from keeper.network.verify.tokens import existing_contracts
from keeper.settings.network import ChainSpec, NetworkSpec
from p2p.types import Member

UNCHECKED = "NOT CHECKED"
ASK_FOR_RECORD = f"Ask a member for keys/recovery-{FIRST_EPOCH}.bin, and give it as --record"


def key_text(spec: NetworkSpec, first: Sequence[Any], record: Path | None) -> str:
    """Return whether the members made the first key. `first` is (key, config, members…).

    Raises:
        ConfigError: the record is damaged, or of another network.
        LocalError: it shows that the registered members did not make the registered key.
    """
    key, config, *addresses = first
    if record is None:
        return f"0x{key:064x}, {UNCHECKED}: the founder could have made it alone. {ASK_FOR_RECORD}"
    terms, made = read_record(spec, record)
    # The config contains the peer ids, so only the registered members can have signed these terms.
    members = tuple(map(Member, map(read_address, addresses), terms.hosts, strict=False))
    committee = committee_of(spec, FIRST_EPOCH, members, spec.rule_set)
    if (made, committee.config, terms) != (key, config, terms_of(committee)):
        raise LocalError(
            f"the registered first key 0x{key:064x} and its committee are not those of the record",
            where=str(record),
            remedy="do not use this deployment, unless a member has the record of that key",
        )
    return f"0x{key:064x}, made by the {len(members)} first members, who signed {record.name}"


def unadmitted_members(spec: NetworkSpec, addresses: Sequence[object]) -> Iterator[str]:
    """Yield a message for each first member that the network's list does not admit."""
    rotation = first_rotation(spec)
    for address in map(read_address, addresses):
        if rotation is not None and not rotation.admits(address):
            yield f"the first member {to_checksum_address(address)} is not on the list"


def shared_pools(spec: NetworkSpec) -> Iterator[str]:
    """Yield a message for each venue that has the address, and so the pool, of another."""
    first: dict[bytes, int] = {}
    for chain in spec.chains:
        if (venue := chain.contract("Perps")) and first.setdefault(venue, chain.id) != chain.id:
            yield f"the venues of chains {first[venue]} and {chain.id} share one address and pool"


async def planted_in_breaker(client: EvmChain, rpc: Rpc, chain: ChainSpec) -> list[str]:
    """Return the breaker's guards that are no vaults, and its holdings that no vault has.

    Either changes how much can leave a vault. `rpc` is pinned to one block.
    """

    async def call(method: str, *params: object) -> Any:
        return await rpc.call(method, list(params))

    vaults = [chain.vault]
    while await has_code(call, successor := await genuine_successor(call, chain, vaults[-1])):
        vaults.append(successor)
    breaker, head = chain.contract("Breaker") or b"", (await client.head()).ref
    read = partial(view, rpc)
    start, event = BlockNumber(chain.start_block), topic("Breaker", "GuardSet")
    logs = await client.history([breaker], start, head, [event])
    if not logs and await read("Breaker", breaker, "guards", chain.vault):
        detail = f"the breaker has a guard, but they show no such log from block {start} on"
        raise RemoteFault("endpoints", Reason.MISSING_BLOCK, detail)
    changes = [
        f"the breaker of chain {chain.id} has the guard 0x{guard.hex()}, which is not a vault"
        for guard, allowed in {log.topics[1][12:]: any(log.data) for log in logs}.items()
        if allowed and guard not in vaults
    ]
    for token in chain.tokens:
        *_, counted, _ = await read("Breaker", breaker, "outflows", word(token.address))
        held = [await read("DevToken", token.address, "balanceOf", vault) for vault in vaults]
        if counted > sum(held):
            name = symbol_text(token.asset)
            changes.append(
                f"the breaker of chain {chain.id} counts more {name} than its vaults hold"
            )
    return changes


async def hourly_limits(client: EvmChain, chain: ChainSpec, planned: ChainPlan) -> str:
    """Return today's value of the vault's hourly limits, whatever prices the founder published."""
    published, today = Arguments.of(chain), await existing_contracts(client, planned)
    values = (
        f"{symbol_text(token.asset)} ${published.hourly * price // assumed // 10**6:,}"
        for token, price in zip(today.tokens, today.prices, strict=True)
        if (assumed := published.prices.get(token.asset))
    )
    return ", ".join(values) or "none"
