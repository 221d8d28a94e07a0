"""The agreement on a network: frames in, effects out, one task, one clock.

    inbox ─► decode ─► core.receive ─┐
    timer ───────────► core.tick ────┼─► effects, in order: persist, then send, then tell
    own observation ─► core.observe ─┘                                  └─ echoes may wait

A frame of the consensus road starts with one byte that says for whom it is, so sealing shares the
links with voting. This shell decides nothing: what a message is worth, the core says.
"""

import math
import time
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
)
from p2p.consensus.wal import VoteLog, must_last
from p2p.identity import peer_id_text
from p2p.port import Inbound, Network, StreamProtocol, Topic
from p2p.rebroadcast import NEAR_S, Rebroadcaster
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
from p2p.wire import decode, encode

INNOCENT = frozenset(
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
"""Reasons an honest keeper may cause: one that restarts asks a lot, and repeats itself; one whose
peer restarted spends nonces of the life before. They cost a member nothing, others hardly."""
AT_ONCE = 32
"""Frames judged before what follows from them is done, and other tasks get their turn."""
FIRSTS_HELD = 64
"""(view, kind) pairs whose first vote is remembered, to tell how late the others came."""


class Channel(IntEnum):
    """First byte of a frame on the consensus road."""

    AGREEMENT = 1
    SEALING = 2
    CEREMONY = 3
    COINS = 4


Act = Callable[[], Sequence[Effect]]
Take = Callable[[bytes, bytes], Verdict]
"""take(peer, frame) -> what it was worth."""


def verdict_of(reason: Reason) -> Verdict:
    """Return how a refusal by the core counts against the sender."""
    return Ignore(reason) if reason in INNOCENT else Reject(reason)


def epoch_of(message: Message) -> int | None:
    """Return the epoch a message speaks in; None for questions, which a late keeper may ask."""
    match message:
        case Need() | Sync():
            return None
        case History(certificate=certificate):
            return certificate.epoch
        case _:
            return message.epoch


class ConsensusService:
    """Runs one `Consensus` on a `Network` and hands other frames to whoever takes them.

    Invariants: effects are performed in order, and nothing is sent before what precedes it is
    durable; only this task calls the core.
    """

    def __init__(
        self,
        core: Consensus,
        network: Network,
        log: VoteLog,
        tell: Callable[[Effect], None],
        accept: Callable[[SignedObservation], bool],
        others: Mapping[str | Channel, Take] | None = None,
        clock: Callable[[], float] = time.time,
        in_thread: bool = True,
    ) -> None:
        """Create a service; nothing happens before `run`.

        Args:
            core: the machine, not started.
            network: carries frames; its `run` is somebody else's task.
            log: the core's log.
            tell: gets every `Finalized`, `Jumped`, `Equivocated`, `Refused` and `Noted`.
            accept: whether the application takes an observation's body.
            others: who takes frames of other topics (by topic) and channels.
            clock: unix time in seconds; being set costs views, not safety.
            in_thread: write the log in a thread; False on virtual time.
        """
        self._core, self._network, self._log = core, network, log
        self._tell, self._accept = tell, accept
        self._others = dict(others or {})
        self._clock, self._in_thread = clock, in_thread
        self._calls, self._called = trio.open_memory_channel[Act](0)  # who calls waits for its turn
        self._idle = trio.CancelScope()
        members = core.committee.members
        self._peers = frozenset(member.peer_id for member in members)
        self._echoes = Rebroadcaster(
            core.committee, core.me, lambda member: self._is_near(members[member].peer_id)
        )
        self._firsts: OrderedDict[tuple[int, int], float] = OrderedDict()

    # what the node calls, from any task of this thread

    async def observe(self, observation: SignedObservation) -> None:
        """Send this keeper's observation to those who may propose next, and count it.

        One more than there may be liars; everybody else reads it in the block.
        """
        core, frame = self._core, _frame(observation)
        views = range(core.view, core.view + core.committee.faults + 1)
        for member in sorted({core.leader(view) for view in views} - {core.me}):
            self._network.send(core.committee.members[member].peer_id, frame)
        await self.call(lambda: self._core.observe(observation, self._clock()))

    async def retry(self) -> None:
        """Let the core ask its application again: something it waited for has come."""
        await self.call(lambda: self._core.retry(self._clock()))

    async def call(self, act: Act) -> None:
        """Run `act` between two messages and perform the effects it returns."""
        self._idle.cancel()
        await self._calls.send(act)

    # the shell

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Take part until cancelled."""
        await self._perform(self._core.start(self._clock()))
        task_status.started()
        while True:
            await self._perform(await self._next())

    async def _next(self) -> Sequence[Effect]:
        """Return what follows from the next thing that happens."""
        try:
            return self._called.receive_nowait()()
        except trio.WouldBlock:
            pass
        due = self._core.deadline
        wait = math.inf if due is None else max(0.0, due - self._clock())
        deadline = min(trio.current_time() + wait, self._echoes.deadline)
        with trio.CancelScope(deadline=deadline) as self._idle:
            return self._heard(await self._network.inbox.receive())
        if echoes := self._echoes.due(trio.current_time()):
            return echoes
        return () if due is None or due > self._clock() else self._core.tick(self._clock())

    def _heard(self, item: Inbound) -> Sequence[Effect]:
        """Judge a frame, and those behind it as long as nothing follows from them."""
        effects = self._taken(item)
        for _ in range(AT_ONCE):
            if effects or (more := self._network.inbox.receive_nowait()) is None:
                break
            effects = self._taken(more)
        return effects

    def _taken(self, item: Inbound) -> Sequence[Effect]:
        try:
            match item.road:
                case StreamProtocol.CONSENSUS:
                    return self._on_link(item)
                case Topic.OBSERVATIONS:  # as members of the first releases say it
                    return self._on_observation(item, decode(item.frame, peer_id_text(item.peer)))
                case _:
                    self._network.report(item.peer, self._other(item.road, item.peer, item.frame))
        except RemoteFault as fault:
            self._network.report(item.peer, verdict_of(fault.reason))
        return ()

    def _other(self, key: str | Channel, peer: bytes, frame: bytes) -> Verdict:
        take = self._others.get(key)
        return ACCEPT if take is None else take(peer, frame)

    def _on_link(self, item: Inbound) -> Sequence[Effect]:
        channel, body = item.frame[:1], item.frame[1:]
        for other in (Channel.SEALING, Channel.CEREMONY, Channel.COINS):
            if channel == bytes((other,)):
                self._network.report(item.peer, self._other(other, item.peer, body))
                return ()
        text = peer_id_text(item.peer)
        if channel != bytes((Channel.AGREEMENT,)):
            raise RemoteFault(text, Reason.MALFORMED, "unknown channel")
        message, ours = decode(body, text), self._core.committee.epoch
        sender, epoch = self._core.committee.index_of_peer(item.peer), epoch_of(message)
        if epoch not in (None, ours) or (sender is None and epoch is None):
            raise RemoteFault(text, Reason.OTHER_EPOCH)
        if sender is None:
            raise RemoteFault(text, Reason.NOT_A_MEMBER)
        if isinstance(message, SignedObservation):
            return self._on_observation(item, message)
        if isinstance(message, Vote) and message.signer == sender:
            self._note_lateness(item, message)
        effects = self._core.receive(sender, message, self._clock())
        if isinstance(message, Vote | Certificate | Proposal):
            self._echoes.heard(sender, message)
            return self._echoes.hold(effects, trio.current_time())
        return effects

    def _on_observation(self, item: Inbound, message: Message) -> Sequence[Effect]:
        text = peer_id_text(item.peer)
        committee = self._core.committee
        if not isinstance(message, SignedObservation):
            raise RemoteFault(text, Reason.MALFORMED, "not an observation")
        if message.epoch != committee.epoch:
            raise RemoteFault(text, Reason.OTHER_EPOCH)
        if message.signer != committee.index_of_peer(item.peer):
            raise RemoteFault(text, Reason.NOT_A_MEMBER, "another keeper's observation")
        if not self._accept(message):
            raise RemoteFault(text, Reason.WRONG_OBSERVATIONS)
        return self._core.observe(message, self._clock())

    def _note_lateness(self, item: Inbound, vote: Vote) -> None:
        key = (vote.view, int(vote.kind))
        first = self._firsts.setdefault(key, item.received_at)
        self._network.late(item.peer, max(0.0, item.received_at - first))
        if len(self._firsts) > FIRSTS_HELD:
            self._firsts.popitem(last=False)

    async def _perform(self, effects: Sequence[Effect]) -> None:
        members = self._core.committee.members
        for effect in effects:
            match effect:
                case Persist(records):
                    if self._in_thread and must_last(records):
                        await trio.to_thread.run_sync(self._log.write, records)
                    else:
                        self._log.write(records)
                case Broadcast(message):
                    self._echoes.heard(self._core.me, message)
                    self._network.broadcast(_frame(message))
                case Send(member, message):
                    self._network.send(members[member].peer_id, _frame(message))
                case Refused(member, reason):
                    self._network.report(members[member].peer_id, verdict_of(reason))
                    self._tell(effect)
                case Finalized():
                    certificate = encode(effect.certificate)
                    self._network.publish(Topic.CERTIFICATES, certificate, self._peers)
                    self._tell(effect)
                case Jumped() | Equivocated() | Noted():
                    self._tell(effect)

    def _is_near(self, peer: bytes) -> bool:
        distance = self._network.distance(peer)
        return distance is not None and distance < NEAR_S


def _frame(message: Message) -> bytes:
    return bytes((Channel.AGREEMENT,)) + encode(message)
