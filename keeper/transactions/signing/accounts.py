"""The account and signer of each sender role, with a local or a remote key.

A keeper has three accounts, one per role, so that a stuck transaction delays only its role.
`URGENT` liquidates and hedges. `SETTLEMENT` relays sealed decisions and acts for the guard.
`HOUSEKEEPING` is a spare, from which only its operator withdraws. The operator's private key
(`keys.operator`) is the local key of `URGENT`, and the other two are derived from it.
"""

from collections.abc import Callable, Iterable
from functools import cache, partial

from keeper.common.units import ChainId
from keeper.settings.keys import Keys
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address, role_key
from keeper.transactions.signing.signer import Sender, Signer
from keeper.transactions.signing.web3signer import RemoteSigner, tls_of

ACCOUNT_NAMES = {
    SenderRole.SETTLEMENT: "guard",
    SenderRole.URGENT: "operator",
    SenderRole.HOUSEKEEPING: "housekeeping",
}
"""The names under which `keeper wallet` and `keeper doctor` show the accounts."""


def account_of(keys: Keys, role: SenderRole) -> bytes:
    """Return the address of a sender role."""
    return keys.signer.accounts.get(role.value) or role_address(keys.operator, role)


def sender_for(keys: Keys, role: SenderRole) -> Sender:
    """Return the signer of a sender role.

    Raises:
        ConfigError: the signing service's URL is invalid.
    """
    remote_address = keys.signer.accounts.get(role.value)
    if remote_address is not None:
        return RemoteSigner(keys.signer.url, remote_address, tls_of(keys.signer))
    return Signer(role_key(keys.operator, role))


def senders(
    keys: Keys, chains: Iterable[ChainId], roles: Iterable[SenderRole] = SenderRole
) -> dict[tuple[ChainId, SenderRole], Callable[[], Sender]]:
    """Return a signer factory for each chain and role. Each role's signer is created on demand."""
    factories = {role: cache(partial(sender_for, keys, role)) for role in roles}
    return {(chain, role): factories[role] for chain in chains for role in factories}
