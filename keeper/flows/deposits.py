"""Where an account's coins are paid in, as the agreed state has it.

The address follows from the present committee's key and from the owner's, which the coins' ledger
has heard of. An older address is never shown: nobody may be there who could forward its coins.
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
    """An address, the line by which its owner leaves alone, and the least amount that counts."""

    address: str
    line: str
    least: int


def deposit_of(state: CertifiedState, spec: ChainSpec, account: bytes) -> Deposit:
    """Return where an account pays coins in now.

    Raises:
        ConfigError: the ledger has not heard of a committee's key, or of the owner's.
    """
    table, vault = state.tables.get(spec.id, EMPTY), spec.contract("Vault") or b""
    committee, owner = table.get(vault, VAULT_KEY), table.get(vault, EXIT_KEY, account)
    if committee is None or owner is None:
        raise ConfigError(
            "the coins' ledger knows no key of this account's owner yet",
            where="0x" + account.hex(),
            remedy="`keeper coins register`, then wait for a few blocks: "
            "coins that come before would not count",
        )
    rules = NETWORKS[spec.ledger]
    found = home(rules, committee[:32], account, owner)
    return Deposit(address(rules, found.locking), found.descriptor, rules.least)
