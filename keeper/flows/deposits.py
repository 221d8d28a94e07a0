"""Derive the Bitcoin address at which a margin account deposits, from the finalized state.

The address is a Taproot output with two spending paths: the keeper committee's threshold key, and,
after a timelock, the exit key that the account's owner registered.

The address changes with the committee. An older address is never shown, because its committee may
no longer exist to forward the deposit.
"""

from dataclasses import dataclass

from keeper.chain.bitcoin.encoding import address
from keeper.chain.bitcoin.ledger import EXIT_KEY_TOPIC, VAULT_KEY_TOPIC
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.vault import vault_address
from keeper.chain.index.table import EMPTY_TABLE
from keeper.common.errors import ConfigError
from keeper.contracts.records.committee import revoked
from keeper.flows.certified_state import CertifiedState
from keeper.settings.network import ChainSpec


@dataclass(frozen=True, slots=True)
class DepositAddress:
    """A deposit address, its output descriptor, and the minimum deposit in satoshis.

    The owner keeps the descriptor: `keeper trade bitcoin exit` needs it to recover the funds alone.
    """

    address: str
    recovery_descriptor: str
    min_deposit: int


def deposit_address(state: CertifiedState, spec: ChainSpec, account: bytes) -> DepositAddress:
    """Return an account's current deposit address.

    Raises:
        ConfigError: the chain's state lacks the committee's key or the owner's exit key, or the
            committee's key is revoked.
    """
    # The table holds the chain's agreed records. On Bitcoin, "Vault" is only their identifier.
    table, vault = state.tables.get(spec.id, EMPTY_TABLE), spec.contract("Vault") or b""
    committee_key = table.get(vault, VAULT_KEY_TOPIC)
    exit_key = table.get(vault, EXIT_KEY_TOPIC, account)
    if committee_key is None or exit_key is None:
        raise ConfigError(
            f"the keepers have no exit key of this account's owner on {spec.ledger} yet",
            where="0x" + account.hex(),
            remedy="run `keeper trade bitcoin register` unless you have, then wait until the hub"
            f" has finalized it and about {spec.finality_depth + 1} {spec.ledger} blocks are mined:"
            " an earlier deposit would not be credited",
        )
    hub, epoch = state.spec.chain(state.spec.hub), int.from_bytes(committee_key[32:], "big")
    if epoch in revoked(hub, state.tables.get(hub.id, EMPTY_TABLE)):
        raise ConfigError(
            f"the group key of epoch {epoch} is revoked, and its thief could take a deposit",
            where=spec.ledger,
            remedy="do not deposit until the next committee's key is installed",
        )
    rules = NETWORKS[spec.ledger]  # `ledger` is the name of the Bitcoin-family network
    output = vault_address(rules, committee_key[:32], account, exit_key)
    return DepositAddress(address(rules, output.locking), output.descriptor, rules.min_deposit)
