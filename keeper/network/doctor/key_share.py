"""`keeper doctor`: check that a member has its key share, and say what restores its seat."""

import trio

from keeper.common.errors import KeyFileError
from keeper.network.epoch.ceremony import key_of
from keeper.network.epoch.committee_files import LOST_IDENTITY_REMEDY
from keeper.network.epoch.key_files import KeyFiles, epochs_without_backup
from keeper.node.doctor.finding import ContractRead, Finding, failure, note, ok, warning
from keeper.settings.config import Config
from keeper.settings.keys import Keys, identity_of
from keeper.settings.network import ChainSpec
from p2p.frost.keyfile import load_key_share
from p2p.identity import peer_id_text

_START = "start the keeper, which recovers the share from another keeper"


def what_to_keep(keys: Keys) -> Finding:
    """Return what the operator needs after the loss of this home."""
    backup = "a backup (`keeper backup create`) and its password"
    if keys.identity == identity_of(keys.operator):
        needed = f"the operator key, or {backup}"
    else:
        needed = f"{backup}; this home's identity does not follow from its operator key"
    return note("recovery", f"to regain a seat after a lost disk, keep elsewhere {needed}")


async def check_key_share(
    settings: Config, keys: Keys, hub: ChainSpec, read: ContractRead
) -> list[Finding]:
    """Compare the home with the peer id and the group key that the hub has registered."""
    committee, bonds = hub.contract("Committee"), hub.contract("Bonds")
    if committee is None or bonds is None:
        return []
    (epoch,) = await read(committee, "Committee", "current")
    (is_member,) = await read(committee, "Committee", "is_member", epoch, keys.address)
    (peer,) = await read(bonds, "Bonds", "peer", keys.address)
    if peer and peer != keys.peer_id:
        text = (
            f"the bond is registered for peer {peer_id_text(peer)}, but this home is peer"
            f" {peer_id_text(keys.peer_id)}, which can hold no key share"
        )
        return [failure("key_share", text, LOST_IDENTITY_REMEDY)]
    unsaved = [
        warning(
            "key_backup", f"no backup has the key of epoch {number}", "keeper backup create FILE"
        )
        for number in epochs_without_backup(settings.keys, epoch)
    ]
    if not is_member:
        return unsaved
    (group_key,) = await read(committee, "Committee", "group_key", epoch)
    return [await trio.to_thread.run_sync(_grade_share, settings, epoch, group_key), *unsaved]


def _grade_share(settings: Config, epoch: int, group_key: int) -> Finding:
    path = KeyFiles(settings.keys, epoch).share
    if not path.exists():
        return failure("key_share", f"this member has no key share for epoch {epoch}", _START)
    remedy = f"move {path} out of the home, and {_START}"
    try:
        share = load_key_share(path, settings.password().encode())
    except KeyFileError as error:
        return failure("key_share", f"{path.name} cannot be used: {error.what}", remedy)
    if not group_key:  # that is how the contract stores a revoked key
        text = f"the key of epoch {epoch} is revoked; keep {path.name} until the next committee"
        return note("key_share", f"{text} has taken over")
    if key_of(share) != group_key:
        return failure("key_share", f"{path.name} is not a share of the registered key", _START)
    return ok("key_share", f"this member has its share of the key of epoch {epoch}")
