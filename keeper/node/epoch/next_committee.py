"""This keeper's part in making the key of the next committee.

    final snapshot ─▶ called? ─▶ ceremony over the links ──┬─▶ share kept ─▶ named in observations
                                 record of one that is done ┘
                       not seated there ─▶ nothing to do

Members of the old epoch and followers alike are called; the agreed state says when it is over.
A release without the rules of the next epoch takes no part, and its keeper gets no seat there.
"""

from collections.abc import Callable
from pathlib import Path

import structlog
import trio

from keeper.chain.index.observation import NextKey
from keeper.node.components import NodeComponents
from keeper.node.epoch.ceremony import (
    CeremonyFailed,
    KeyCeremony,
    held_share,
    keep_share,
    make_key,
    record_of,
)
from keeper.settings.network import RULE_SETS
from keeper.snapshot.derive import Snapshot
from keeper.snapshot.rotation import of_book
from p2p.consensus.journal import Journal
from p2p.frost.keyfile import Work
from p2p.identity import peer_id_text
from p2p.port import StreamProtocol
from p2p.scoring import ACCEPT, Verdict
from p2p.types import Committee, Member

log = structlog.get_logger(__name__)


class NextCommitteeKeygen:
    """Follows who is called, and takes part when this keeper is.

    Invariants: a share is on disk before its key is named to anybody.
    """

    def __init__(
        self, parts: NodeComponents, folder: Path, password: Callable[[], str], work: Work
    ) -> None:
        """Compose; nothing runs yet.

        Args:
            parts: what the node has.
            folder: where shares are kept.
            password: opens them.
            work: how hard new key files are to open.
        """
        self._parts, self._folder, self._password, self._work = parts, folder, password, work
        self.called: Committee | None = None
        self._starts = False
        """The bonds have settled: the ceremony is on."""
        self._ceremony: KeyCeremony | None = None
        self._culprits: frozenset[bytes] = frozenset()
        self._key = 0
        self._changed = trio.Event()
        parts.p2p.serve(StreamProtocol.RECOVERY, lambda _, question: record_of(folder, question))

    def on_final(self, snapshot: Snapshot) -> None:
        """Take note of who is called after a final view."""
        state, called, starts = of_book(snapshot.book), None, False
        if state is not None and state.called:
            called = state.next_committee(self._parts.network)
            starts = state.in_ceremony(snapshot.header.tick) or state.closed
            starts = starts and state.rule_set in RULE_SETS
        if (called, starts) != (self.called, self._starts):
            if called != self.called:
                self._key, self._culprits = 0, frozenset()
                if called is not None:  # one of them may name another peer before it is seated
                    Journal(self._parts.store).remember(called)
            self.called, self._starts = called, starts
            self._changed.set()
            self._changed = trio.Event()

    @property
    def peers(self) -> frozenset[bytes]:
        """Return the peers of those who are called, to be linked with."""
        members = self.called.members if self.called else ()
        return frozenset(member.peer_id for member in members)

    def take(self, peer: bytes, frame: bytes) -> Verdict:
        """Take a frame of the ceremony's channel."""
        return ACCEPT if self._ceremony is None else self._ceremony.take(peer, frame)

    def missing(self) -> tuple[bytes, ...]:
        """Return the peers that the running ceremony waits for."""
        return self._ceremony.missing() if self._ceremony else ()

    def named(self) -> NextKey | None:
        """Return what this keeper's observations say of the ceremony."""
        if self.called is None or not self._starts or not self._is_called(self.called):
            return None
        if self._key:
            return NextKey(self.called.config, self._key)
        missing = self._culprits | frozenset(self.missing())
        absent = [m.address for m in self.called.members if m.peer_id in missing]
        return NextKey(self.called.config, 0, tuple(sorted(absent)))

    def _is_called(self, committee: Committee) -> bool:
        """Return whether this keeper has a seat that it can take: its bond names this very node."""
        keys = self._parts.keys
        return Member(keys.address, keys.peer_id) in committee.members

    def status(self) -> dict[str, object] | None:
        """Return who is called and how far this keeper is, or None while nobody is."""
        if self.called is None:
            return None
        return {
            "epoch": self.called.epoch,
            "members": [member.address for member in self.called.members],
            "ceremony": self._starts,
            "key": f"0x{self._key:064x}" if self._key else None,
            "missing": [peer_id_text(peer) for peer in self.missing()],
        }

    async def run(self) -> None:
        """Take part in every ceremony this keeper is called to, until cancelled."""
        while True:
            changed, called = self._changed, self.called
            if called is None or not self._starts or not self._is_called(called):
                await changed.wait()
                continue
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._take_part, called, nursery)
                await changed.wait()
                nursery.cancel_scope.cancel()
            self._ceremony = None

    async def _take_part(self, committee: Committee, nursery: trio.Nursery) -> None:
        share = await trio.to_thread.run_sync(held_share, self._folder, committee, self._password())
        if share is None:
            parts = self._parts
            made = await make_key(
                parts.network, committee, parts.keys, parts.p2p, nursery, self._began, self._failed
            )
            await trio.to_thread.run_sync(
                keep_share, self._folder, committee.epoch, made, self._password(), self._work
            )
            share = made[0]
        self._key = int.from_bytes(share.group.x_only, "big")
        log.info("next_key", epoch=committee.epoch, group=share.group.x_only.hex())

    def _began(self, ceremony: KeyCeremony) -> None:
        self._ceremony = ceremony

    def _failed(self, failure: CeremonyFailed) -> None:
        self._culprits |= frozenset(failure.culprits)
