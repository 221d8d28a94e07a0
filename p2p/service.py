"""Run the consensus state machine on a network, in one task with one clock.

    inbox ─► decode ─► core.receive ─┐
    timer ───────────► core.tick ────┼─► effects, in order: persist, send, notify
    own observation ─► core.observe ─┘                               └─ rebroadcasts may be delayed

This module only does I/O. The state machine (the core) validates the messages and returns effects:
what to persist, send and report. A frame's first byte selects a channel, so threshold signing
shares the members' streams with voting.
"""

import math
import time
import zlib
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import Any

import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p.consensus.core import Consensus
from p2p.consensus.effects import (
    Broadcast,
    Effect,
    Equivocated,
    Finalized,
    Jumped,
    Noted,
    Persist,
    Refused,
    Send,
    ViewEvent,
)
from p2p.consensus.wal import VoteLog, needs_fsync
from p2p.identity import peer_id_text
from p2p.participation import Participation
from p2p.port import Inbound, Network, StreamProtocol, Topic
from p2p.rebroadcast import Rebroadcaster
from p2p.scoring import ACCEPT, Ignore, Reject, Verdict
from p2p.types import (
    Certificate,
    History,
    Message,
    Need,
    Proposal,
    SignedObservation,
    Sync,
    Vote,
)
from p2p.wire import MAX_FRAME, decode, encode

BENIGN_REASONS = frozenset(
    {
        Reason.STALE,
        Reason.OTHER_EPOCH,
        Reason.DUPLICATE,
        Reason.TOO_FAR_AHEAD,
        Reason.UNKNOWN_PARENT,
        Reason.MISSING_BLOCK,
        Reason.MISSING_PARENT,
        Reason.MISSING_BODY,
        Reason.RATE_LIMITED,
        Reason.SPENT_NONCE,
        Reason.TOO_MANY_ATTEMPTS,
    }
)
"""Reasons that an honest keeper can cause. After a restart it sends many requests and duplicates,
and its peers use signing nonces from its previous run. These cost a member no penalty points, and
other peers few.
"""
MAX_BATCH = 32
"""Maximum frames processed before effects are performed and other tasks can run."""
_ZLIB_LEVEL = 3
"""It compresses the largest proposal in about 10 ms."""
LEADERS_AHEAD = 2
"""An observation goes to the leaders of so many views. Later ones get it if views fail."""
MAX_FIRST_VOTE_TIMES = 64
"""Number of (view, kind) pairs whose first vote time is kept, to measure the others' delay."""


class Channel(IntEnum):
    """The first byte of a consensus frame."""

    CONSENSUS = 1
    SEALING = 2
    CEREMONY = 3
    """Generation of the committee's key."""
    COINS = 4
    """Signing of Bitcoin payments."""
    PROPOSAL = 5
    """A proposal, compressed with zlib. The members' observations in it are almost the same."""
    CALL = 6
    """A call to end the committee's rest."""


CoreCall = Callable[[], Sequence[Effect]]
FrameHandler = Callable[[bytes, bytes], Verdict]
"""handler(peer, frame) -> verdict, which accepts, ignores or rejects the frame."""


def verdict_of(reason: Reason) -> Verdict:
    """Return the verdict for a message that the core refused."""
    return Ignore(reason) if reason in BENIGN_REASONS else Reject(reason)


def epoch_of(message: Message) -> int | None:
    """Return a message's epoch, or None for requests, which a lagging keeper may also send."""
    match message:
        case Need() | Sync():
            return None
        case History(certificate=certificate):  # finalized blocks for a lagging keeper
            return certificate.epoch
        case _:
            return message.epoch


class ConsensusService:
    """Runs one `Consensus` on a `Network` and passes other frames to their handlers.

    Invariants: effects are performed in order, nothing is sent before the preceding log records are
    durable, and only this task calls the core.
    """

    def __init__(
        self,
        core: Consensus,
        network: Network,
        log: VoteLog,
        on_effect: Callable[[Effect], None],
        accept: Callable[[SignedObservation], bool],
        others: Mapping[str | Channel, FrameHandler] | None = None,
        clock: Callable[[], float] = time.time,
        in_thread: bool = True,
    ) -> None:
        """Create a service; nothing happens before `run`.

        Args:
            core: the state machine, not started.
            network: carries frames; the caller runs it.
            log: the core's write-ahead log.
            on_effect: gets every final block (`Finalized`), skip past missing blocks (`Jumped`),
                double vote (`Equivocated`), rejected message (`Refused`) and event (`Noted`).
            accept: whether the application accepts an observation's body.
            others: handlers for the frames of other topics and channels.
            clock: unix time in seconds; a clock jump can cost views but not safety.
            in_thread: write the log in a thread; False under a simulated clock.
        """
        self._core, self._network, self._log = core, network, log
        self._on_effect, self._accept = on_effect, accept
        self.handlers = dict(others or {})
        self._clock, self._in_thread = clock, in_thread
        # Without a buffer, callers block until they are served.
        self._calls, self._call_receiver = trio.open_memory_channel[CoreCall](0)
        self._idle = trio.CancelScope()
        members = core.committee.members
        self._peers = frozenset(member.peer_id for member in members)
        self._rebroadcaster = Rebroadcaster(core.committee, core.me)
        self._observation = b""
        self._observed_by: set[int] = set()
        """The members that have this keeper's newest observation."""
        # This records each member's newest vote and reported chain heights.
        self.participation = Participation(core.committee.size, core.me)
        self._first_vote_at: OrderedDict[tuple[int, int], float] = OrderedDict()

    # public API, callable from any task of this thread

    async def observe(self, observation: SignedObservation) -> None:
        """Send this keeper's observation to the next leaders, and pass it to the core.

        The other members read it in the block.
        """
        self._observation, self._observed_by = _frame(observation), {self._core.me}
        self._send_observation()
        await self.call(lambda: self._core.observe(observation, self._clock()))

    def _send_observation(self) -> None:
        core = self._core
        leaders = {core.leader(view) for view in range(core.view, core.view + LEADERS_AHEAD)}
        for member in sorted(leaders - self._observed_by) if self._observation else ():
            self._network.send(core.committee.members[member].peer_id, self._observation)
        self._observed_by |= leaders

    async def retry(self) -> None:
        """Make the core call its application again, because data that it waited for has arrived."""
        await self.call(lambda: self._core.retry(self._clock()))

    async def call(self, act: CoreCall) -> None:
        """Run `act` between two messages and perform the effects it returns."""
        self._idle.cancel()
        await self._calls.send(act)

    # event loop

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Participate in consensus until cancelled."""
        await self._perform(self._core.start(self._clock()))
        task_status.started()
        while True:
            await self._perform(await self._next())

    async def _next(self) -> Sequence[Effect]:
        """Wait for the next call, frame or timeout, and return its effects."""
        try:
            return self._call_receiver.receive_nowait()()
        except trio.WouldBlock:
            pass
        due = self._core.deadline
        wait = math.inf if due is None else max(0.0, due - self._clock())
        deadline = min(trio.current_time() + wait, self._rebroadcaster.deadline)
        with trio.CancelScope(deadline=deadline) as self._idle:
            inbound = await self._network.inbox.receive()
        if not self._idle.cancelled_caught:
            return self._process_batch(inbound)
        if rebroadcasts := self._rebroadcaster.due(trio.current_time()):
            return rebroadcasts
        return () if due is None or due > self._clock() else self._core.tick(self._clock())

    def _process_batch(self, item: Inbound) -> Sequence[Effect]:
        """Process a frame, then further queued frames until one produces effects."""
        effects = self._process(item)
        for _ in range(MAX_BATCH):
            if effects or (more := self._network.inbox.receive_nowait()) is None:
                break
            effects = self._process(more)
        return effects

    def _process(self, item: Inbound) -> Sequence[Effect]:
        try:
            match item.protocol:
                case StreamProtocol.CONSENSUS:
                    return self._on_consensus_frame(item)
                case _:
                    verdict = self._dispatch(item.protocol, item.peer, item.frame)
                    self._network.report(item.peer, item.charged(verdict))
        except RemoteFault as fault:
            self._network.report(item.peer, item.charged(verdict_of(fault.reason)))
        return ()

    def _dispatch(self, key: str | Channel, peer: bytes, frame: bytes) -> Verdict:
        handler = self.handlers.get(key)
        return ACCEPT if handler is None else handler(peer, frame)

    def _on_consensus_frame(self, item: Inbound) -> Sequence[Effect]:
        channel, body = item.frame[:1], item.frame[1:]
        for other in (Channel.SEALING, Channel.CEREMONY, Channel.COINS, Channel.CALL):
            if channel == bytes((other,)):
                self._network.report(item.peer, self._dispatch(other, item.peer, body))
                return ()
        peer_name = peer_id_text(item.peer)
        if channel == bytes((Channel.PROPOSAL,)):
            body = _decompressed(body, peer_name)
        elif channel != bytes((Channel.CONSENSUS,)):
            raise RemoteFault(peer_name, Reason.MALFORMED, "unknown channel")
        message, own_epoch = decode(body, peer_name), self._core.committee.epoch
        sender, epoch = self._core.committee.index_of_peer(item.peer), epoch_of(message)
        if epoch not in (None, own_epoch) or (sender is None and epoch is None):
            raise RemoteFault(peer_name, Reason.OTHER_EPOCH)
        if sender is None:
            raise RemoteFault(peer_name, Reason.NOT_A_MEMBER)
        if isinstance(message, SignedObservation):
            return self._on_observation(item, message)
        if isinstance(message, Vote) and message.signer == sender:
            self._record_lateness(item, message)
        self.participation.on_message(sender, message, item.received_at)
        effects = self._core.receive(sender, message, self._clock())
        if isinstance(message, Vote | Certificate | Proposal):
            self._rebroadcaster.on_message(sender, message)
            return self._rebroadcaster.delay(effects, trio.current_time())
        return effects

    def _on_observation(self, item: Inbound, message: SignedObservation) -> Sequence[Effect]:
        peer_name = peer_id_text(item.peer)
        committee = self._core.committee
        if message.signer != committee.index_of_peer(item.peer):
            raise RemoteFault(peer_name, Reason.NOT_A_MEMBER, "another keeper's observation")
        if not self._accept(message):
            raise RemoteFault(peer_name, Reason.WRONG_OBSERVATIONS)
        return self._core.observe(message, self._clock())

    def _record_lateness(self, item: Inbound, vote: Vote) -> None:
        key = (vote.view, int(vote.kind))
        first = self._first_vote_at.setdefault(key, item.received_at)
        self._network.record_lateness(item.peer, max(0.0, item.received_at - first))
        if len(self._first_vote_at) > MAX_FIRST_VOTE_TIMES:
            self._first_vote_at.popitem(last=False)

    async def _perform(self, effects: Sequence[Effect]) -> None:
        members = self._core.committee.members
        for effect in effects:
            match effect:
                case Persist(records):
                    if self._in_thread and needs_fsync(records):
                        await trio.to_thread.run_sync(self._log.write, records)
                    else:
                        self._log.write(records)
                case Broadcast(message):
                    self._rebroadcaster.on_message(self._core.me, message)
                    self.participation.on_message(self._core.me, message, trio.current_time())
                    self._network.broadcast(_frame(message))
                case Send(member, message):
                    self._network.send(members[member].peer_id, _frame(message))
                case Refused(member, reason):
                    self._network.report(members[member].peer_id, verdict_of(reason))
                    self._on_effect(effect)
                case Finalized():
                    certificate = encode(effect.certificate)
                    self._network.publish(Topic.CERTIFICATES, certificate, self._peers)
                    self._on_effect(effect)
                case Noted(event=ViewEvent.NULLIFIED):
                    self._send_observation()
                    self._on_effect(effect)
                case Jumped() | Equivocated() | Noted():
                    self._on_effect(effect)


def _frame(message: Message) -> bytes:
    if isinstance(message, Proposal):
        return bytes((Channel.PROPOSAL,)) + zlib.compress(encode(message), _ZLIB_LEVEL)
    return bytes((Channel.CONSENSUS,)) + encode(message)


def _decompressed(body: bytes, peer_name: str) -> bytes:
    """Return at most one byte more than a message may have, which `decode` then refuses."""
    try:
        return zlib.decompressobj().decompress(body, MAX_FRAME + 1)
    except zlib.error as error:
        raise RemoteFault(peer_name, Reason.MALFORMED, "not compressed") from error
