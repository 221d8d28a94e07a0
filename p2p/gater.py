"""Admission control and rate limits for inbound traffic, shared by all transports.

A verdict (`p2p.scoring`) judges one message and may cost the peer penalty points. Its score sets
its standing: good, muted or banned.

    admitted? ─► not banned? ─► size ─► token bucket ─► inbox ─► node ─► report(verdict)
       │              │           │          │                                 │
       └──────────────┴── dropped, counted by peer and reason ──► score ──► disconnect

The cheapest check runs first. The gate does no I/O: the transport asks it which peers may connect,
passes it each message, and is called back to disconnect a peer.

Consensus needs the committee's members, so they are scored more leniently than other peers:

- Only messages that no honest member sends cost points. Requests, duplicates, late messages and a
  high rate do not.
- A member that exceeds its rate limit is read more slowly (`throttle_delay`) and loses no message.
- A ban lasts at most a minute and applies to at most f members at once. No more than f can be
  Byzantine, so more bans than that indicate a local fault.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Protocol

from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.consensus.quorum import faults
from p2p.identity import peer_id_text
from p2p.inbox import FairInbox
from p2p.port import Inbound, Limits, PeerView, Role
from p2p.scoring import (
    Accept,
    Ignore,
    PeerRateLimiter,
    PeerScore,
    PeerStanding,
    Reject,
    Scores,
    Verdict,
)

SMOOTHING = 0.2
"""Weight of a new round trip or vote delay in the moving average."""
MIN_RTT_GROWTH = 1.05
"""Factor by which the minimum round trip may grow per ping, so that it follows route changes."""

LABEL_CACHE_SIZE = 1024
FOLLOWER_FRAME_BYTES = 1024
"""Frame limit for followers on the consensus protocol, so that partial frames use little memory."""

FOLLOWERS_AT_FULL_SHARE = 32
"""More followers divide the rates of this many."""

RATE_REASONS = frozenset({Reason.RATE_LIMITED, Reason.RECONNECTING, Reason.REFUSED})
"""Reasons that concern the rate of a peer's messages, not their content. `REFUSED` is the reason
for any message that is dropped because its sender is muted or banned.
"""
BURST_FRAME_COST = 5.0
"""Token cost of a frame from a member that is sending a burst. It limits the member to 100 frames a
second, the honest rate in the largest committee. One CPU core can process about 1,000.
"""
MAX_MEMBER_BAN_S = 60.0
"""Longest ban of a committee member."""
MIN_WAIT_S = 0.001
"""A shorter wait might end before the clock advances."""
STALL_S = 2.0
"""This gap between `record_alive` calls (four intervals) means that the process stalled."""
CATCH_UP_S = 10.0
"""Grace period after a stall, in which the backlog does not count against a peer's rate."""


class ScoreStore(Protocol):
    """Persistent storage for peer scores."""

    def load(self) -> tuple[PeerScore, ...]:
        """Return the saved records."""

    def save(self, records: Iterable[PeerScore]) -> None:
        """Replace the saved records."""


@dataclass(slots=True)
class PeerTraffic:
    """Rate limiters and traffic statistics of one peer."""

    frames: PeerRateLimiter
    bytes: PeerRateLimiter
    requests: PeerRateLimiter
    connects: PeerRateLimiter
    connected: bool = False
    turned_away: bool = False
    round_trip_s: float | None = None
    min_round_trip_s: float | None = None
    lateness_s: float | None = None
    queued: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0
    addresses: tuple[str, ...] = field(default=())
    admitted: Counter[str] = field(default_factory=Counter)
    """Frames that reached the inbox, by protocol or topic."""


class Gate:
    """Admission, limits, scores and counters of one node.

    Invariants: no frame from a peer that is not admitted reaches the inbox. The gate calls
    `disconnect(peer, reason)` once for each disconnection that the transport must make.
    """

    def __init__(
        self,
        me: bytes,
        limits: Limits,
        metrics: Metrics,
        clock: Callable[[], float],
        disconnect: Callable[[bytes, Reason], None],
        score_store: ScoreStore | None = None,
    ) -> None:
        """Create a gate.

        Args:
            me: our own peer id; never admitted as a peer.
            limits: the bounds.
            metrics: where drops are counted.
            clock: unix time in seconds, monotonic within a process.
            disconnect: called when a peer must be disconnected now.
            score_store: persistent storage for scores; None keeps them in memory.
        """
        self.me, self.limits, self.clock = me, limits, clock
        self._disconnect, self._store = disconnect, score_store
        self.scores = Scores(score_store.load() if score_store is not None else ())
        self.committee: frozenset[bytes] = frozenset()
        self.former_members: frozenset[bytes] = frozenset()
        """Members of the previous committee, which may not know yet that they were replaced."""
        self.bonded: frozenset[bytes] = frozenset()
        self.knows_all_keepers = True
        """False while the node recovers its index, so that an unknown peer may be a keeper."""
        self._awaits_committee = False
        """Whether no committee is known. Other founders may see their bonds become final first."""
        self.inbox = FairInbox(limits, self.count_overflow)
        self._traffic: dict[bytes, PeerTraffic] = {}
        self._followers: set[bytes] = set()
        """The connected ones."""
        self._alive_at: float | None = None
        self._grace_ends_at = 0.0
        self._drops = metrics.counter(
            "keeper_p2p_dropped_total", "Messages dropped, by peer and reason.", ["peer", "reason"]
        )
        self._frames = metrics.counter(
            "keeper_p2p_frames_total",
            "Frames that reached the inbox, by peer and protocol.",
            ["peer", "road"],  # the released label "road" holds the protocol
        )
        self._bytes = metrics.counter(
            "keeper_p2p_bytes_total", "Payload bytes, by peer and direction.", ["peer", "direction"]
        )
        self._disconnects = metrics.counter(
            "keeper_p2p_cut_total", "Peers disconnected, by reason.", ["reason"]
        )
        self._denied = metrics.counter(
            "keeper_p2p_denied_total", "Handshakes refused, by reason.", ["reason"]
        )
        self._rtt = metrics.gauge(
            "keeper_p2p_round_trip_seconds", "Smoothed round trip of keep-alives.", ["peer"]
        )
        self._lateness = metrics.gauge(
            "keeper_p2p_lateness_seconds",
            "Smoothed lag of a peer's votes behind the first.",
            ["peer"],
        )
        depth = metrics.gauge("keeper_p2p_inbox_frames", "Frames waiting to be processed.")
        depth.set_function(lambda: len(self.inbox))
        # Cache the label lookups: they run for every message and cost more than the increment.
        self._frames_of = lru_cache(LABEL_CACHE_SIZE)(self._frames.labels)
        self._bytes_of = lru_cache(LABEL_CACHE_SIZE)(self._bytes.labels)

    # admission

    def set_roles(self, committee: frozenset[bytes], bonded: frozenset[bytes]) -> tuple[bytes, ...]:
        """Set the committee and the bonded keepers, and return the peers that were removed."""
        before = self.committee | self.bonded
        if committee - {self.me} != self.committee:
            self.former_members = self.committee - committee
        self.committee, self.bonded = committee - {self.me}, bonded - {self.me}
        self._awaits_committee = not committee
        self._followers = set(self.connected_peers()) - self.committee - self.bonded
        self._limit_bans()
        removed = tuple(sorted(before - self.committee - self.bonded))
        self._forget_labels(removed)
        return removed

    def _forget_labels(self, peers: Iterable[bytes]) -> None:
        """Remove these peers' metric labels. A bond can change its peer id, so they accumulate."""
        for peer in peers:
            labels = {"peer": peer_id_text(peer)}
            for metric in (self._drops, self._frames, self._bytes, self._rtt, self._lateness):
                metric.remove_by_labels(labels)
            self._frames_of.cache_clear()
            self._bytes_of.cache_clear()

    def role(self, peer: bytes) -> Role:
        """Return a peer's current role."""
        if peer in self.committee:
            return Role.COMMITTEE
        return Role.BONDED if peer in self.bonded else Role.FOLLOWER

    def cost(self, peer: bytes) -> float:
        """Return the token cost of a peer's stream or yamux frame, whose excess bans the peer."""
        return 1 / self.limits.follower_share if self.role(peer) is Role.FOLLOWER else 1.0

    def _message_cost(self, peer: bytes) -> float:
        """Return the token cost of one frame, byte or request from this peer."""
        crowding = len(self._followers) / FOLLOWERS_AT_FULL_SHARE if peer in self._followers else 1
        return self.cost(peer) * max(1, crowding)

    def _frame_cost(self, peer: bytes, traffic: PeerTraffic) -> float:
        """Return the token cost of a frame; it rises once a member's burst exceeds one queue."""
        threshold = self.limits.frames_burst - self.limits.queue_frames
        if peer in self.committee and traffic.frames.tokens < threshold:
            return BURST_FRAME_COST
        return self._message_cost(peer)

    def refusal_reason(self, peer: bytes) -> Reason | None:
        """Return why a peer may not connect, or None if it may."""
        if peer == self.me:
            return Reason.DUPLICATE
        if self.scores.standing(peer, self.clock()) is PeerStanding.BANNED:
            return Reason.REFUSED
        others = len(self._followers) - (peer in self._followers)
        if self.role(peer) is Role.FOLLOWER and others >= self.limits.followers:
            return Reason.NOT_ADMITTED
        return None

    def check_handshake(self, peer: bytes) -> Reason | None:
        """Count an inbound handshake and return why it is refused, or None if it is allowed."""
        reason = self.refusal_reason(peer)
        if reason is None and not self.traffic(peer).connects.take(self.clock()):
            reason = Reason.RECONNECTING
            self.report(peer, Reject(Reason.RECONNECTING))
        if reason is not None:
            self.count_denied(reason)
        return reason

    def count_denied(self, reason: Reason) -> None:
        """Count a refused handshake."""
        self._denied.labels(reason.value).inc()

    def frame_limit(self, peer: bytes) -> int:
        """Return a peer's maximum consensus frame size. Followers only need to send pings."""
        is_keeper = self.role(peer) is not Role.FOLLOWER or peer in self.former_members
        return self.limits.frame_bytes if is_keeper else FOLLOWER_FRAME_BYTES

    def not_a_member(self, peer: bytes) -> Verdict:
        """Return the verdict for a non-member that sent a message reserved for keepers."""
        if peer in self.former_members or self._awaits_committee or not self.knows_all_keepers:
            return Ignore(Reason.NOT_A_MEMBER)
        return Reject(Reason.NOT_A_MEMBER)

    # exemptions from penalties

    def record_alive(self) -> None:
        """Record that the process is running. The transport calls this twice a second."""
        self._in_grace_period()
        self._alive_at = self.clock()

    def _in_grace_period(self) -> bool:
        """Return whether inbound traffic may be a backlog from a stall of this process."""
        now = self.clock()
        if self._alive_at is not None and now - self._alive_at > STALL_S:
            self._alive_at, self._grace_ends_at = now, now + CATCH_UP_S
        return now < self._grace_ends_at

    def _is_exempt(self, peer: bytes, verdict: Ignore | Reject) -> bool:
        """Return whether a verdict is exempt from penalty points."""
        if peer in self.committee:
            return isinstance(verdict, Ignore) or verdict.reason in RATE_REASONS
        return verdict.reason is Reason.RATE_LIMITED and self._in_grace_period()

    def _limit_bans(self) -> None:
        """Shorten members' bans to the limit, and lift all but the latest f (at least one)."""
        now = self.clock()
        banned = [
            (self.scores.banned_until(peer), peer)
            for peer in self.committee
            if self.scores.standing(peer, now) is PeerStanding.BANNED
        ]
        max_banned = max(1, faults(len(self.committee) + 1))
        for rank, (_, peer) in enumerate(sorted(banned, reverse=True)):
            self.scores.shorten_ban(peer, now + MAX_MEMBER_BAN_S if rank < max_banned else now)

    def throttle_delay(self, peer: bytes, size: int) -> float:
        """Return how many seconds to pause reading, to throttle a member without a penalty.

        Call it again after the pause, because another of the member's streams may have used the
        tokens.
        """
        if peer not in self.committee:
            return 0.0
        now, traffic = self.clock(), self.traffic(peer)
        frame_cost = self._frame_cost(peer, traffic)
        pause = max(
            traffic.frames.seconds_until_available(now, frame_cost),
            traffic.bytes.seconds_until_available(now, size),
        )
        return max(pause, MIN_WAIT_S) if pause else 0.0

    # inbound messages

    def admit_frame(
        self, peer: bytes, protocol: str, frame: bytes, at: Instant, limit: int
    ) -> bool:
        """Put a frame into the inbox if it passes the checks; `limit` is its maximum size."""
        if not self.admit_message(peer, len(frame), limit):
            return False
        self.enqueue(peer, protocol, frame, at)
        return True

    def enqueue(
        self, peer: bytes, protocol: str, frame: bytes, at: Instant, *, is_forwarded: bool = False
    ) -> None:
        """Put a frame that passed into the inbox."""
        self.inbox.put(Inbound(peer, protocol, frame, at, is_forwarded))
        self._frames_of(self._label(peer), protocol).inc()
        if traffic := self._traffic.get(peer):
            traffic.admitted[protocol] += 1

    def admit_message(self, peer: bytes, size: int, limit: int) -> bool:
        """Check the peer's standing and the size and rate of one message, and count it."""
        now = self.clock()
        if self.scores.standing(peer, now) is PeerStanding.BANNED:
            self._drops.labels(self._label(peer), Reason.REFUSED.value).inc()
            return False
        if size > limit:
            self.report(peer, Reject(Reason.OVERSIZE))
            return False
        traffic = self.traffic(peer)
        traffic.received_bytes += size
        self._bytes_of(self._label(peer), "received").inc(size)
        frame_cost, byte_cost = self._frame_cost(peer, traffic), self._message_cost(peer)
        if not (traffic.frames.take(now, frame_cost) and traffic.bytes.take(now, byte_cost * size)):
            self.report(peer, Ignore(Reason.RATE_LIMITED))
            return False
        return True

    def count_flood_drops(self, peer: bytes, dropped: int) -> None:
        """Count the messages that followed one over the rate limit and were dropped unread."""
        if dropped:
            self.report(peer, Ignore(Reason.RATE_LIMITED), dropped)

    def count_drop(self, peer: bytes, reason: Reason) -> None:
        """Count a dropped message that costs its sender no points."""
        self._drops.labels(self._label(peer), reason.value).inc()
        self.scores.record_drop(peer, reason)

    def is_muted(self, peer: bytes) -> bool:
        """Return whether we refuse to forward a peer's messages and to answer its requests."""
        return self.scores.standing(peer, self.clock()) is not PeerStanding.GOOD

    def admit_request(self, peer: bytes) -> bool:
        """Check standing and request rate, and count the request."""
        now = self.clock()
        if self.is_muted(peer):
            self.report(peer, Reject(Reason.REFUSED))
            return False
        if not self.traffic(peer).requests.take(now, self._message_cost(peer)):
            self.report(peer, Ignore(Reason.RATE_LIMITED))
            return False
        return True

    def report(self, peer: bytes, verdict: Verdict, times: int = 1) -> None:
        """Record a verdict `times` times, and disconnect the peer if it is banned as a result."""
        if isinstance(verdict, Accept):
            return
        self._drops.labels(self._label(peer), verdict.reason.value).inc(times)
        if self._is_exempt(peer, verdict):
            self.scores.record_drop(peer, verdict.reason, times)
            return
        now = self.clock()
        before = self.scores.standing(peer, now)
        self.scores.apply(peer, verdict, now, times)
        if before is PeerStanding.BANNED:
            return
        if peer in self.committee:
            self._limit_bans()
        if self.scores.standing(peer, now) is PeerStanding.BANNED:
            self._disconnects.labels(verdict.reason.value).inc()
            self.inbox.forget(peer)
            self.save()
            self._disconnect(peer, verdict.reason)

    def save(self) -> None:
        """Write the scores to the store."""
        if self._store is not None:
            self._store.save(self.scores.records())

    def count_overflow(self, peer: bytes) -> None:
        """Count an outbound frame that was dropped from a full queue, without a penalty."""
        self.report(peer, Ignore(Reason.QUEUE_FULL))

    # counters

    def traffic(self, peer: bytes) -> PeerTraffic:
        """Return a peer's counters. Creating new ones may evict disconnected followers."""
        peer_traffic = self._traffic.get(peer)
        if peer_traffic is None:
            self._evict_followers()
            limits = self.limits
            peer_traffic = self._traffic[peer] = PeerTraffic(
                PeerRateLimiter(limits.frames_per_s, limits.frames_burst),
                PeerRateLimiter(limits.bytes_per_s, limits.bytes_burst),
                PeerRateLimiter(limits.requests_per_s, limits.requests_burst),
                PeerRateLimiter(limits.connects_per_s, limits.connects_burst),
            )
        return peer_traffic

    def set_connected(self, peer: bytes, up: bool) -> None:
        """Record whether a peer has a live connection."""
        self.traffic(peer).connected = up
        if up and self.role(peer) is Role.FOLLOWER:
            self._followers.add(peer)
        else:
            self._followers.discard(peer)

    def record_dial(self, peer: bytes, *, turned_away: bool) -> None:
        """Record whether a dialled peer refused this node. Its silence adds no row to `peers`."""
        if turned_away or peer in self._traffic:
            self.traffic(peer).turned_away = turned_away

    def connected_peers(self) -> Iterator[bytes]:
        """Yield the peers that have a live connection."""
        return (peer for peer, traffic in self._traffic.items() if traffic.connected)

    def count_sent(self, peer: bytes, size: int) -> None:
        """Count bytes sent to a peer."""
        self.traffic(peer).sent_bytes += size
        self._bytes_of(self._label(peer), "sent").inc(size)

    def record_round_trip(self, peer: bytes, seconds: float) -> None:
        """Note one measured round trip."""
        traffic = self.traffic(peer)
        traffic.round_trip_s = _smooth(traffic.round_trip_s, seconds)
        shortest = traffic.min_round_trip_s
        traffic.min_round_trip_s = (
            seconds if shortest is None else min(seconds, MIN_RTT_GROWTH * shortest)
        )
        self._rtt.labels(self._label(peer)).set(traffic.round_trip_s)

    def min_round_trip(self, peer: bytes) -> float | None:
        """Return the minimum recent round trip, which excludes delays caused by load."""
        peer_traffic = self._traffic.get(peer)
        return None if peer_traffic is None else peer_traffic.min_round_trip_s

    def record_lateness(self, peer: bytes, seconds: float) -> None:
        """Record how long after the first vote of its view and kind a peer's vote arrived."""
        traffic = self.traffic(peer)
        traffic.lateness_s = _smooth(traffic.lateness_s, seconds)
        self._lateness.labels(self._label(peer)).set(traffic.lateness_s)

    def _label(self, peer: bytes) -> str:
        """Return a peer's metric label. Followers share one because their number is unbounded."""
        role = self.role(peer)
        return role.value if role is Role.FOLLOWER else peer_id_text(peer)

    def peers(self) -> tuple[PeerView, ...]:
        """Return one row per peer, by peer id."""
        now = self.clock()
        known = self.committee | self.bonded | set(self._traffic)
        rows = []
        for peer in sorted(known):
            traffic = self.traffic(peer)
            rows.append(
                PeerView(
                    peer,
                    self.role(peer),
                    traffic.connected,
                    self.scores.standing(peer, now),
                    self.scores.score(peer, now),
                    traffic.round_trip_s,
                    traffic.lateness_s,
                    traffic.queued,
                    traffic.sent_bytes,
                    traffic.received_bytes,
                    self.scores.drops(peer),
                    traffic.addresses,
                    frames=tuple(traffic.admitted.items()),
                    turned_away=traffic.turned_away and not traffic.connected,
                )
            )
        return tuple(rows)

    def _evict_followers(self) -> None:
        if len(self._traffic) < self.limits.connections:
            return
        for peer in [
            peer
            for peer, traffic in self._traffic.items()
            if not traffic.connected and self.role(peer) is Role.FOLLOWER
        ]:
            del self._traffic[peer]


def _smooth(mean: float | None, value: float) -> float:
    return value if mean is None else mean + SMOOTHING * (value - mean)
