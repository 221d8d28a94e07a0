"""This keeper's part in generating the next committee's key.

    finalized snapshot ─▶ selected? ─▶ ceremony ───────────┬─▶ store the share ─▶ announce the key
                                       or a peer's record ─┘                      in observations

Both current members and followers can be selected, and the consensus state decides when the
ceremony ends.

After a return to an older state, a chain may still hold a key of the selected committee, which
anyone can activate. Its members then take that key from its record instead of generating another.
Once a chain has installed it, they wait for that record, also if another key has been agreed.

An epoch is `closed` once every chain has installed the next one.
"""

from collections.abc import Callable
from pathlib import Path

import structlog
import trio

from keeper.chain.index.observation import NextKey
from keeper.common.crypto.encrypted_file import KdfCost
from keeper.common.json_object import Json
from keeper.network.components import NodeComponents
from keeper.network.epoch.ceremony import (
    RETRY_S,
    CeremonyFailed,
    GeneratedKey,
    KeyCeremony,
    generate_key,
    key_of,
    load_share,
    open_record,
    save_share,
)
from keeper.network.epoch.pending_keys import NamedKey
from keeper.network.epoch.records import CeremonyRecords
from keeper.network.objects import NextCommitteeStatus
from keeper.snapshot.committee.rotation import rotation_in
from keeper.snapshot.types import Snapshot
from p2p.consensus.journal import Journal
from p2p.identity import peer_id_text
from p2p.scoring import ACCEPT, Verdict
from p2p.types import Committee, Member

log = structlog.get_logger(__name__)

MAX_SEARCHES = 3
"""The searches for the record of a pending key, before a ceremony makes another key."""


class NextCommitteeKeygen:
    """Tracks the next committee, and runs the ceremony if this keeper is in it.

    Invariant: a share is on disk before its key is announced.
    """

    def __init__(
        self,
        parts: NodeComponents,
        folder: Path,
        password: Callable[[], str],
        kdf_cost: KdfCost,
        records: CeremonyRecords,
    ) -> None:
        """Store the shares in `folder`, under `password` and with the key derivation's `kdf_cost`.

        `records` finds the record of a key that exists already.
        """
        self._parts = parts
        self._folder = folder
        self._password = password
        self._kdf_cost = kdf_cost
        self.selected: Committee | None = None
        self._is_running = False
        """Whether the ceremony runs, which requires a selection that has been stable for a time."""
        self._ceremony: KeyCeremony | None = None
        self._culprits: frozenset[bytes] = frozenset()
        self._key = 0
        self._changed = trio.Event()
        self.records = records
        self._settled_key = 0
        """The next key that a chain has installed, or else the agreed one; 0 without either."""

    def on_final(self, snapshot: Snapshot) -> None:
        """Read the next committee from a finalized snapshot."""
        state, selected, is_running = rotation_in(snapshot.state.rules), None, False
        if state is not None and state.selected:
            selected = state.next_committee(self._parts.network)
            is_running = state.in_ceremony(snapshot.header.tick) or state.closed
        installed = self.records.installed_key(state.epoch + 1) if state and selected else 0
        ends_ceremony = installed not in (0, self._settled_key, self._key)
        self._settled_key = installed or (state.group_key if state else 0)
        has_other_key = ends_ceremony or (self._key and self._settled_key not in (0, self._key))
        if (selected, is_running) != (self.selected, self._is_running) or has_other_key:
            if selected != self.selected or has_other_key:
                self._key, self._culprits = 0, frozenset()
                if selected is not None:  # a member may change its peer id before it is seated
                    Journal(self._parts.store).store_committee(selected)
            self.selected, self._is_running = selected, is_running
            self._changed.set()
            self._changed = trio.Event()

    @property
    def peers(self) -> frozenset[bytes]:
        """The peer ids of the next committee, to connect to."""
        members = self.selected.members if self.selected else ()
        return frozenset(member.peer_id for member in members)

    def on_frame(self, peer: bytes, frame: bytes) -> Verdict:
        """Pass a message of the ceremony's channel to the running ceremony, if any."""
        return ACCEPT if self._ceremony is None else self._ceremony.on_frame(peer, frame)

    def missing(self) -> tuple[bytes, ...]:
        """Return the peers that the running ceremony waits for."""
        return self._ceremony.missing() if self._ceremony else ()

    def key_status(self) -> NextKey | None:
        """Return the ceremony's status for this keeper's observations."""
        if self.selected is None or not self._is_running or not self._is_selected(self.selected):
            return None
        if self._key:
            return NextKey(self.selected.config, self._key)
        missing = self._culprits | frozenset(self.missing())
        absent = [m.address for m in self.selected.members if m.peer_id in missing]
        return NextKey(self.selected.config, 0, tuple(sorted(absent)))  # 0: no key yet

    def _is_selected(self, committee: Committee) -> bool:
        """Return whether this keeper is selected, with this node's peer id."""
        keys = self._parts.keys
        return Member(keys.address, keys.peer_id) in committee.members

    def status(self) -> Json[NextCommitteeStatus] | None:
        """Return the next committee and the ceremony's progress, or None if none is selected."""
        if self.selected is None:
            return None
        return NextCommitteeStatus(
            epoch=self.selected.epoch,
            members=[member.address for member in self.selected.members],
            ceremony=self._is_running,
            key=f"0x{self._key:064x}" if self._key else None,
            missing=[peer_id_text(peer) for peer in self.missing()],
        ).json()

    async def run(self) -> None:
        """Take part in every ceremony for which this keeper is selected, until cancelled."""
        while True:
            changed, selected = self._changed, self.selected
            if selected is None or not self._is_running or not self._is_selected(selected):
                await changed.wait()
                continue
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._take_part, selected, nursery)
                await changed.wait()
                nursery.cancel_scope.cancel()
            self._ceremony = None

    async def _take_part(self, committee: Committee, nursery: trio.Nursery) -> None:
        share = await trio.to_thread.run_sync(load_share, self._folder, committee, self._password())
        if share is None or self._settled_key not in (0, key_of(share)):
            parts = self._parts
            generated = await self._existing_key(committee) or await generate_key(
                committee,
                parts.keys,
                parts.p2p,
                nursery,
                self._on_start,
                self._on_failure,
            )
            await trio.to_thread.run_sync(
                save_share,
                self._folder,
                committee.epoch,
                generated,
                self._password(),
                self._kdf_cost,
            )
            share = generated[0]
        self._key = key_of(share)
        log.info("next_key", epoch=committee.epoch, group=share.group.x_only.hex())

    async def _existing_key(self, committee: Committee) -> GeneratedKey | None:
        """Return a share of the settled key, or of a pending one whose record can be found."""
        searches = 0
        while self._settled_key or searches < MAX_SEARCHES:
            pending = (key for key in self.records.pending_keys() if key.config == committee.config)
            group_key = self._settled_key or next((key.group_key for key in pending), 0)
            if not group_key:
                break
            record = await self.records.find(NamedKey(committee.epoch, group_key, committee.config))
            if record and (generated := open_record(record, committee, self._parts.keys)):
                return generated
            searches += 1
            await trio.sleep(RETRY_S)
        return None

    def _on_start(self, ceremony: KeyCeremony) -> None:
        self._ceremony = ceremony

    def _on_failure(self, failure: CeremonyFailed) -> None:
        self._culprits |= frozenset(failure.culprits)
