"""A seeded in-process network on virtual time that passes the same tests as the real one.

    node a ─ send ─► [partition? loss? ─► delay, maybe twice, maybe late] ─► gate of b ─► inbox
                                        one random stream for the whole simulation

Timers are trio sleeps, so under `MockClock(autojump_threshold=0)` hours pass in milliseconds.
Inbound frames (encoded messages) pass the real host's checks (`Gate`): admission, size, rate and
penalty score.
"""

import inspect
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any

import trio

from keeper.common.errors import LocalError, RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.gater import Gate, ScoreStore
from p2p.identity import peer_id_of, peer_id_text
from p2p.port import Handler, Limits, PeerView, Role, StreamProtocol, Topic, check_size
from p2p.scoring import Reject, Verdict


@dataclass(frozen=True, slots=True)
class LinkFaults:
    """Simulated link faults, as seconds and probabilities."""

    delay_s: tuple[float, float] = (0.02, 0.08)
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    """Probability that a message takes ten times its delay, so later ones overtake it."""


class SimulatedWire:
    """The simulated medium that connects the nodes.

    Invariants: all randomness comes from one seeded generator, in call order. A message is
    delivered only while its receiver runs.
    """

    def __init__(self, seed: int, faults: LinkFaults | None = None) -> None:
        self._random = random.Random(seed)
        self.faults = faults or LinkFaults()
        self._nodes: dict[bytes, SimulatedNetwork] = {}
        self._sides: tuple[frozenset[bytes], ...] = ()
        self._count = 0
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._changed = trio.Event()

    def partition(self, *sides: Iterable[bytes]) -> None:
        """Partition the network so that only peers on one side communicate. No sides heals it."""
        self._sides = tuple(frozenset(side) for side in sides)

    def is_reachable(self, source: bytes, target: bytes) -> bool:
        """Return whether messages can pass now."""
        if target not in self._nodes or source not in self._nodes:
            return False
        return not self._sides or any(source in side and target in side for side in self._sides)

    def node(self, peer: bytes) -> SimulatedNetwork | None:
        return self._nodes.get(peer)

    def running(self) -> tuple[bytes, ...]:
        """Return the peers that run, sorted."""
        return tuple(sorted(self._nodes))

    def register(self, node: SimulatedNetwork) -> None:
        """Register a node that starts listening.

        Raises:
            LocalError: its identity is already in use.
        """
        if node.me in self._nodes:
            raise LocalError(
                "this identity is already running",
                where=peer_id_text(node.me),
                remedy="stop the other node first",
            )
        self._nodes[node.me] = node

    def unregister(self, node: SimulatedNetwork) -> None:
        """Remove a node that stops. Messages in flight to it are lost."""
        self._nodes.pop(node.me, None)

    def transmit(self, source: bytes, target: bytes, deliver: Callable[[], None]) -> None:
        """Deliver zero, one or two copies after a delay, unless partitioned or stopped."""
        if not self.is_reachable(source, target):
            return
        if self._random.random() < self.faults.loss:
            return
        copies = 2 if self._random.random() < self.faults.duplicate else 1
        for _ in range(copies):
            delay = self._random.uniform(*self.faults.delay_s)
            if self._random.random() < self.faults.reorder:
                delay *= 10
            self._count += 1
            heappush(self._due, (trio.current_time() + delay, self._count, deliver))
        self._changed.set()

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Deliver due messages until cancelled. One such task serves the whole simulation."""
        task_status.started()
        while True:
            self._changed = trio.Event()
            while self._due and self._due[0][0] <= trio.current_time():
                heappop(self._due)[2]()
            wait = self._due[0][0] - trio.current_time() if self._due else float("inf")
            with trio.move_on_after(wait):
                await self._changed.wait()


class SimulatedNetwork:
    """Implements `p2p.port.Network` in a `SimulatedWire`."""

    def __init__(
        self,
        wire: SimulatedWire,
        seed: bytes,
        limits: Limits | None = None,
        metrics: Metrics | None = None,
        score_store: ScoreStore | None = None,
    ) -> None:
        """Create a simulated node, which is online while `run` runs.

        Args:
            wire: shared by all nodes.
            seed: the 32-byte identity seed.
            limits: the same as for a real node.
            metrics: this node's metrics.
            score_store: persistent storage for peer scores.
        """
        self.me = peer_id_of(seed)
        self.limits = limits or Limits()
        self._wire = wire
        self.gate = Gate(
            self.me,
            self.limits,
            metrics or Metrics(),
            trio.current_time,
            disconnect=lambda _peer, _reason: None,
            score_store=score_store,
        )
        self.inbox = self.gate.inbox
        self._handlers: dict[StreamProtocol, Handler] = {}
        self._request_jobs: trio.MemorySendChannel[Callable[[], Any]] | None = None

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Stay online until cancelled."""
        self._wire.register(self)
        try:
            async with trio.open_nursery() as nursery:
                sender, receiver = trio.open_memory_channel[Callable[[], Any]](256)
                self._request_jobs = sender
                task_status.started()
                async for job in receiver:
                    nursery.start_soon(job)
        finally:
            self._request_jobs = None
            self._wire.unregister(self)
            self.gate.save()

    def send(self, peer: bytes, frame: bytes) -> None:
        """Queue a frame to a committee member."""
        check_size(len(frame), self.limits.frame_bytes)
        if peer not in self.gate.committee or self._wire.node(self.me) is not self:
            return
        self.gate.count_sent(peer, len(frame))
        self._wire.transmit(self.me, peer, lambda: self._deliver_frame(peer, frame))

    def broadcast(self, frame: bytes) -> None:
        """Queue a frame to every other committee member."""
        for peer in sorted(self.gate.committee):
            self.send(peer, frame)

    def publish(
        self, topic: Topic, frame: bytes, already_have: frozenset[bytes] = frozenset()
    ) -> None:
        """Queue a frame to every other running node."""
        check_size(len(frame), self.limits.gossip_bytes)
        for peer in self._wire.running():
            if peer != self.me and peer not in already_have:
                self._wire.transmit(self.me, peer, self._gossip_delivery(peer, topic, frame))

    def _gossip_delivery(self, peer: bytes, topic: Topic, frame: bytes) -> Callable[[], None]:
        def deliver() -> None:
            node = self._wire.node(peer)
            if node is None or not node.admitted(self.me):
                return
            if node.gate.role(self.me) is Role.FOLLOWER:
                node.gate.report(self.me, node.gate.not_a_member(self.me))
                return
            node.gate.admit_frame(
                self.me, topic, frame, Instant(trio.current_time()), node.limits.gossip_bytes
            )

        return deliver

    def _deliver_frame(self, peer: bytes, frame: bytes) -> None:
        node = self._wire.node(peer)
        if node is None or not node.admitted(self.me):
            return
        if self.me not in node.gate.committee:
            node.gate.report(self.me, node.gate.not_a_member(self.me))
            return
        node.gate.admit_frame(
            self.me,
            StreamProtocol.CONSENSUS,
            frame,
            Instant(trio.current_time()),
            node.limits.frame_bytes,
        )

    def admitted(self, peer: bytes) -> bool:
        """Return whether this peer may connect, and count a refusal."""
        reason = self.gate.refusal_reason(peer)
        if reason is not None:
            self.gate.count_denied(reason)
        self.gate.set_connected(peer, reason is None)
        return reason is None

    async def request(self, peer: bytes, protocol: StreamProtocol, frame: bytes) -> bytes:
        """Return a peer's response. If a message is lost, wait until the caller's deadline."""
        node = self._wire.node(peer)
        if node is None or not self._wire.is_reachable(self.me, peer) or not node.admitted(self.me):
            await trio.lowlevel.checkpoint()
            raise RemoteFault(peer_id_text(peer), Reason.UNREACHABLE)
        answered = trio.Event()
        answers: list[bytes | RemoteFault] = []

        def on_response(answer: bytes | RemoteFault) -> None:
            answers.append(answer)
            answered.set()

        self._wire.transmit(
            self.me, peer, lambda: node.handle_request(self.me, protocol, frame, on_response)
        )
        await answered.wait()
        answer = answers[0]
        if isinstance(answer, RemoteFault):
            raise answer
        if len(answer) > self.limits.response_bytes:
            self.gate.report(peer, Reject(Reason.OVERSIZE))
            raise RemoteFault(peer_id_text(peer), Reason.OVERSIZE)
        return answer

    def handle_request(
        self,
        peer: bytes,
        protocol: StreamProtocol,
        frame: bytes,
        respond: Callable[[bytes | RemoteFault], None],
    ) -> None:
        """Handle a request and send the response over the simulated wire."""
        handler = self._handlers.get(protocol)

        def reply(answer: bytes | RemoteFault) -> None:
            self._wire.transmit(self.me, peer, lambda: respond(answer))

        refused = RemoteFault(peer_id_text(self.me), Reason.REFUSED)
        if handler is None or not self.gate.admit_request(peer):
            reply(refused)
            return
        if len(frame) > self.limits.request_bytes:
            self.gate.report(peer, Reject(Reason.OVERSIZE))
            reply(refused)
            return

        async def job() -> None:
            try:
                result = handler(peer, frame)
                answer = await result if inspect.isawaitable(result) else result
            except RemoteFault as fault:
                self.gate.report(peer, Reject(fault.reason))
                reply(refused)
                return
            reply(refused if len(answer) > self.limits.response_bytes else answer)

        if self._request_jobs is not None:
            try:
                self._request_jobs.send_nowait(job)
            except trio.WouldBlock:
                reply(refused)

    def serve(self, protocol: StreamProtocol, handler: Handler) -> None:
        self._handlers[protocol] = handler

    def set_roles(self, committee: frozenset[bytes], bonded: frozenset[bytes]) -> None:
        for peer in self.gate.set_roles(committee, bonded):
            self.gate.set_connected(peer, False)

    def report(self, peer: bytes, verdict: Verdict) -> None:
        """Record the verdict on a peer's frame."""
        self.gate.report(peer, verdict)

    def record_lateness(self, peer: bytes, seconds: float) -> None:
        """Record how late a peer's vote arrived."""
        self.gate.record_lateness(peer, seconds)

    def peers(self) -> tuple[PeerView, ...]:
        """Return one row per peer known."""
        return self.gate.peers()
