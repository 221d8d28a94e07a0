"""Move from epoch to epoch: find the current one, and run this keeper's role in it.

A ceremony's public record lets a member restore its share. An epoch is registered once its key is
installed on every chain, and its `config` is the hash that identifies its committee. `tables` holds
the latest contract events of each chain, and `setting` an epoch's constants.

nothing registered ─▶ candidates ─▶ ceremony ─▶ wait for the registration
archive: latest snapshot ─┬─ none, or left behind ─▶ the latest registered epoch
                          ├─ of epoch e            ─▶ e continues
                          └─ the last one of e     ─▶ e + 1 starts from it
member: MemberWork        otherwise: FollowerWork        both end with the epoch
"""

from contextlib import suppress
from functools import partial

import structlog
import trio

from keeper.common.crypto.encrypted_file import TEST_KDF_COST, KdfCost
from keeper.common.errors import ConfigError
from keeper.common.json_object import Json
from keeper.contracts.records.bonds import BondStatus
from keeper.contracts.records.committee import (
    FIRST_EPOCH,
    Epoch,
    candidates,
    committee_of,
    first_bonds,
    first_rotation,
    unique_by_peer_id,
)
from keeper.network.components import NodeComponents
from keeper.network.epoch import waits
from keeper.network.epoch.ceremony import (
    GeneratedKey,
    KeyCeremony,
    ceremony_frame,
    fetch_committee,
    generate_key,
    key_of,
    load_share,
    open_record,
    save_share,
    supersedes,
)
from keeper.network.epoch.committee_files import LOST_IDENTITY_REMEDY
from keeper.network.epoch.follower import FollowerWork
from keeper.network.epoch.key_files import KeyFiles
from keeper.network.epoch.member import MemberWork, rules
from keeper.network.epoch.next_committee import NextCommitteeKeygen
from keeper.network.epoch.pending_keys import NamedKey
from keeper.network.epoch.records import CeremonyRecords
from keeper.network.epoch.registry import CommitteeRegistry
from keeper.network.epoch.resume import Resumer
from keeper.network.epoch.session import ConsensusSession
from keeper.network.epoch.share_check import ShareCheck
from keeper.network.epoch.unbonding import UnbondingEnd
from keeper.network.objects import GeneratedKeyStatus
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.network.sync.newest_state import AdoptableState
from keeper.node.earlier_home import mark_imported, mark_restored_if_imported
from keeper.settings.config import Config
from keeper.settings.keys import Keys
from keeper.settings.rules import RULE_SET
from keeper.snapshot.committee.rotation import Rotation, is_closed, rotation_in
from p2p.consensus.journal import Journal
from p2p.frost.keys import KeyShare
from p2p.frost.transcript import Recovery
from p2p.identity import peer_id_text
from p2p.types import Committee, Member

log = structlog.get_logger(__name__)

POLL_S = 0.5
MAX_RECORD_ATTEMPTS = 20
"""Rounds of requests for a ceremony's record. Links take a few seconds to connect."""
RECORD_RETRY_S = 5.0
"""The pause between the later rounds, while the keeper raises an alert."""


class EpochManager:
    """Runs the current epoch."""

    def __init__(self, parts: NodeComponents, config: Config, kdf_cost: KdfCost) -> None:
        """Store the dependencies.

        Args:
            parts: the node's components.
            config: provides the key folder and the password.
            kdf_cost: the key derivation cost for new key files.
        """
        self.parts, self._config, self._kdf_cost = parts, config, kdf_cost
        self.registry = CommitteeRegistry(parts.network, parts.watchers, parts.store)
        self.records = CeremonyRecords(parts, config.keys, self.registry, self.rotation)
        self.keygen = NextCommitteeKeygen(
            parts, config.keys, config.password, kdf_cost, self.records
        )
        me = parts.keys.address
        self._unbonding = UnbondingEnd(
            parts.watchers[parts.network.hub], me, partial(self.registry.bond_status, me)
        )
        self.phase = "starting"
        self.committee: Committee | None = None
        self.work: MemberWork | FollowerWork | None = None
        self.shares: ShareCheck | None = None
        """Compares the members' shares, while this keeper is a member."""
        self.lacks_share = False
        """Whether this member waits for the record from which it can recover its share."""
        self._later_share: GeneratedKey | None = None
        self.generated: Json[GeneratedKeyStatus] | None = None
        """The first key and its members, for /status, once this keeper has a share of it."""
        self._first_ceremony: KeyCeremony | None = None
        self._abandoned = 0
        """The latest epoch that the network finished without this keeper."""
        self._resumer = Resumer(
            parts, self.registry, self.records, self._session, self._restart_from
        )
        self._work_scope = trio.CancelScope()
        self._newer_state: AdoptableState | None = None
        """A state that the operator has agreed to continue from, until its epoch has started."""

    @property
    def _keys(self) -> Keys:
        return self.parts.keys

    @property
    def snapshots(self) -> SnapshotRoutes | None:
        """The snapshots that this keeper can serve, or None while no epoch is active."""
        return None if self.work is None else self.work.snapshots

    @property
    def has_quick_keys(self) -> bool:
        """Whether shares get the weak encryption that is for devnets only."""
        return self._kdf_cost == TEST_KDF_COST

    def rotation(self) -> Rotation | None:
        """Return the agreed state of the committee change, or None without a final view."""
        newest = self.snapshots.newest if self.snapshots else None
        return None if newest is None else rotation_in(newest.state.rules)

    def missing(self) -> list[str]:
        """Return the peers that the first ceremony waits for."""
        return (
            [peer_id_text(peer) for peer in self._first_ceremony.missing()]
            if self._first_ceremony
            else []
        )

    # A wait describes one thing that the keeper waits for. A link is a connection to a peer.
    def _committee_waits(self) -> list[waits.Wait]:
        parts, tables = self.parts, self.registry.tables()
        if parts.network.hub not in tables:
            return []
        links = {row.peer: row for row in parts.p2p.peers()}
        if self.registry.newest() is None:
            missing = self._first_ceremony.missing() if self._first_ceremony else ()
            record = KeyFiles(self._config.keys, FIRST_EPOCH).record
            count = len(first_bonds(parts.network, tables))
            key = waits.first_key_wait(parts.network, self.phase, count, missing, links, record)
            rotation, me = first_rotation(parts.network), parts.keys.address
            return [key, waits.admission(me)] if rotation and not rotation.admits(me) else [key]
        if self.work is None or self.committee is None:
            return [] if self.phase in ("starting", "outdated") else [waits.epoch_start(None)]
        start = (
            [waits.epoch_start(self.committee.epoch)] if self.work.state.final_at is None else []
        )
        if (newest := self.work.snapshots.newest) is None:
            return start
        setting = (self.work.session if isinstance(self.work, MemberWork) else self.work).setting
        seat = waits.SeatWaits(setting, newest, tables, parts.keys.address)
        return start + seat.all(self.keygen.missing(), links)

    def waits(self) -> list[waits.Wait]:
        """Return everything that this keeper or its committee is waiting for."""
        current = self._committee_waits()
        if self.registry.bond_status(self._keys.address) is BondStatus.LEAVING:
            now = self.parts.watchers[self.parts.network.hub].time
            current.append(waits.unbonding(self._unbonding.until, now))
        return current

    def member_peers(self) -> frozenset[bytes]:
        """Return the peers to treat as members: of the active, the latest and the next committee.

        A jailed or leaving member keeps its seat and its links until the epoch ends.
        """
        newest = self.registry.newest()
        if newest is None:
            return frozenset(member.peer_id for member in self._first_members() or ())
        committees = (self.committee, self.registry.newest_committee())
        seated = {
            m.peer_id
            for committee in committees
            if committee is not None
            for m in committee.members
        }
        return frozenset(seated) | self.keygen.peers

    async def run(self) -> None:
        """Work through the epochs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.keygen.run)
            nursery.start_soon(self.parts.restarter.run, "ceremony records", self.records.run)
            nursery.start_soon(self.parts.restarter.run, "unbonding reader", self._unbonding.run)
            nursery.start_soon(self.parts.restarter.run, "resume requests", self._resumer.run)
            while True:
                epoch = self._next_epoch()
                if epoch is not None:
                    await self._run_epoch(epoch)
                elif self.registry.newest() is None:
                    await self._first_key()
                else:
                    self.phase = "waiting"  # for the local index to catch up with the archive
                    await trio.sleep(POLL_S)

    def _session(self) -> ConsensusSession | None:
        work = None if self._work_scope.cancel_called else self.work
        return work.session if isinstance(work, MemberWork) else None

    def _restart_from(self, state: AdoptableState) -> None:
        self._newer_state = state
        self._work_scope.cancel()

    def _next_epoch(self) -> Epoch | None:
        newest, stored = self.registry.newest(), self.parts.archive.state()
        if newest is None or stored is None:
            return newest
        header, agreed = stored[1].header, stored[1].state
        number = header.epoch + 1 if is_closed(header.epoch, agreed) else header.epoch
        return self.registry.epoch(number) if number > self._abandoned else newest

    # the first key

    def _first_members(self) -> tuple[Member, ...] | None:
        """Return the members of a first key in this keeper's files, or else the largest bonds.

        A key that was made already, by `keeper network committee accept` or by the nodes, stays in
        use as long as all of its members are bonded, in whichever order they are seated.
        """
        network, tables = self.parts.network, self.registry.tables()
        record = KeyFiles(self._config.keys, FIRST_EPOCH).record
        with suppress(OSError, ValueError, KeyError):  # no usable record, or a member has no bond
            terms = Recovery.decode(record.read_bytes()).terms
            owners = {
                peer: key
                for key, (_, peer) in unique_by_peer_id(first_bonds(network, tables)).items()
            }
            # `terms.hosts` are the peer ids of the ceremony's participants, in seat order.
            members = tuple(Member(owners[host], host) for host in terms.hosts)
            committee = committee_of(network, FIRST_EPOCH, members, network.rule_set)
            if committee.config == terms.config and committee.size >= network.committee_size:
                return members
        return candidates(network, tables)

    async def _first_key(self) -> None:
        """Take part in the first ceremony if selected, and wait for the key's registration."""
        network, members = self.parts.network, self._first_members()
        self.phase = "waiting"
        if members is None or Member(self._keys.address, self._keys.peer_id) not in members:
            await trio.sleep(POLL_S)
            return
        committee = committee_of(network, FIRST_EPOCH, members, network.rule_set)
        share = await self._load_share(committee)
        if share is None:
            self.phase = "ceremony"
            await self._generate(committee)
        else:
            self._publish_key(committee, share)
            await trio.sleep(POLL_S)

    async def _generate(self, committee: Committee) -> None:
        """Run the ceremony, save the share, and stay until the epoch is registered everywhere."""
        bonded = self.registry.bonded_peers()
        self.parts.p2p.set_roles(frozenset(member.peer_id for member in committee.members), bonded)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._route_frames)
            generated = await generate_key(
                committee,
                self._keys,
                self.parts.p2p,
                nursery,
                self._on_ceremony_start,
            )
            await self._save_share(committee, generated)
            self._publish_key(committee, generated[0])
            hub = self.parts.watchers[self.parts.network.hub]
            while self.registry.newest() is None:
                with trio.move_on_after(POLL_S):
                    await hub.moved.wait()  # until the index of the hub's events changes
            nursery.cancel_scope.cancel()

    def _on_ceremony_start(self, ceremony: KeyCeremony) -> None:
        self._first_ceremony = ceremony

    async def _route_frames(self) -> None:
        p2p = self.parts.p2p
        while True:
            item = await p2p.inbox.receive()
            frame, first = ceremony_frame(item), self._first_ceremony
            if frame is not None and first is not None:
                p2p.report(item.peer, first.on_frame(item.peer, frame))

    def _publish_key(self, committee: Committee, share: KeyShare) -> None:
        self.phase = "registering"
        self.generated = GeneratedKeyStatus(
            epoch=committee.epoch,
            group_key="0x" + share.group.x_only.hex(),
            config="0x" + committee.config.hex(),
            members=["0x" + member.address.hex() for member in committee.members],
        ).json()

    # shares

    async def _load_share(self, committee: Committee) -> KeyShare | None:
        return await trio.to_thread.run_sync(
            load_share, self._config.keys, committee, self._config.password()
        )

    async def _save_share(self, committee: Committee, generated: GeneratedKey) -> None:
        await trio.to_thread.run_sync(
            save_share,
            self._config.keys,
            committee.epoch,
            generated,
            self._config.password(),
            self._kdf_cost,
        )

    async def _share_of(
        self, committee: Committee, epoch: Epoch
    ) -> tuple[KeyShare, Recovery | None]:
        """Return this member's share with its record. Wait until a peer or the operator has one.

        Raises:
            ConfigError: the seat belongs to another identity.
        """
        if not self._is_seated(committee):
            raise ConfigError(
                f"this keeper's seat in epoch {epoch.number} belongs to another peer id",
                where=str(self._config.keys),
                remedy=LOST_IDENTITY_REMEDY,
            )
        if not any(KeyFiles.all(self._config.keys)):  # the keys may have been copied by hand
            mark_imported(self._config.keys)
        share = await self._find_share(committee, epoch)
        while share is None:
            self.phase, self.work, self.shares, self.lacks_share = "starting", None, None, True
            await trio.sleep(RECORD_RETRY_S)
            share = await self._find_share(committee, epoch, attempts=1)
        self.lacks_share = False
        record = self.records.held(epoch.number, epoch.group_key, epoch.config)
        opened = open_record(record, committee, self._keys) if record else None
        if opened is None or opened[0].group == share.group:
            return share, opened[1] if opened else None
        if not supersedes(opened, share, None):
            return share, None
        await self._save_share(committee, opened)
        return opened

    def _is_seated(self, committee: Committee) -> bool:
        return Member(self._keys.address, self._keys.peer_id) in committee.members

    async def _find_share(
        self, committee: Committee, epoch: Epoch, attempts: int = MAX_RECORD_ATTEMPTS
    ) -> KeyShare | None:
        """Return a share of the registered key from disk, or restore it from the key's record."""
        share = await self._load_share(committee)
        if share is not None and key_of(share) == epoch.group_key:
            return share
        for _ in range(attempts):
            record = await self.records.find(NamedKey(epoch.number, epoch.group_key, epoch.config))
            if record and (generated := open_record(record, committee, self._keys)):
                await self._save_share(committee, generated)
                return generated[0]
            await trio.sleep(POLL_S)
        return None

    async def _previous_shares(self, number: int) -> tuple[tuple[Committee, KeyShare], ...]:
        """Return the previous committee and this keeper's share, if UTXOs may be under its key."""
        epoch = self.registry.epoch(number - 1) if self.parts.network.has_bitcoin_chain else None
        committee = None if epoch is None else self.registry.committee(epoch)
        if epoch is None or committee is None or not self._is_seated(committee):
            return ()
        share = await self._find_share(committee, epoch)
        return () if share is None else ((committee, share),)

    # one epoch

    async def _fetch_committee(self, epoch: Epoch) -> Committee | None:
        """Fetch a committee from peers, because a member has changed its peer id since."""
        for _ in range(MAX_RECORD_ATTEMPTS):
            peers = sorted(self.registry.bonded_peers())
            committee = await fetch_committee(self.parts.network, epoch, peers, self.parts.p2p)
            if committee is not None:
                Journal(self.parts.store).store_committee(committee)
                return committee
            await trio.sleep(POLL_S)
        return None

    async def _run_epoch(self, epoch: Epoch) -> None:
        committee = self.registry.committee(epoch) or await self._fetch_committee(epoch)
        if committee is None:
            raise ConfigError(
                "the registered committee's config hash differs from the one this node computes",
                where="network.json",
                remedy="this keeper's network.json differs from the other keepers': "
                "copy network.json again from the network's deployer",
            )
        self.committee = committee
        if self.parts.network.rule_set > RULE_SET:
            self.phase, self.work = "outdated", None  # until a newer release is started
            await trio.sleep(POLL_S)
            return
        log.info("epoch", number=epoch.number, members=committee.size)
        if self._keys.address in epoch.members:
            share, record = await self._share_of(committee, epoch)
            earlier = await self._previous_shares(epoch.number)
            mark_restored_if_imported(self._config.keys)
            self.phase = "member"
            self.shares = ShareCheck(committee, self._keys, self.parts.p2p, share, record)
            self.work = MemberWork(
                self.parts, self._config, committee, share, self.registry, self.keygen, earlier
            )
            self.work.session.on_invalid_share = self.shares.on_invalid_share
            if self._newer_state is not None:
                self.work.session.consent_to_resume()
        else:
            self.phase, self.shares = "follower", None
            self.work = FollowerWork(
                self.parts,
                self._config,
                committee,
                epoch,
                rules(self.parts.network),  # the functions that derive decisions from a snapshot
                self.registry,
                self.keygen,
            )
        await self._run_work(self.work, epoch)
        if self._later_share is not None:
            later, self._later_share = self._later_share, None
            await self._save_share(committee, later)
            log.warning("share_repaired", epoch=epoch.number, cause="the key has been reshared")

    async def _run_work(self, work: MemberWork | FollowerWork, epoch: Epoch) -> None:
        self._newer_state = None
        async with trio.open_nursery() as nursery:
            self._work_scope = nursery.cancel_scope
            if self.shares is not None:
                nursery.start_soon(self.shares.run, self._restart_with)
            if not await work.run():
                log.warning("left_behind", epoch=epoch.number)
                self._abandoned = epoch.number
            self._work_scope.cancel()  # the session has ended, and takes no more requests
        self._adopt_newer_state()

    def _restart_with(self, later: GeneratedKey) -> None:
        self._later_share = later
        self._work_scope.cancel()

    def _adopt_newer_state(self) -> None:
        if self._newer_state is not None:
            self._resumer.adopt(self._newer_state)
            self._abandoned = 0
