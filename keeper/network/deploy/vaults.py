"""Read a chain's vaults, and check the successor for which a member is to vote."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.codec import to_hex
from keeper.chain.port import Call
from keeper.common.errors import LocalError
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.events import address, unsigned
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.network.deploy.provenance import genuine_successor, has_code, vault_rules
from keeper.settings.network import ChainSpec
from keeper.transactions.sessions.session import Session


@dataclass(frozen=True, slots=True)
class VaultStatus:
    """The state of one vault at the chain's head.

    Args:
        vault: its address.
        successor, ready: the successor and the time at which it takes over; 0 if there is none.
        delay: the migration delay in seconds; 0 for a vault of release 0.1.0, which cannot migrate.
        balances: (account, token) → amount.
    """

    vault: bytes
    successor: bytes = bytes(20)
    ready: int = 0
    delay: int = 0
    balances: Mapping[tuple[bytes, bytes], int] = field(default_factory=dict)

    def row(self, chain: ChainId) -> dict[str, Any]:
        """Return the JSON row."""
        return {
            "chain": chain,
            "vault": self.vault,
            "balances": len(self.balances),
            "successor": self.successor if self.ready else b"",
            "ready": self.ready,
        }


async def read_vaults(client: EvmChain, chain: ChainSpec) -> list[VaultStatus]:
    """Return a chain's vaults, the current one last."""
    head, vault, vaults = await client.head(), chain.contract("Vault"), dict[bytes, VaultStatus]()
    while vault is not None and vault not in vaults:
        balances: dict[tuple[bytes, bytes], int] = {}
        for log in await client.history(
            [vault], BlockNumber(chain.start_block), head.ref, [BALANCE_TOPIC]
        ):
            balances[log.topics[1], address(log.topics[2])] = unsigned(log.data, 0)
        balances = {place: amount for place, amount in balances.items() if amount}
        # The earlier head's state may have been pruned while the logs were read.
        head = max(await client.head(), head, key=lambda header: header.ref.number)
        (answer,) = await client.calls([Call(vault, encode_call("Vault", "successor"))], head.ref)
        if not answer.ok or not answer.output:
            vaults[vault] = VaultStatus(vault, balances=balances)
            break
        voted_for, ready, delay = decode_result("Vault", "successor", answer.output)
        vaults[vault] = VaultStatus(vault, bytes.fromhex(voted_for[2:]), ready, delay, balances)
        vault = vaults[vault].successor if 0 < ready <= head.timestamp else None
    return list(vaults.values())


async def check_successor(
    session: Session, chain: ChainSpec, old: bytes, to: bytes, *, is_guard: bool = True
) -> None:
    """Refuse every address but that of this release's vault with the rules of the `old` one.

    Raises:
        LocalError: it is another address, it is not deployed, or no breaker would limit it.
    """

    async def call(method: str, *params: object) -> Any:
        return await session.rpc(chain.id).call(method, list(params))

    async def view(at: bytes, name: str, function: str, *args: object) -> Any:
        message = {"to": to_hex(at), "data": to_hex(encode_call(name, function, *args))}
        raw = await call("eth_call", message, "latest")
        return decode_result(name, function, bytes.fromhex(raw[2:]))[0]

    if not any((await vault_rules(call, chain, old)).breaker):
        raise LocalError(
            "the vault has no breaker, so anyone could bind one to its successor and block it",
            where=to_hex(old),
            remedy="do not migrate this vault; its owners can withdraw",
        )
    if to != (genuine := await genuine_successor(call, chain, old)):
        raise LocalError(
            "this is not a vault of this release with the current vault's rules, which would be at"
            f" {to_hex(genuine)}",
            where=to_hex(to),
            remedy="do not vote for it; `keeper network vault new` deploys the valid one",
        )
    if not await has_code(call, to):
        raise LocalError(
            "this vault is not deployed", where=to_hex(to), remedy="keeper network vault new"
        )
    breaker = bytes.fromhex((await view(to, "Vault", "breaker"))[2:])
    if is_guard and not await view(breaker, "Breaker", "guards", to):
        raise LocalError(
            "the breaker would neither limit this vault nor count its deposits",
            where=to_hex(to),
            remedy="vote after `keeper network vault guard` is complete",
        )
