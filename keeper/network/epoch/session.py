"""One member's session in one epoch: consensus, sealing and observations.

watchers ─▶ observer ─▶ ConsensusService ─ Finalized ─▶ FinalState ─▶ relayer, bidder, status
                              │                             ▲  └─ the last one: close, seal, end
                              └── root of a final view ─▶ SealService ─ seal

A watcher indexes one chain. The journal stores consensus events (`Noted`) for `keeper audit view`.

The application derives and validates snapshots for consensus, and each decision rule derives one
family of their decisions. The archive stores finalized views and their seals on disk.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import structlog
import trio

from keeper.chain.index.table import Table
from keeper.chain.index.watcher import Watcher
from keeper.common.reasons import Reason
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.network.components import NodeComponents
from keeper.network.epoch.derivation_thread import DerivationThread
from keeper.network.epoch.final_state import FinalState, ViewGauges, epoch_start
from keeper.network.epoch.member_clock import MemberClock
from keeper.network.epoch.missing_votes import missing_vote_text
from keeper.network.epoch.observation_share import ObservationShare
from keeper.network.epoch.observer import ChainObserver
from keeper.network.epoch.rest import rest_ticks
from keeper.node.earlier_home import restored_at
from keeper.snapshot.application import SnapshotApplication
from keeper.snapshot.committee.rotation import is_closed
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.decisions import CutBlock, DecisionRule
from keeper.snapshot.outstanding import KINDS_NEEDING_VOTES
from keeper.snapshot.types import EpochSetting, Snapshot
from p2p.consensus.core import Consensus
from p2p.consensus.effects import (
    Effect,
    Equivocated,
    Finalized,
    Jumped,
    Noted,
    Refused,
    Timing,
    ViewEvent,
)
from p2p.consensus.history import finalized_since
from p2p.consensus.journal import Journal
from p2p.consensus.recorder import FlightRecorder, RecordedConsensus
from p2p.consensus.signing import EcdsaSigner
from p2p.consensus.voting import leader_of
from p2p.consensus.wal import OpenedLog, StoreLog
from p2p.frost.keys import KeyShare
from p2p.frost.service import FinalView, MemberFrame, SealService
from p2p.frost.signer import VIEW_WINDOW, RootSigned, SealSignerSetup
from p2p.frost.signer import SealSigner as SealSigner
from p2p.frost.signlock import SqliteSignLock
from p2p.participation import ABSTENTION_CHAIN, Abstention
from p2p.port import Topic
from p2p.scoring import ACCEPT, Ignore, Verdict
from p2p.service import Channel, ConsensusService, verdict_of
from p2p.sync import HistoryServer
from p2p.types import Committee, History, SignedObservation
from p2p.wire import MAX_HEADS

log = structlog.get_logger(__name__)

INITIAL_DELAY_BOUND_S = 0.15
"""The initial message delay bound Δ: one intercontinental hop plus processing. It adapts to slower
networks and busy machines.
"""
OBSERVATION_WAIT_S = 0.25
"""How long a leader with a quorum of observations waits for those of the other active members, but
at most half a tick. Rewards count observations, and a hop between continents takes up to 0.15 s.
"""
HEARTBEAT_S = 1.5
"""The heartbeat interval of an idle member."""
INACTIVE_AFTER_S = 3.5
"""A member counts as inactive once one heartbeat is lost and the next is half a second late."""
JOURNAL_FLUSH_S = 3.0
"""The interval for flushing the journal. Each flush costs a transaction and a thread switch."""
HEADS_REFRESH_S = 5.0
"""The interval for refreshing the block numbers in heartbeats, which are informational only."""
LAST_SEAL_TIMEOUT_S = 5.0
"""How long a closed epoch waits for the seal of its last view: signing needs a second at most."""
MAX_QUEUED_OBSERVATIONS = 8
"""Own observations queued while consensus is busy: four seconds of half-second ticks."""


@dataclass(frozen=True, slots=True)
class IndexTables:
    """Adapts the watchers' indexes to the interface that the application needs."""

    watchers: Mapping[ChainId, Watcher]

    def at(self, ref: CutBlock) -> Table | None:
        """Return the table after exactly this block, or None."""
        return self.watchers[ref.chain].table_at(ref.head)


def setting_of(
    parts: NodeComponents, committee: Committee, rules: tuple[DecisionRule, ...]
) -> EpochSetting:
    """Return the constants of an epoch."""
    epoch = committee.epoch
    return EpochSetting(
        parts.network,
        parts.parameters,
        parts.network.digest(),
        epoch,
        committee.config,
        tuple(member.address for member in committee.members),
        committee.faults,
        committee.quorum,
        rules,
        lambda state: is_closed(epoch, state),
    )


class ConsensusSession:
    """Runs one epoch as a member. `MemberWork.wire` connects its observer and its listeners."""

    def __init__(
        self,
        parts: NodeComponents,
        committee: Committee,
        share: KeyShare,
        rules: tuple[DecisionRule, ...],
    ) -> None:
        """Build the session without starting it. It applies the `rules` in their order.

        Raises:
            ValueError: this keeper is not in the committee.
        """
        index = committee.index_of(parts.keys.address)
        if index is None:
            raise ValueError("this keeper is not in the committee")
        self.parts, self.committee, self.me = parts, committee, index
        self.on_agreed: Callable[[int, int, bytes], None] = lambda view, tick, root: None
        """Receives the root of every finalized view, before its snapshot is derived."""
        self.on_observations: Callable[[Sequence[SignedObservation]], None] = lambda _: None
        """Receives the observations of every finalized view."""
        self.on_final: Sequence[Callable[[Snapshot], None]] = ()
        """Each receives the snapshot of every finalized view, in order."""
        self.on_seal: Sequence[Callable[[int], None]] = ()
        """Each receives the view of every seal."""
        self.setting = setting_of(parts, committee, rules)
        self._derivation = DerivationThread()
        self.application = SnapshotApplication(
            self.setting, IndexTables(parts.watchers), parts.archive, self._derivation
        )
        self.state = FinalState(
            self.application,
            parts.archive,
            parts.p2p,
            lambda: [m.peer_id for m in committee.members if m.address != parts.keys.address],
            self._on_final,
            self._on_seal,
            on_missing=parts.require_cut,
        )
        self._log = StoreLog(parts.store)
        self._clock = MemberClock(lambda: max(watcher.time for watcher in parts.watchers.values()))
        signer = EcdsaSigner(parts.keys.operator)
        timing = Timing(
            genesis=parts.network.genesis_time_ms / 1000,
            tick_s=parts.network.tick_ms / 1000,
            bound_s=INITIAL_DELAY_BOUND_S,
            skip_s=INACTIVE_AFTER_S,
            heartbeat_s=HEARTBEAT_S,
            beat_s=HEARTBEAT_S,
            active_grace_s=min(OBSERVATION_WAIT_S, parts.network.tick_ms / 2000),
            rest_ticks=rest_ticks(parts.network.tick_ms),
        )
        self.observation_share = ObservationShare(index, timing.tick_at(CLOCK.unix()))
        self._consent = trio.Event()
        restored_s = restored_at(parts.home / "keys")
        self._restored_tick = timing.tick_at(min(restored_s, CLOCK.unix())) if restored_s else -1
        self._journal = Journal(parts.store)
        self._journal.store_committee(committee)
        inner = (committee, index, signer, self.application, self._log, timing)
        start = self.start = epoch_start(parts.archive, committee.epoch)
        # A flight recorder logs every input of consensus, for `keeper audit replay`.
        if parts.record is None:
            self.core = Consensus(*inner, start)
        else:
            recorder = FlightRecorder(
                parts.record(committee.epoch), committee, index, timing, start
            )
            self.core = RecordedConsensus(*inner, start, recorder)
        self._seals = self._seal_service(share)
        self.on_invalid_share: Callable[[int], None] = lambda _: None
        """Receives the seat of a member whose signature share is invalid."""
        self.consensus = ConsensusService(
            self.core,
            parts.p2p,
            self._log,
            self._on_effect,
            lambda signed: self.application.check_observation(signed) is None,
            {Channel.SEALING: self._on_seal_frame, Channel.CALL: self._on_call},
            self._clock,
        )
        self.observer = ChainObserver(parts.network, committee, signer, parts.watchers, self._clock)
        self.observer.call_members = partial(parts.p2p.broadcast, bytes((Channel.CALL,)))
        self._own_sender, self._own_receiver = trio.open_memory_channel[SignedObservation](
            MAX_QUEUED_OBSERVATIONS
        )
        self.evidence = 0
        """The number of equivocations that this member has proven."""
        self._own_heads: deque[dict[int, int]] = deque([{}], maxlen=3)
        """This keeper's last published heads. The oldest predates any member's last heartbeat."""
        HistoryServer(self._log, lambda: committee.epoch).attach(parts.p2p)
        self._gauges = ViewGauges(parts.metrics)
        self._refused = parts.metrics.counter(
            "keeper_peer_refusals_total", "Rejected messages of committee members.", ("reason",)
        )
        self._noted = parts.metrics.counter(
            "keeper_views_noted_total",
            "Consensus events other than finalization, by event.",
            ("event",),
        )

    def _seal_service(self, share: KeyShare) -> SealService:
        committee, parts = self.committee, self.parts
        size = committee.size

        def leaders(view: int) -> list[int]:
            first = leader_of(committee.config, view, size)
            return [(first + turn) % size for turn in range(size)]

        # The lock durably binds each view to one root, so this member never signs two. `boot`
        # numbers the process starts, so that peers discard the signing nonces of earlier ones.
        lock = SqliteSignLock(parts.store)
        signer = SealSigner(
            SealSignerSetup(share, committee.network, committee.epoch, leaders),
            boot=lock.next_boot(CLOCK.unix_s()),
            random_bytes=parts.random_bytes,
            locks=lock.load(committee.epoch),
        )
        return SealService(
            signer, share.group.suite, lock, _SealTransport(self), self._on_sealed, self._seal_fault
        )

    @property
    def last_error(self) -> str:
        """Why this member cannot take part, and for how long; empty if it can."""
        view = self.core.unlogged_vote_view
        if not self.core.has_lost_log:
            return self.state.last_error
        cause = (
            f"this keeper's key voted in view {view}, but its database has no record of that vote:"
            " another keeper runs with the same keys, or the database is an old backup"
            if view
            else "this keeper lost its vote log"
        )
        advice = "; if too few members vote, see `keeper network committee resume`"
        return f"{cause}. It has recovered once the committee has finalized new views" + (
            advice if self.core.is_stalled else ""
        )

    @property
    def lost_logs(self) -> set[int]:
        """The members that do not vote because they lost their vote logs."""
        stated = self.consensus.participation.abstentions()
        return {seat for seat, cause in stated.items() if cause == Abstention.LOST_LOG}

    def _abstention(self) -> Abstention | None:
        if self.core.has_lost_log and (self.core.is_stalled or not self.core.may_vote):
            return Abstention.LOST_LOG
        if self.consensus.participation.is_left_out or self.state.missing:
            return Abstention.CANNOT_VALIDATE
        return None

    def missing_votes(self) -> dict[int, str]:
        """Return a clause with the cause for each member that has stopped voting."""
        participation = self.consensus.participation
        missing = {*participation.missing(), *participation.abstentions()}
        late = {*participation.without_vote(participation.own_view), *missing} - {self.me}
        if not missing and not late:
            return {}
        peers = {row.peer for row in self.parts.p2p.peers() if row.reachable}
        unreachable = {seat for seat in late if self.committee.members[seat].peer_id not in peers}
        return {
            seat: missing_vote_text(
                seat,
                self.committee.members[seat].address,
                participation.heads.get(seat, {}),
                self._own_heads,
                reachable=seat not in unreachable,
            )
            for seat in sorted({*missing, *unreachable})
        }

    # main loop

    async def run(self) -> None:
        """Take part in the epoch until its last view is final and sealed here, or cancelled."""
        restored = self._log.restore(self.committee.epoch, self.committee.config)
        if not restored.opened and restored.final is None and self._never_voted():
            # This write-ahead log record states that no earlier vote exists, so voting is safe.
            self._log.write((OpenedLog(self.committee.config),))
        self.state.resume(self.committee.epoch)
        # A crash may have occurred after a view was applied and before it was sealed.
        for view in self.parts.archive.since(self.state.view - VIEW_WINDOW):
            if view.seal is None and view.decisions and view.header.epoch == self.committee.epoch:
                self.sign(view.header.view, view.header.tick, view.root)
        # A crash may have occurred after a finalized block was logged and before it was applied.
        for block in finalized_since(self._log, self.committee.epoch, self.state.view):
            self._on_effect(block)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._seals.run)
            await nursery.start(self.consensus.run)
            nursery.start_soon(self.observer.run)
            nursery.start_soon(self._publish_own)
            nursery.start_soon(self._flush_journal)
            nursery.start_soon(self._publish_heads)
            nursery.start_soon(self._pass_consent)
            nursery.start_soon(self.state.run)
            nursery.start_soon(self._derivation.run, self._retry)
            nursery.start_soon(self._retry_restored)
            for watcher in self.parts.watchers.values():
                nursery.start_soon(self._retry_indexed, watcher)
            await self.state.closed.wait()
            await self._close()
            nursery.cancel_scope.cancel()

    async def _close(self) -> None:
        """Stop voting. Keep serving late peers and sealing the last view for a while."""
        last = self.state.last
        assert last is not None
        view = last.header.view
        await self.consensus.call(lambda: self.core.close(view, self._clock()))
        log.info("epoch_closed", epoch=self.committee.epoch, view=view)
        with trio.move_on_after(LAST_SEAL_TIMEOUT_S):
            while self.state.sealed_view < view:
                await self.state.sealed.wait()

    async def follow(self, history: History) -> None:
        """Apply a peer's history of this epoch, however far behind this node is."""
        await self.consensus.call(lambda: self.core.jump(history, self._clock()))

    def _never_voted(self) -> bool:
        """Return whether no earlier run of this keeper can have voted in this epoch.

        A marker file beside the keys survives the loss of the database, and so reveals a lost log.
        """
        keys = self.parts.home / "keys"
        marker = keys / f"epoch-{self.committee.epoch}.voted"
        if marker.exists() or self._began_before_restoring(restored_at(keys)):
            return False
        marker.write_text("this keeper has voted in this epoch; keep its database with its keys\n")
        return True

    def _began_before_restoring(self, restored_s: int | None) -> bool:
        """Return whether the data was restored from a backup after this epoch began."""
        if restored_s is None:
            return False
        network = self.parts.network
        began_ms = network.genesis_time_ms + self.start.tick * network.tick_ms
        return began_ms <= restored_s * 1000

    async def _retry_indexed(self, watcher: Watcher) -> None:
        """Retry pending validations whenever a block is indexed."""
        while True:
            await watcher.moved.wait()
            await self._retry()

    async def _retry(self) -> None:
        """Retry the validations that lacked data. Usually there are none."""
        self.state.retry()
        if self.application.retry_needed:
            self.application.retry_needed = False
            await self.consensus.retry()

    async def _retry_restored(self) -> None:
        while True:
            await self.state.restored.wait()
            await self.consensus.retry()

    async def _flush_journal(self) -> None:
        """Record missing states and flush the journal periodically."""
        logged: set[int] = set()
        try:
            while True:
                logged &= self.state.missing.keys()
                for view, reason in self.state.missing.items():
                    if view not in logged:
                        logged.add(view)
                        self._on_effect(Noted(view, ViewEvent.STATE_MISSING, detail=reason))
                        log.warning("state_missing", view=view, why=reason)
                await aligned_sleep(JOURNAL_FLUSH_S)
                if self._journal.has_pending:
                    await trio.to_thread.run_sync(self._journal.flush)
        finally:
            self._journal.flush()

    async def _publish_heads(self) -> None:
        """Publish this node's finalized block numbers in heartbeats."""
        while True:
            heads = tuple(
                (chain, watcher.index.newest.number)
                for chain, watcher in sorted(self.parts.watchers.items())
                if watcher.index.newest is not None
            )
            self._own_heads.append(dict(heads))
            participation = self.consensus.participation
            for chain, watcher in self.parts.watchers.items():
                watcher.others_reached(participation.indexed_height(chain, self.committee.faults))
            if abstention := self._abstention():
                heads = ((ChainId(ABSTENTION_CHAIN), int(abstention)), *heads)[:MAX_HEADS]
            await self.consensus.call(partial(self._set_heads, heads))
            await aligned_sleep(HEARTBEAT_S if abstention else HEADS_REFRESH_S)

    def consent_to_resume(self) -> None:
        """Help to end a halt, even if that abandons final blocks that no peer supplies."""
        self._consent.set()

    async def _pass_consent(self) -> None:
        while True:
            await self._consent.wait()
            self._consent = trio.Event()
            await self.consensus.call(lambda: self.core.resume(self._clock()))

    def _set_heads(self, heads: tuple[tuple[int, int], ...]) -> tuple[Effect, ...]:
        return self.core.set_heads(heads, self._clock())

    # observations

    def _on_final(self, snapshot: Snapshot) -> None:
        auctions = auctions_in(snapshot.state.rules)
        has_work = bool(
            snapshot.decisions or auctions.tasks or auctions.revealing or auctions.awards
        ) or any(one.kind in KINDS_NEEDING_VOTES for one in snapshot.state.outstanding)
        self.observer.rest.on_final(snapshot.header.tick, has_work=has_work)
        for listener in self.on_final:
            listener(snapshot)

    def _on_seal(self, view: int) -> None:
        for listener in self.on_seal:
            listener(view)

    def _on_call(self, peer: bytes, frame: bytes) -> Verdict:
        if self.committee.index_of_peer(peer) is None:
            return verdict_of(Reason.OTHER_EPOCH)
        self.observer.on_call()
        return ACCEPT

    def send_observation(self, signed: SignedObservation) -> None:
        """Queue this member's observation for the leaders, or drop it if consensus is busy."""
        try:
            self._own_sender.send_nowait(signed)
        except trio.WouldBlock:
            log.warning("observation_skipped", why="consensus is busy")

    async def _publish_own(self) -> None:
        while True:
            await self.consensus.observe(await self._own_receiver.receive())

    # consensus effects

    def _on_effect(self, effect: Effect) -> None:
        match effect:
            case Finalized(view=view, root=root):
                self.on_agreed(view, effect.tick, root)
                self.state.on_finalized(effect)
                self._gauges.final.set(self.state.view)
                self.on_observations(effect.observations)
                self.observation_share.on_final(effect)
            case Jumped(_, view, _):  # consensus skipped ahead to a peer's finalized view
                log.warning("jumped", view=view)
            case Equivocated(evidence):
                self.evidence += 1
                self.parts.on_evidence(evidence)
            case Refused(_, reason):
                self._refused.labels(reason.value).inc()
            case Noted(_, event):
                self._journal.note(self.committee.epoch, effect, CLOCK.unix())
                self._noted.labels(event).inc()
                if event in (ViewEvent.ENTERED, ViewEvent.TIMEOUT):
                    self._note_missing_votes(effect.view, event)
            case _:
                pass

    def _note_missing_votes(self, view: int, event: str) -> None:
        """Record for `keeper audit view` who stopped voting or missed a failed view."""
        notes = []
        if event == ViewEvent.ENTERED:
            missing = self.missing_votes()
            notes = [
                Noted(view, ViewEvent.NOT_VOTING, (seat,), reason)
                for seat, reason in missing.items()
            ]
        elif 0 < len(late := self.consensus.participation.without_vote(view)) < self.committee.size:
            notes = [Noted(view, ViewEvent.VOTES_MISSING, late)]
        for note in notes:
            self._journal.note(self.committee.epoch, note, CLOCK.unix())

    # seals

    def sign(self, view: int, tick: int, root: bytes) -> None:
        """Take part in sealing the root of a finalized view."""
        # A second seal would differ from the one in the restored transactions.
        if tick > self._restored_tick:
            self._seals.offer(FinalView(view, root))

    def _on_seal_frame(self, peer: bytes, frame: bytes) -> Verdict:
        member = self.committee.index_of_peer(peer)
        if member is None:
            return verdict_of(Reason.OTHER_EPOCH)  # from an earlier or a later committee
        self._seals.offer(MemberFrame(member, frame))
        return ACCEPT

    def _on_sealed(self, sealed: RootSigned) -> None:
        self.state.on_seal(sealed.view, sealed.signature.evm())
        self._gauges.sealed.set(self.state.sealed_view)
        frame = pack_seal(sealed.epoch, sealed.view, sealed.root, sealed.signature.bip340())
        members = frozenset(member.peer_id for member in self.committee.members)
        self.parts.p2p.publish(Topic.SEALS, frame, members)

    def _seal_fault(self, member: int, reason: Reason) -> None:
        verdict = verdict_of(reason)
        if reason is Reason.BAD_SHARE:  # an honest member may have an old share, and still vote
            self.on_invalid_share(member)
            verdict = Ignore(reason)
        self.parts.p2p.report(self.committee.members[member].peer_id, verdict)


def pack_seal(epoch: int, view: int, root: bytes, signature: bytes) -> bytes:
    """Return the 108-byte seal message for non-members: epoch, view, root, BIP340 signature."""
    return epoch.to_bytes(4, "big") + view.to_bytes(8, "big") + root + signature


class _SealTransport:
    """Sends seal frames on their own channel of the consensus protocol."""

    def __init__(self, session: ConsensusSession) -> None:
        self._session = session

    def send(self, member: int, frame: bytes) -> None:
        """Queue a frame to one member."""
        peer = self._session.committee.members[member].peer_id
        self._session.parts.p2p.send(peer, bytes((Channel.SEALING,)) + frame)

    def broadcast(self, frame: bytes) -> None:
        """Queue a frame to every other member."""
        self._session.parts.p2p.broadcast(bytes((Channel.SEALING,)) + frame)
