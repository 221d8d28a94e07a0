"""Generate, reshare, check and recover one operator's share of a committee's key.

Operators do this by command for a network's first committee. Later committees generate their keys
while they run (keeper/network/epoch/ceremony.py).
"""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import trio

from keeper.common.crypto.encrypted_file import KdfCost
from keeper.common.errors import ConfigError, LocalError
from keeper.common.storage.files import read_file, replace_file
from keeper.contracts.records.committee import CONFIG_LABEL, FIRST_EPOCH, config_labels
from keeper.network.epoch import key_files
from keeper.network.epoch.ceremony import GeneratedKey, key_of, supersedes
from keeper.network.epoch.committee_files import Card, CeremonyPlan
from keeper.node.earlier_home import mark_imported
from keeper.settings import config, keys, network
from p2p.frost import keyfile
from p2p.frost.ceremony import Ceremony, CeremonyTiming, Completed, Failed
from p2p.frost.ceremony_service import run_ceremony
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.secret import Secret
from p2p.frost.transcript import CeremonyTerms, Recovery
from p2p.identity import peer_id_text
from p2p.transport.host import Libp2pNetwork
from p2p.transport.multiaddrs import endpoint, is_loopback, wildcard_for

MAX_RECOVERY_BYTES = 64 << 20
"""Size limit of a ceremony's recovery record."""


class CeremonyHome:
    """An operator's home, with its keys decrypted.

    Args:
        home: its folder.
        kdf_cost: the key derivation cost of new share files.
        announce: shows a line of progress.
    """

    def __init__(
        self,
        home: Path,
        kdf_cost: KdfCost = keyfile.PRODUCTION_KDF_COST,
        announce: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.settings = config.load(home.resolve())
        self.keys = keys.load(self.settings.keys, self.settings.password())
        self._kdf_cost, self._announce = kdf_cost, announce

    @property
    def _password(self) -> bytes:
        return self.settings.password().encode()

    def files(self, epoch: int) -> key_files.KeyFiles:
        """Return the files of an epoch's key."""
        return key_files.KeyFiles(self.settings.keys, epoch)

    def read_plan(self, path: Path) -> CeremonyPlan:
        """Return a committee file.

        Raises:
            ConfigError: it is damaged, or for another network.
        """
        plan, spec = CeremonyPlan.load(path), network.load(self.settings.network_file)
        known = {spec.with_rule_set(label).digest() for label in config_labels(spec)}
        if plan.network != spec.id or plan.parameters not in known:
            raise ConfigError(
                "the committee file is for another network or other parameters",
                where=str(path),
                remedy=f"compare it with {self.settings.network_file}",
            )
        return plan

    async def generate(self, plan: CeremonyPlan, timing: CeremonyTiming) -> KeyShare:
        """Take part in the generation of a new key, and store the share.

        Raises:
            LocalError: the home has a share already, or the ceremony failed.
        """
        files = self.files(plan.epoch)
        files.require_absent()
        outcome = await self._run(plan, timing)
        files.save(outcome.share, outcome.recovery, self._password, self._kdf_cost)
        others = [card.dial_address for card in plan.cards if card.peer_id != self.keys.peer_id]
        replace_file(files.addresses, "\n".join((*others, "")).encode(), 0o600)
        return outcome.share

    def require_newest(self, plan: CeremonyPlan) -> None:
        """Raise `ConfigError` if the home has the key of a later epoch."""
        stored = key_files.KeyFiles.all(self.settings.keys)
        if plan.epoch < (newest := max((one.epoch for one in stored), default=0)):
            raise ConfigError(
                f"the file is of epoch {plan.epoch}, but this home has a key of epoch {newest}",
                remedy=f"run `keeper network committee create --epoch {newest}`; if that key is not"
                " in use yet, run `keeper network committee reshare --earlier-key`",
            )

    async def reshare(
        self,
        plan: CeremonyPlan,
        timing: CeremonyTiming,
        dealers: tuple[int, ...],
        group_file: Path | None,
    ) -> KeyShare:
        """Replace the share by a new one of the same key. Without one, `group_file` is needed.

        Raises:
            LocalError: the plan is not that of the key, or the ceremony failed.
        """
        files = self.files(plan.epoch)
        _require_same_committee(plan, files)
        share = None
        if files.share.exists():
            share = keyfile.load_key_share(files.share, self._password)
        terms = plan.terms(share.group if share else _read_group_key(group_file), dealers)
        if share is None and plan.seat_of(self.keys) in terms.dealers:
            raise ConfigError("this home has no key share to reshare", where="--dealers")
        outcome = await self._run(plan, timing, terms, share)
        for path in files.replace(outcome.share, outcome.recovery, self._password, self._kdf_cost):
            self._announce(f"retired: {path}")
        return outcome.share

    async def _run(
        self,
        plan: CeremonyPlan,
        timing: CeremonyTiming,
        terms: CeremonyTerms | None = None,
        share: KeyShare | None = None,
    ) -> Completed:
        """Run a ceremony to completion. Resharing passes its own `terms` and the old `share`."""
        seat = plan.seat_of(self.keys)
        listen, announced = self.settings.p2p.listen, plan.cards[seat].listen
        if is_loopback(listen) and not is_loopback(announced):
            # Peers dial the card's public address, so listen on all interfaces, at the same port.
            listen = wildcard_for(announced, endpoint(listen)[1])
        ceremony = Ceremony(
            terms or plan.terms(),
            Secret(self.keys.identity),
            random_bytes=os.urandom,
            timing=timing,
            share=share,
            # The sequence number of the first message lets peers ignore one from before a restart.
            hello_number=time.time_ns(),
        )
        others = tuple(card.dial_address for i, card in enumerate(plan.cards) if i != seat)
        host = Libp2pNetwork(self.keys.identity, listen, others)
        host.set_roles(committee=frozenset(ceremony.terms.hosts), bonded=frozenset())

        def on_wait(peers: object) -> None:
            names = ", ".join(plan.name_of(member) for member in ceremony.missing)
            self._announce(f"{ceremony.step.name.lower()}: waiting for {names or 'nobody'}")

        async with trio.open_nursery() as nursery:
            await nursery.start(host.run)
            outcome = await run_ceremony(ceremony, host, on_wait)
            nursery.cancel_scope.cancel()
        if isinstance(outcome, Failed):
            remedy = "no key was generated: repeat when these members are back, or without them"
            if terms is not None:
                remedy = "the shares are unchanged: repeat when these members are back"
            raise LocalError(
                "; ".join(f"{plan.name_of(member)} {fault}" for member, fault in outcome.faults),
                where=f"ceremony of epoch {plan.epoch}",
                remedy=remedy,
            )
        return outcome

    def shares(self) -> list[dict[str, object]]:
        """Describe each share, and check it against its public record."""
        return [
            _row(files, keyfile.load_key_share(files.share, self._password), self.keys)
            for files in key_files.KeyFiles.all(self.settings.keys)
        ]

    def recover(self, record: Path) -> str:
        """Restore the share from a ceremony's public record, and say what was stored.

        Raises:
            ConfigError: the record has no share for this home.
        """
        try:
            recovery = Recovery.decode(read_file(record, MAX_RECOVERY_BYTES))
            share = recovery.recover_share(Secret(self.keys.identity))
        except ValueError as error:
            raise ConfigError(
                f"cannot recover a share from it: {error}",
                where=str(record),
                remedy="run this in the home of a member that took part in that ceremony; the other"
                " keepers then fetch the record from it",
            ) from error
        files = self.files(recovery.terms.epoch)
        if not any(key_files.KeyFiles.all(self.settings.keys)):
            mark_imported(self.settings.keys)
        if _is_superseded(files, (share, recovery), self.keys):
            files.replace(share, recovery, self._password, self._kdf_cost)
            self._announce("The earlier share is retired. Restart the keeper if it runs.")
        elif files.share.exists() and _has_other_key(files, share):
            files.add_copy(recovery)
            return f"The record is stored. The keeper uses it if epoch {files.epoch} gets its key."
        else:
            files.restore(share, recovery, self._password)
        member, key = share.identifier - 1, share.group.x_only.hex()
        return f"{files.share}: the share of member {member} in the key 0x{key}"


def ceremony_plan(
    spec: network.NetworkSpec, epoch: int, cards: tuple[Card, ...], files: key_files.KeyFiles
) -> CeremonyPlan:
    """Return an epoch's plan. If this home has that epoch's key, the plan keeps the key's label."""

    def labelled(label: int) -> CeremonyPlan:
        return CeremonyPlan(spec.id, epoch, spec.with_rule_set(label).digest(), cards)

    new = labelled(spec.rule_set if epoch == FIRST_EPOCH else CONFIG_LABEL)
    record = files.read_record()
    if record is None:
        return new
    plans = map(labelled, config_labels(spec))
    return next((plan for plan in plans if plan.config == record.terms.config), new)


def _require_same_committee(plan: CeremonyPlan, files: key_files.KeyFiles) -> None:
    """Refuse a resharing whose shares no keeper of the key's committee could use."""
    record = files.read_record()  # without one, the dealers refuse
    if record is None or (terms := record.terms).config == plan.config:
        return
    peers = ", ".join(map(peer_id_text, terms.hosts))
    raise ConfigError(
        f"the committee file is not that of the key of epoch {plan.epoch}",
        remedy=f"run `keeper network committee create --epoch {plan.epoch}` in this home,"
        f" with the cards of all these peers, in this order: {peers}",
    )


def _read_group_key(path: Path | None) -> GroupKey:
    if path is None:
        raise ConfigError(
            "this home has no key share of this epoch",
            remedy="give another member's group-<epoch>.bin with --group",
        )
    try:
        return GroupKey.decode(read_file(path))
    except (OSError, ValueError) as error:
        raise ConfigError(f"not a group key: {error}", where=str(path)) from error


def _row(files: key_files.KeyFiles, share: KeyShare, own_keys: keys.Keys) -> dict[str, object]:
    group: GroupKey = share.group
    record_status = (
        f"absent: keeper network committee recover, with {files.record.name} of another member"
    )
    if files.record.exists():
        try:
            recovered = Recovery.decode(read_file(files.record, MAX_RECOVERY_BYTES)).recover_share(
                Secret(own_keys.identity)
            )
            record_status = (
                "sound" if recovered.signing_share == share.signing_share else "of another key"
            )
        except ValueError as error:
            record_status = f"damaged: {error}"
    return {
        "epoch": files.epoch,
        "member": share.identifier - 1,
        "identifier": share.identifier,
        "signers": f"{group.min_signers} of {group.max_signers}",
        "group_key": "0x" + group.x_only.hex(),
        "share": str(files.share),
        "record": record_status,
    }


def _is_superseded(files: key_files.KeyFiles, given: GeneratedKey, own_keys: keys.Keys) -> bool:
    """Return whether a home's share is of a given share's key, and of an earlier ceremony."""
    if (record := files.read_record()) is None:
        return False
    with suppress(ValueError):
        share = record.recover_share(Secret(own_keys.identity))
        return key_of(share) == key_of(given[0]) and supersedes(given, share, record)
    return False


def _has_other_key(files: key_files.KeyFiles, share: KeyShare) -> bool:
    with suppress(ValueError):
        record = files.read_record()
        return record is not None and record.public_key() != share.group.verifying_key
    return False
