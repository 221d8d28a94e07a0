"""Derive an account's UTXO deposit address from the certified state.

The address depends on the current committee's key and on the owner's registered exit key. An older
address is never shown, because its committee may no longer exist to forward the deposit.
"""

from dataclasses import dataclass

from keeper.chain.bitcoin.encoding import address
from keeper.chain.bitcoin.ledger import EXIT_KEY, VAULT_KEY
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.vault import home
from keeper.chain.index.table import EMPTY
from keeper.common.errors import ConfigError
from keeper.flows.certified_state import CertifiedState
from keeper.settings.network import ChainSpec


@dataclass(frozen=True, slots=True)
class Deposit:
    """A deposit address, its recovery line for `keeper coins exit`, and the minimum deposit."""

    address: str
    line: str
    least: int


def deposit_of(state: CertifiedState, spec: ChainSpec, account: bytes) -> Deposit:
    """Return an account's current deposit address.

    Raises:
        ConfigError: the chain's state lacks the committee's key or the owner's exit key.
    """
    table, vault = state.tables.get(spec.id, EMPTY), spec.contract("Vault") or b""
    committee, owner = table.get(vault, VAULT_KEY), table.get(vault, EXIT_KEY, account)
    if committee is None or owner is None:
        raise ConfigError(
            "the Bitcoin ledger has no key of this account's owner yet",
            where="0x" + account.hex(),
            remedy="`keeper coins register`, then wait for a few blocks: "
            "an earlier deposit would not be credited",
        )
    rules = NETWORKS[spec.ledger]
    found = home(rules, committee[:32], account, owner)
    return Deposit(address(rules, found.locking), found.descriptor, rules.least)
