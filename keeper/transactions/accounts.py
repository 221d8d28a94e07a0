"""Whose money a keeper sends: the account of each lane, with its key here or elsewhere."""

from collections.abc import Callable, Iterable
from functools import cache, partial

from keeper.common.units import ChainId
from keeper.settings.keys import Keys
from keeper.transactions.key_derivation import lane_address, lane_key
from keeper.transactions.request import SenderRole
from keeper.transactions.signer import Sender, Signer
from keeper.transactions.web3signer import RemoteSigner

ACCOUNT_NAMES = {
    SenderRole.SETTLEMENT: "guard",
    SenderRole.URGENT: "operator",
    SenderRole.HOUSEKEEPING: "housekeeping",
}
"""The names under which `keeper wallet` and `keeper doctor` show the accounts."""


def account_of(keys: Keys, lane: SenderRole) -> bytes:
    """Return the address that a lane sends from."""
    return keys.signer.accounts.get(lane.value) or lane_address(keys.operator, lane)


def sender_of_lane(keys: Keys, lane: SenderRole) -> Sender:
    """Return who signs for a lane.

    Raises:
        ConfigError: the signing service has an impossible address.
    """
    elsewhere = keys.signer.accounts.get(lane.value)
    if elsewhere is not None:
        return RemoteSigner(keys.signer.url, elsewhere)
    return Signer(lane_key(keys.operator, lane))


def senders(
    keys: Keys, chains: Iterable[ChainId], lanes: Iterable[SenderRole] = SenderRole
) -> dict[tuple[ChainId, SenderRole], Callable[[], Sender]]:
    """Return where each lane of each chain gets who signs for it: one a lane, made when asked."""
    made = {lane: cache(partial(sender_of_lane, keys, lane)) for lane in lanes}
    return {(chain, lane): made[lane] for chain in chains for lane in made}
