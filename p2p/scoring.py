"""Score peers: each verdict on a message adds penalty points, which can mute or ban its sender.

    ACCEPT: no points      IGNORE(reason): few points      REJECT(reason): many points
                            the score halves every minute
    good ──≥ 35──► muted ──≥ 50──► disconnected and banned, 10 s doubling to 10 min ──► good

The node does not forward a muted peer's messages or answer its requests. It still validates and
processes those messages, because consensus may need them, so further violations count. Of protocol
violations in quick succession, the second mutes a peer and the third bans it.

Network faults (timeouts, resets, our own full queues) never cost points. Scores are kept by peer id
across reconnects and restarts. `p2p.gater` defines the more lenient rules for committee members.
This module is pure: time is an argument, in seconds of a clock that survives restarts.
"""

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum

from keeper.common.reasons import Reason

MUTE_AT = 35.0
BAN_AT = 50.0
HALF_LIFE_S = 60.0
BAN_S = 10.0
BAN_MAX_S = 600.0
BAN_HISTORY_S = 3600.0
"""After this long without a ban, a peer's next ban has the shortest duration again."""
MAX_SCORED_PEERS = 4096
"""Maximum number of score entries.

Flood: identities are free. The least recently updated score is forgotten, which harms nobody.
"""

POINTS: dict[Reason, float] = {
    # No honest peer causes these, so three of them lead to a ban.
    Reason.MALFORMED: 20.0,
    Reason.OVERSIZE: 20.0,
    Reason.BAD_SIGNATURE: 20.0,
    Reason.NOT_A_MEMBER: 20.0,
    Reason.BELOW_QUORUM: 20.0,
    Reason.WRONG_LEADER: 20.0,
    Reason.EQUIVOCATION: 20.0,
    # 20 if rejected (a flood of yamux frames or streams). A message over the rate limit is only
    # ignored, which caps its points at `IGNORED_POINTS_MAX`.
    Reason.RATE_LIMITED: 20.0,
    # the peer runs another committee or other network parameters
    Reason.WRONG_CONFIG: 2.0,
    # an honest keeper may be an epoch behind or ahead for a while
    Reason.OTHER_EPOCH: 0.02,
    # honest keepers resend; only a flood adds up
    Reason.STALE: 0.01,
    Reason.DUPLICATE: 0.02,
    Reason.TOO_FAR_AHEAD: 0.05,
    Reason.UNKNOWN_PARENT: 0.05,
    # a flood of handshakes; a reconnection within the rate limit costs nothing
    Reason.RECONNECTING: 10.0,
    # a request from a peer that is muted or banned
    Reason.REFUSED: 2.0,
    # our own queue: no fault of the peer
    Reason.QUEUE_FULL: 0.0,
}
REJECTED_POINTS = 5.0
"""Points for a rejection whose reason is not in the table, such as invalid proposal content."""

IGNORED_POINTS_MAX = 0.1
"""Maximum points for an ignored message."""


@dataclass(frozen=True, slots=True)
class Accept:
    """The message was valid and new, and was processed."""


@dataclass(frozen=True, slots=True)
class Ignore:
    """The message is not useful now, but an honest peer could have sent it."""

    reason: Reason


@dataclass(frozen=True, slots=True)
class Reject:
    """No honest keeper would send the message."""

    reason: Reason


Verdict = Accept | Ignore | Reject
ACCEPT = Accept()


class PeerStanding(StrEnum):
    """A peer's current status. The values are shown by `keeper network peers`."""

    GOOD = "good"
    MUTED = "muted"
    BANNED = "refused"


@dataclass(slots=True)
class PeerRateLimiter:
    """A token bucket that refills at `rate` tokens a second up to `burst`, and starts full."""

    rate: float
    burst: float
    tokens: float = field(init=False)
    updated_at: float = 0.0

    def __post_init__(self) -> None:
        self.tokens = self.burst

    def take(self, now: float, amount: float = 1.0) -> bool:
        """Take tokens if there are enough."""
        if now > self.updated_at:
            self.tokens = min(self.burst, self.tokens + (now - self.updated_at) * self.rate)
            self.updated_at = now
        if self.tokens < amount:
            return False
        self.tokens -= amount
        return True

    def seconds_until_available(self, now: float, amount: float = 1.0) -> float:
        """Return the seconds until `amount` tokens, capped at the burst, are available."""
        tokens = min(self.burst, self.tokens + max(0.0, now - self.updated_at) * self.rate)
        return max(0.0, min(amount, self.burst) - tokens) / self.rate


@dataclass(frozen=True, slots=True)
class PeerScore:
    """One peer's persisted score."""

    peer: bytes
    score: float
    updated_at: float
    ban_count: int
    banned_until: float


@dataclass(slots=True)
class _Entry:
    score: float = 0.0
    updated_at: float = 0.0
    ban_count: int = 0
    banned_until: float = 0.0
    drops: Counter[Reason] = field(default_factory=Counter)

    def decayed(self, now: float) -> float:
        return self.score * math.pow(0.5, max(0.0, now - self.updated_at) / HALF_LIFE_S)


class Scores:
    """Scores of every peer seen.

    Invariants: a score is never negative, there are at most `MAX_SCORED_PEERS` entries, and a ban
    ends only when its time expires.
    """

    def __init__(self, records: Iterable[PeerScore] = ()) -> None:
        self._entries: dict[bytes, _Entry] = {}
        for record in records:
            self._entries[record.peer] = _Entry(
                record.score, record.updated_at, record.ban_count, record.banned_until
            )

    def apply(self, peer: bytes, verdict: Verdict, now: float, times: int = 1) -> PeerStanding:
        """Apply a verdict `times` times and return the peer's new standing."""
        if isinstance(verdict, Accept):
            return self.standing(peer, now)
        points = POINTS.get(verdict.reason, REJECTED_POINTS)
        if isinstance(verdict, Ignore):
            points = min(points, IGNORED_POINTS_MAX)
        entry = self._entry(peer)
        entry.drops[verdict.reason] += times
        entry.score, entry.updated_at = entry.decayed(now) + points * times, now
        if entry.score >= BAN_AT:
            if now - entry.banned_until > BAN_HISTORY_S:
                entry.ban_count = 0
            ban_s = min(BAN_S * 2**entry.ban_count, BAN_MAX_S)
            entry.ban_count = min(entry.ban_count + 1, 16)
            entry.banned_until = now + ban_s
            entry.score = MUTE_AT / 2
        return self.standing(peer, now)

    def record_drop(self, peer: bytes, reason: Reason, times: int = 1) -> None:
        """Count dropped messages without penalizing the peer."""
        self._entry(peer).drops[reason] += times

    def banned_until(self, peer: bytes) -> float:
        """Return the end time of the peer's latest ban."""
        entry = self._entries.get(peer)
        return 0.0 if entry is None else entry.banned_until

    def shorten_ban(self, peer: bytes, until: float) -> None:
        """End the peer's ban no later than `until`."""
        entry = self._entries.get(peer)
        if entry is not None:
            entry.banned_until = min(entry.banned_until, until)

    def standing(self, peer: bytes, now: float) -> PeerStanding:
        """Return the peer's current standing."""
        entry = self._entries.get(peer)
        if entry is None:
            return PeerStanding.GOOD
        if now < entry.banned_until:
            return PeerStanding.BANNED
        return PeerStanding.MUTED if entry.decayed(now) >= MUTE_AT else PeerStanding.GOOD

    def score(self, peer: bytes, now: float) -> float:
        """Return the decayed score; 0 means no penalties."""
        entry = self._entries.get(peer)
        return 0.0 if entry is None else entry.decayed(now)

    def drops(self, peer: bytes) -> tuple[tuple[Reason, int], ...]:
        """Return the number of dropped messages by reason, most frequent first."""
        entry = self._entries.get(peer)
        return () if entry is None else tuple(entry.drops.most_common())

    def records(self) -> tuple[PeerScore, ...]:
        """Return the records to persist. Safe to call from a thread while scores change."""
        return tuple(
            PeerScore(peer, entry.score, entry.updated_at, entry.ban_count, entry.banned_until)
            for peer, entry in list(self._entries.items())
            if entry.score > 0 or entry.ban_count
        )

    def _entry(self, peer: bytes) -> _Entry:
        entry = self._entries.pop(peer, None) or _Entry()
        self._entries[peer] = entry  # most recently touched last
        if len(self._entries) > MAX_SCORED_PEERS:
            del self._entries[next(iter(self._entries))]
        return entry
