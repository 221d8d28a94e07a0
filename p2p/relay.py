"""Relay signed frames between two members that have no direct link, such as two behind NAT.

    origin ── envelope ──▶ a member connected to both ── the same envelope ──▶ target
    envelope = origin ‖ target ‖ timestamp ‖ signature ‖ frame (one consensus message)

Each keeper reports its connections to its neighbours, so an origin knows which members can relay.
An envelope travels through one relay only. A relay can drop or delay it, but cannot alter or
replay it. This module does no I/O, and time is an argument.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field

from p2p.consensus.quorum import faults
from p2p.identity import PEER_ID_BYTES, is_signed_by, sign
from p2p.scoring import PeerRateLimiter

DOMAIN = b"flowkeeper-relay-1"
_SIGNED_BYTES = 2 * PEER_ID_BYTES + 8
HEADER_BYTES = _SIGNED_BYTES + 64
SHORT_ID_BYTES = 8
"""A report identifies a peer by the last bytes of its peer id."""
MAX_REPORTED = 120
"""Connections in one report: 960 bytes, within the frame limit of a peer without a bond."""
MAX_RELAYS = 3
"""An envelope goes to f + 1 relays, so that one is honest, but to no more than this: every copy
uses the origin's upload."""
MAX_AGE_NS = 30 * 10**9
"""Largest difference between an envelope's timestamp and the receiver's clock."""
REPLAY_WINDOW_SIZE = 4096
"""Timestamps remembered per origin to drop copies: 40 s at the highest forwarded rate."""
PAIR_FRAMES_PER_S, TARGET_FRAMES_PER_S = 100.0, 200.0
"""Forwarded frames for one origin and target, and for one target. The first is what an honest
member sends at most. The second leaves most of the relay's own rate limit for its own votes."""
PAIR_BYTES_PER_S = 1024.0 * 1024


@dataclass(frozen=True, slots=True)
class Envelope:
    """A frame with a verified origin."""

    origin: bytes
    target: bytes
    stamp_ns: int
    frame: bytes


@dataclass(slots=True)
class _ReplayWindow:
    floor: int = 0
    """The highest timestamp evicted from `stamps`. No envelope at or below it is accepted."""
    stamps: dict[int, None] = field(default_factory=dict)


def _preimage(header: bytes, frame: bytes) -> bytes:
    return DOMAIN + header + hashlib.sha256(frame).digest()


def open_envelope(raw: bytes) -> Envelope:
    """Return the content of an envelope.

    Raises:
        ValueError: it is too short, or its origin did not sign it.
    """
    header, frame = raw[:_SIGNED_BYTES], raw[HEADER_BYTES:]
    origin, target = header[:PEER_ID_BYTES], header[PEER_ID_BYTES:-8]
    if not is_signed_by(origin, _preimage(header, frame), raw[_SIGNED_BYTES:HEADER_BYTES]):
        raise ValueError("a relayed frame is not signed by its origin")
    return Envelope(origin, target, int.from_bytes(header[-8:], "big"), frame)


def pack_connections(peers: Iterable[bytes]) -> bytes:
    """Return the report of a keeper's connections; peers beyond the limit are left out."""
    return b"".join(peer[-SHORT_ID_BYTES:] for peer in list(peers)[:MAX_REPORTED])


class Relay:
    """One keeper's state as origin, relay and target.

    Invariants: all state is per keeper or per pair of keepers, and `retain` bounds it.
    """

    def __init__(self, seed: bytes, me: bytes) -> None:
        # `seed` is this keeper's Ed25519 private key, and `me` is its peer id.
        self._seed, self._me = seed, me
        self._stamp = 0
        self._connections: dict[bytes, frozenset[bytes]] = {}
        self._received: dict[bytes, _ReplayWindow] = {}
        self._pairs: dict[tuple[bytes, bytes], tuple[PeerRateLimiter, PeerRateLimiter]] = {}
        self._targets: dict[bytes, PeerRateLimiter] = {}

    def on_report(self, peer: bytes, report: bytes) -> None:
        """Store a neighbour's report of its connections.

        Raises:
            ValueError: the report has a wrong length.
        """
        if len(report) % SHORT_ID_BYTES or len(report) > MAX_REPORTED * SHORT_ID_BYTES:
            raise ValueError(f"a connection report of {len(report)} bytes")
        starts = range(0, len(report), SHORT_ID_BYTES)
        self._connections[peer] = frozenset(report[at : at + SHORT_ID_BYTES] for at in starts)

    def disconnected(self, peer: bytes) -> None:
        """Forget the report of a neighbour that is gone."""
        self._connections.pop(peer, None)

    def retain(self, keepers: frozenset[bytes]) -> None:
        """Forget the replay windows and rate limits of all other peers."""
        self._received = {p: window for p, window in self._received.items() if p in keepers}
        self._targets = {p: limiter for p, limiter in self._targets.items() if p in keepers}
        self._pairs = {p: limiters for p, limiters in self._pairs.items() if keepers.issuperset(p)}

    def lacks_connection(self, peer: bytes, other: bytes) -> bool:
        """Return whether a neighbour has reported its connections, and `other` is not one."""
        known = self._connections.get(peer)
        return known is not None and other[-SHORT_ID_BYTES:] not in known

    def routes(self, target: bytes, linked: Iterable[bytes], members: int) -> list[bytes]:
        """Return the first `linked` peers that reach the target, in a committee of `members`."""
        short = target[-SHORT_ID_BYTES:]
        relays = [peer for peer in linked if short in self._connections.get(peer, ())]
        return relays[: min(faults(members) + 1, MAX_RELAYS)]

    def wrap(self, target: bytes, frame: bytes, now_ns: int) -> bytes:
        """Return a signed envelope with a timestamp that no other envelope of ours has."""
        clock_went_back = self._stamp - now_ns > MAX_AGE_NS
        self._stamp = now_ns if clock_went_back else max(now_ns, self._stamp + 1)
        header = self._me + target + self._stamp.to_bytes(8, "big")
        return header + sign(self._seed, _preimage(header, frame)) + frame

    def may_forward(self, envelope: Envelope, now_s: float) -> bool:
        """Return whether the rate limits allow forwarding an envelope, and count it."""
        pair = envelope.origin, envelope.target
        if pair not in self._pairs:
            self._pairs[pair] = (
                PeerRateLimiter(PAIR_FRAMES_PER_S, PAIR_FRAMES_PER_S),
                PeerRateLimiter(PAIR_BYTES_PER_S, 2 * PAIR_BYTES_PER_S),
            )
        frames, size = self._pairs[pair]
        total = self._targets.setdefault(
            envelope.target, PeerRateLimiter(TARGET_FRAMES_PER_S, TARGET_FRAMES_PER_S)
        )
        return frames.take(now_s) and size.take(now_s, len(envelope.frame)) and total.take(now_s)

    def is_new(self, envelope: Envelope, now_ns: int) -> bool:
        """Return whether an envelope is recent and arrives for the first time."""
        window = self._received.setdefault(envelope.origin, _ReplayWindow())
        stamp = envelope.stamp_ns
        if abs(now_ns - stamp) > MAX_AGE_NS or stamp <= window.floor or stamp in window.stamps:
            return False
        window.stamps[stamp] = None
        if len(window.stamps) > REPLAY_WINDOW_SIZE:
            oldest = next(iter(window.stamps))
            del window.stamps[oldest]
            window.floor = max(window.floor, oldest)
        return True
