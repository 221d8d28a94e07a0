"""Serve and fetch finalized blocks, for followers and for keepers that are catching up.

    follower ── certificates topic ──► quorum of signatures? ──► Sync(from view) ──► keeper
             ◄── History: blocks and one certificate ── hash chain valid? ──► deliver each block

A follower, unlike Raft's, reads consensus without voting. It needs no bond or key, and serves the
blocks that it has. It does not trust the sender: it verifies one certificate (a quorum's votes to
finalize the last block), and the parent digests extend that proof to every earlier block.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgpack
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p.consensus.effects import Finalized
from p2p.consensus.history import answer_need, answer_sync, finalized_of, verify_history
from p2p.consensus.signing import Ecdsa
from p2p.consensus.voting import verify_certificate
from p2p.consensus.wal import Final, VoteLog
from p2p.identity import peer_id_text
from p2p.port import Inbound, Network, Role, StreamProtocol, Topic
from p2p.scoring import ACCEPT, Ignore, Reject, Verdict
from p2p.service import FrameHandler
from p2p.types import Certificate, Committee, History, Kind, Need, Sync
from p2p.wire import MAX_BLOCKS, decode, digest_of, encode

TIMEOUT_S = 5.0
"""Timeout of a sync request, after which the next peer is asked."""
POLL_S = 5.0
"""Polling interval of a follower that has received no new certificate."""
TAIL_VIEWS = 4
"""The views that a follower fetches when it skips ahead. The peer may lack the very newest."""


class HistoryServer:
    """Answers `Sync` (a run of final blocks) and `Need` (one view) requests from a node's log."""

    def __init__(self, log: VoteLog, epoch: Callable[[], int]) -> None:
        """Create a server. `epoch()` returns the epoch to which a `Need` refers."""
        self._log, self._epoch = log, epoch

    def attach(self, network: Network) -> None:
        """Register the request handlers on a network."""
        network.serve(StreamProtocol.SYNC, self.sync)
        network.serve(StreamProtocol.NEED, self.need)

    def sync(self, peer: bytes, frame: bytes) -> bytes:
        """Return an encoded `History`, or nothing if there is none after that view.

        Raises:
            RemoteFault: the request is not a `Sync`.
        """
        request = decode(frame, peer_id_text(peer))
        if not isinstance(request, Sync):
            raise RemoteFault(peer_id_text(peer), Reason.MALFORMED, "not a sync request")
        history = answer_sync(self._log, request.epoch, request.from_view)
        return b"" if history is None else encode(history)

    def need(self, peer: bytes, frame: bytes) -> bytes:
        """Return a view's encoded proposal, certificates and own votes, as a msgpack list.

        Raises:
            RemoteFault: the request is not a `Need`.
        """
        request = decode(frame, peer_id_text(peer))
        if not isinstance(request, Need):
            raise RemoteFault(peer_id_text(peer), Reason.MALFORMED, "not a need request")
        answers = answer_need(self._log, self._epoch(), request.view)
        return bytes(msgpack.packb([encode(answer) for answer in answers]))


class Follower:
    """Follows the finalized chain of one epoch without a bond.

    Invariants: `view` never decreases. Each delivered block is the child of the previous one,
    unless no peer has the blocks between them, or they exceed one response. A quorum finalized the
    block or a descendant.
    """

    def __init__(
        self,
        committee: Committee,
        network: Network,
        log: VoteLog,
        on_final: Callable[[Finalized], None],
        on_seal_frame: FrameHandler | None = None,
        on_consensus_frame: FrameHandler | None = None,
        *,
        in_thread: bool = True,
    ) -> None:
        """Create a follower that starts after what its log holds.

        Args:
            committee: the committee of the epoch to follow, as the registry lists it.
            network: a network that admits the committee; the caller runs it.
            log: where final blocks are kept and served from.
            on_final: gets each final block once, in order.
            on_seal_frame: handles frames of the seals topic.
            on_consensus_frame: handles consensus frames, because a follower may be invited to
                generate the next committee's key.
            in_thread: write the log in a thread; False under a simulated clock.
        """
        self.committee, self._network, self._log = committee, network, log
        self._on_final = on_final
        self._on_seal_frame = on_seal_frame
        self._on_consensus_frame = on_consensus_frame
        self._verifier, self._in_thread = Ecdsa(), in_thread
        restored = log.restore(committee.epoch, committee.config)
        self.view = restored.final.view if restored.final is not None else 0
        # `committee.config`, the committee's hash, is the parent of an epoch's first block.
        self._digest = restored.final.digest if restored.final is not None else committee.config
        self._highest_seen = self.view
        self._behind = trio.Event()
        HistoryServer(log, lambda: committee.epoch).attach(network)

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Follow until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._fetch_all)
            task_status.started()
            while True:
                item = await self._network.inbox.receive()
                self._network.report(item.peer, item.charged(self.on_frame(item)))

    def on_frame(self, item: Inbound) -> Verdict:
        """Validate one frame. A valid certificate for a later view starts a fetch."""
        try:
            if item.protocol == Topic.CERTIFICATES:
                return self._on_certificate(item)
            if item.protocol == Topic.SEALS and self._on_seal_frame is not None:
                return self._on_seal_frame(item.peer, item.frame)
            if item.protocol == StreamProtocol.CONSENSUS and self._on_consensus_frame is not None:
                return self._on_consensus_frame(item.peer, item.frame)
        except RemoteFault as fault:
            return Reject(fault.reason)
        return ACCEPT

    def _on_certificate(self, item: Inbound) -> Verdict:
        message = decode(item.frame, peer_id_text(item.peer))
        if not isinstance(message, Certificate) or message.kind is not Kind.FINALIZE:
            return Reject(Reason.MALFORMED)
        if message.epoch != self.committee.epoch:
            return Ignore(Reason.OTHER_EPOCH)
        if message.view <= self._highest_seen:
            return ACCEPT
        if not verify_certificate(self.committee, self._verifier, message):
            return Reject(Reason.BELOW_QUORUM)
        self._highest_seen = message.view
        self._behind.set()
        return ACCEPT

    async def _fetch_all(self) -> None:
        while True:
            self._behind = trio.Event()
            before = self.view
            for peer in self._sources():
                if await self._fetch(peer):
                    break
            if self.view > before + 1 or before < self.view < self._highest_seen:
                continue  # there may be more
            with trio.move_on_after(POLL_S):
                await self._behind.wait()

    def _sources(self) -> Sequence[bytes]:
        rows = [row for row in self._network.peers() if row.connected]
        keepers = [row for row in rows if row.role is not Role.FOLLOWER]
        return [row.peer for row in sorted(keepers, key=lambda row: row.round_trip_s or 1.0)]

    async def _fetch(self, peer: bytes) -> bool:
        try:
            is_far_behind = self._highest_seen - self.view > MAX_BLOCKS
            from_view = self._highest_seen - TAIL_VIEWS if is_far_behind else self.view
            request = Sync(self.committee.epoch, from_view)
            with trio.fail_after(TIMEOUT_S):
                raw = await self._network.request(peer, StreamProtocol.SYNC, encode(request))
            if not raw:
                return False
            return await self._apply_history(peer, decode(raw, peer_id_text(peer)))
        except trio.TooSlowError:
            return False
        except RemoteFault as fault:
            if fault.reason not in (Reason.UNREACHABLE, Reason.REFUSED):
                self._network.report(peer, Reject(fault.reason))
            return False

    async def _apply_history(self, peer: bytes, history: object) -> bool:
        peer_name = peer_id_text(peer)
        if not isinstance(history, History) or not history.blocks:
            raise RemoteFault(peer_name, Reason.MALFORMED, "not a history")
        if not verify_history(self.committee, self._verifier, history):
            raise RemoteFault(peer_name, Reason.BELOW_QUORUM, "history")
        first = history.blocks[0]
        extends_tip = first.parent_view == self.view and first.parent == self._digest
        if not extends_tip and first.parent_view <= self.view:
            raise RemoteFault(peer_name, Reason.UNKNOWN_PARENT, f"view {first.parent_view}")
        for body in history.blocks:
            digest = digest_of(body)
            final = Final(body.epoch, body.view, digest)
            last = body is history.blocks[-1]
            proof = (history.certificate,) if last else ()
            if self._in_thread:
                await trio.to_thread.run_sync(self._log.write, (body, *proof, final))
            else:
                self._log.write((body, *proof, final))
            self.view, self._digest = body.view, digest
            self._on_final(finalized_of(body, digest, history.certificate))
        self._highest_seen = max(self._highest_seen, self.view)
        return True
