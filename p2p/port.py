"""The network interface that a node uses.

    consensus   direct streams, full mesh of the committee       send, broadcast
    gossip      rate-limited topics, relayed to followers        publish
    requests    one request, one response, caller's deadline     request, serve

    frames that pass the size, rate and admission checks ──► inbox ──► report(verdict)

One test suite covers both implementations: `p2p.transport.host.Libp2pNetwork` and
the tests' `SimulatedNetwork`. A peer is identified by its 38-byte peer id (`p2p.identity`).

A verdict (`p2p.scoring`) accepts, ignores or rejects a frame, and n is the size of the committee.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Protocol

from keeper.common.errors import LocalError
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.scoring import ACCEPT, Ignore, PeerStanding, Verdict


class StreamProtocol(StrEnum):
    """Protocol ids of direct streams; the number at the end is the wire version."""

    CONSENSUS = "/flowkeeper/consensus/2"
    SYNC = "/flowkeeper/sync/1"
    """Final blocks, for a peer that is behind."""
    NEED = "/flowkeeper/need/1"
    """The proposal and votes of one view."""
    STATE = "/flowkeeper/state/1"
    STATE_PARTS = "/flowkeeper/state/2"
    """The margin accounts after a final block: whole in version 1, in parts in version 2."""
    CHECKPOINT = "/flowkeeper/checkpoint/1"
    """The newest final block with its certificate."""
    BACKUP = "/flowkeeper/backup/1"
    """The final block in the backup from which a keeper was restored, and the state after it."""
    TABLE = "/flowkeeper/table/1"
    """The indexed events of one chain at a recent block."""
    OWNERS = "/flowkeeper/owners/1"
    """The public keys of the accounts' owners."""
    REVEALS = "/flowkeeper/reveals/1"
    """Revealed bids by their hashes, for a leader that must attach them."""
    RECOVERY = "/flowkeeper/recovery/1"
    """The public record of a key generation, from which a member recovers its key share."""
    PEERS = "/flowkeeper/peers/1"
    DIAL_BACK = "/flowkeeper/dialback/1"
    """A check of whether the requester's port can be reached from outside."""


class Topic(StrEnum):
    """Gossip topics. The list is fixed, so a peer cannot make us allocate state for new ones."""

    BIDS = "flowkeeper/bids/1"
    CERTIFICATES = "flowkeeper/certificates/1"
    SEALS = "flowkeeper/seals/1"
    MESSAGES = "flowkeeper/messages/1"
    """Signatures of bridge messages."""


class Role(StrEnum):
    """A peer's role: current committee member, other bonded keeper, or read-only follower."""

    COMMITTEE = "committee"
    BONDED = "bonded"
    FOLLOWER = "follower"


@dataclass(frozen=True, slots=True)
class Limits:
    """Resource limits for peers.

    A consensus frame is at most 512 KiB (a typical proposal at n = 31 is 90 KiB), and a gossip
    message at most 64 KiB. A peer may send 500 frames/s (a keeper at n = 31 sends fewer than 100)
    with a burst of 1,000, and 8 MiB/s. Queue sizes are frames per peer; a full queue drops its
    oldest frame.

    A link, the consensus stream to one peer, is pinged every 1 to 2 s (`keep_alive_s`) and times
    out after 5 s without a reply (`dead_s`). A process on a busy machine can stall for seconds, and
    reconnecting costs more than keeping the link. Consensus does not wait for that timeout.

    A follower sends little besides requests, and gets a quarter of every rate. Above 32 followers,
    that share shrinks, so that together they leave the node enough time for its committee.

    Flood: anyone can take all places of `followers` at no cost. The next follower is turned away,
    and reports that. Keepers need no such place, and `connections` has room for them besides.
    Beyond `follower_requests_at_once`, followers take turns at a slow handler. A request without a
    turn in `request_read_s` is refused as busy. The oldest large response of the busiest follower
    is cancelled.
    """

    frame_bytes: int = 512 * 1024 + 1
    gossip_bytes: int = 64 * 1024
    request_bytes: int = 64 * 1024
    response_bytes: int = 1024 * 1024
    frames_per_s: float = 500.0
    frames_burst: float = 1000.0
    bytes_per_s: float = 8.0 * 1024 * 1024
    bytes_burst: float = 16.0 * 1024 * 1024
    requests_per_s: float = 20.0
    requests_burst: float = 40.0
    requests_at_once: int = 4
    connects_per_s: float = 0.5
    connects_burst: float = 8.0
    queue_frames: int = 256
    inbox_frames: int = 1024
    inbox_bytes: int = 4 * 1024 * 1024
    followers: int = 100
    follower_share: float = 0.25
    follower_requests_at_once: int = 16
    connections: int = 512
    connections_per_peer: int = 3
    publish_queue: int = 256
    keep_alive_s: float = 1.0
    dead_s: float = 5.0
    back_off_s: float = 0.1
    back_off_max_s: float = 5.0
    request_read_s: float = 5.0


@dataclass(frozen=True, slots=True)
class Inbound:
    """A frame that passed the size, rate and admission checks; its content is not validated yet.

    `peer` is accountable for it: the sender on a direct stream, or the signing origin on a topic.
    """

    peer: bytes
    protocol: str
    frame: bytes
    received_at: Instant
    is_forwarded: bool = False

    def charged(self, verdict: Verdict) -> Verdict:
        """Return what a verdict costs `peer`, which does not choose when others forward a frame."""
        return ACCEPT if self.is_forwarded and isinstance(verdict, Ignore) else verdict


@dataclass(frozen=True, slots=True)
class PeerView:
    """One row of `keeper network peers`. Times in seconds; None means not measured."""

    peer: bytes
    role: Role
    connected: bool
    standing: PeerStanding
    score: float
    round_trip_s: float | None
    lateness_s: float | None
    queued: int
    sent_bytes: int
    received_bytes: int
    drops: tuple[tuple[Reason, int], ...]
    addresses: tuple[str, ...]
    relayed: bool = False
    """There is no direct link, but other members relay frames to this peer."""
    frames: tuple[tuple[str, int], ...] = ()
    """The number of its frames that reached the inbox, by protocol or topic."""
    turned_away: bool = False
    """It has closed this node's last connection right after the handshake."""

    @property
    def reachable(self) -> bool:
        """Whether frames can reach this peer, directly or through a relay."""
        return self.connected or self.relayed


class Inbox(Protocol):
    """A queue that is bounded per peer, fair between peers, and drops the oldest frames first."""

    async def receive(self) -> Inbound:
        """Return the next frame, taking peers in turn; waits for one."""

    def receive_nowait(self) -> Inbound | None:
        """Return the next frame, or None."""


Handler = Callable[[bytes, bytes], bytes | Awaitable[bytes]]
"""handler(peer, frame) -> response. A `RemoteFault` that it raises counts against the peer."""


class Network(Protocol):
    """A peer-to-peer network. Only `run` and `request` wait.

    Sending a frame above the size limit raises `LocalError` (see `check_size`).
    """

    @property
    def me(self) -> bytes:
        """Return our own peer id."""

    @property
    def inbox(self) -> Inbox:
        """Return the queue of admitted inbound frames."""

    async def run(self, *, task_status: Any) -> None:
        """Run until cancelled, leaving no task behind. Reports started once it is listening."""

    def send(self, peer: bytes, frame: bytes) -> None:
        """Queue a consensus frame. A full queue drops its oldest frame."""

    def broadcast(self, frame: bytes) -> None:
        """Queue a frame to every other committee member."""

    def publish(
        self, topic: Topic, frame: bytes, already_have: frozenset[bytes] = frozenset()
    ) -> None:
        """Queue a frame on a topic; it is sent at the gossip rate limit.

        It is not delivered to this node or to the peers in `already_have`.
        """

    async def request(self, peer: bytes, protocol: StreamProtocol, frame: bytes) -> bytes:
        """Return a peer's response; the deadline is the caller's cancel scope.

        Raises:
            RemoteFault: the peer refused, violated the protocol, or disconnected.
        """

    def serve(self, protocol: StreamProtocol, handler: Handler) -> None:
        """Serve a protocol. Size, rate and concurrency limits apply before `handler` runs."""

    def set_roles(self, committee: frozenset[bytes], bonded: frozenset[bytes]) -> None:
        """Set the peers' roles. A peer that is removed is disconnected immediately."""

    def report(self, peer: bytes, verdict: Verdict) -> None:
        """Record the verdict on a peer's frame, which may mute, disconnect or ban the peer."""

    def record_lateness(self, peer: bytes, seconds: float) -> None:
        """Record how long after the first vote of its view and kind a peer's vote arrived."""

    def peers(self) -> tuple[PeerView, ...]:
        """Return one row per peer known, by peer id."""


def check_size(size: int, limit: int) -> None:
    """Refuse to send a frame that every peer would reject as too large.

    Raises:
        LocalError: the frame is over the limit.
    """
    if size > limit:
        raise LocalError(
            f"a message of {size} bytes is over the limit of {limit}",
            remedy="this is a bug: the sender must split or shrink it",
        )
