"""The router of gossipsub 1.2, which decides who is sent each message. It does no I/O.

    own message ────► every subscriber of its topic
    another's ──────► subscribers that need it: at once if they are in the mesh, otherwise by
                      IHAVE (an offer) at the next heartbeat, and in answer to their IWANT
    another's bid ──► also an offer to the rest, whose own path from the origin may be silent

Every subscriber is in a topic's mesh unless it has pruned us, because the number of connections is
small and bounded. A peer that subscribes, or gets a new stream, is sent the newest messages of the
last five seconds. An RPC is gossipsub's unit on the wire: messages, subscriptions and control
entries. Source: libp2p specs, pubsub/gossipsub.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from libp2p.pubsub.pb import rpc_pb2
from libp2p.utils import encode_varint_prefixed

from p2p.port import Topic
from p2p.transport.gossip_control import BACK_OFF_MAX_S, MAX_IDS, TOPICS

HEARTBEAT_S = 1.0
RECENT_HEARTBEATS = 5
"""A message can be sent again for this long, as in other implementations."""
BACK_OFF_SLACK = 2
"""Heartbeats added to a backoff, because a peer penalizes a graft that comes too early."""
MIN_IDONTWANT_BYTES = 4096
"""Below this size, a duplicate costs less than the IDONTWANT that prevents it."""
MAX_DECLINED = 64
"""Ids remembered from a peer's IDONTWANTs; each matters only until its message arrives."""
MAX_ASKED = 100
"""Messages requested from one peer in a heartbeat; the answers must stay within its rate limit."""
MAX_REPLAYED = 200
"""Recent messages sent to a peer at once: fewer than it accepts in a burst from a follower."""
SEEN_PER_ORIGIN = 2048
"""The remembered sequence numbers of one origin.

Flood: only the origin can fill its list, but anyone can repeat what it has forgotten. A forwarded
message below the forgotten ones is refused, at its sender's cost.
"""
FLOOR_HEARTBEATS = 600
"""That refusal ends when an origin has been silent this long, because its clock, from which its
numbers start, may have been set back."""
MAX_ORIGINS = 512
"""The origins whose messages are remembered.

Flood: each needs a bond. The one that has been silent longest is forgotten first.
"""
SEQNO_BYTES = 8

Send = tuple[bytes, bytes]
"""A peer, and an RPC for it with its length prefix."""


@dataclass(slots=True)
class _SeenNumbers:
    numbers: OrderedDict[bytes, None] = field(default_factory=OrderedDict)
    floor: bytes = b""
    """The highest number that was forgotten."""
    heartbeat: int = 0


class SeenIds:
    """Seen message ids, bounded per origin so that one origin's flood cannot evict the others."""

    def __init__(self) -> None:
        self._by_origin: OrderedDict[bytes, _SeenNumbers] = OrderedDict()
        self.heartbeat = 0

    def has(self, message_id: bytes) -> bool:
        """Return whether an id (origin ‖ sequence number) was seen."""
        seen = self._by_origin.get(message_id[:-SEQNO_BYTES])
        return seen is not None and message_id[-SEQNO_BYTES:] in seen.numbers

    def is_old(self, message_id: bytes) -> bool:
        """Return whether an id may have been seen and forgotten."""
        seen = self._by_origin.get(message_id[:-SEQNO_BYTES])
        if seen is not None and self.heartbeat - seen.heartbeat > FLOOR_HEARTBEATS:
            seen.floor = b""
        return seen is not None and message_id[-SEQNO_BYTES:] <= seen.floor

    def add(self, message_id: bytes) -> bool:
        """Note an id; returns whether it was new."""
        origin, number = message_id[:-SEQNO_BYTES], message_id[-SEQNO_BYTES:]
        seen = self._by_origin.setdefault(origin, _SeenNumbers())
        self._by_origin.move_to_end(origin)
        if number in seen.numbers:
            return False
        seen.numbers[number] = None
        if number > seen.floor:
            seen.heartbeat = self.heartbeat
        if len(seen.numbers) > SEEN_PER_ORIGIN:
            seen.floor = max(seen.floor, seen.numbers.popitem(last=False)[0])
        if len(self._by_origin) > MAX_ORIGINS:
            self._by_origin.popitem(last=False)
        return True


@dataclass(slots=True)
class _Recent:
    origin: bytes
    topic: str
    rpc: bytes
    heartbeat: int
    requested_by: set[bytes] = field(default_factory=set)


@dataclass(slots=True)
class _Peer:
    topics: set[str] = field(default_factory=set)
    announced: set[str] = field(default_factory=set)
    """The topics to which it has ever subscribed."""
    grafted: set[str] | None = None
    """The topics that we have grafted on the current stream; None before the first stream."""
    pruned_until: dict[str, int] = field(default_factory=dict)
    """The topics whose mesh the peer has left, with the heartbeat at which we graft it again."""
    replayed: set[str] = field(default_factory=set)
    """The topics whose recent messages were sent on the current stream."""
    offers: deque[tuple[str, bytes]] = field(default_factory=lambda: deque(maxlen=MAX_IDS))
    declined: deque[bytes] = field(default_factory=lambda: deque(maxlen=MAX_DECLINED))
    asked: int = 0


class Router:
    """The subscriptions and meshes of the connected peers, and the recent messages.

    Invariants: a peer's subscriptions last until it revokes them or is removed, whatever happens to
    its streams, because other implementations announce them only once. No RPC holds two messages,
    or asks for two, because the answer could exceed the size limit.
    """

    def __init__(self) -> None:
        self.seen = SeenIds()
        self._peers: dict[bytes, _Peer] = {}
        self._recent: OrderedDict[bytes, _Recent] = OrderedDict()  # the origins' rates bound it
        self._heartbeat = 0

    def add_peer(self, peer: bytes) -> None:
        """Begin to keep a peer's state."""
        self._peers[peer] = _Peer()

    def remove_peer(self, peer: bytes) -> None:
        """Forget a peer that has disconnected."""
        del self._peers[peer]

    def on_stream(self, peer: bytes) -> list[Send]:
        """Return the first RPCs of our new stream to a peer."""
        state = self._peers[peer]
        state.replayed.clear()
        state.grafted = state.topics - state.pruned_until.keys()
        return [(peer, _encode(_subscribed(_grafts(state.grafted)))), *self._replay(peer)]

    def on_peers_stream(self, peer: bytes) -> list[Send]:
        """Repeat our subscriptions, which go-libp2p forgets when its stream to us ends."""
        is_later_stream = bool(self._peers[peer].announced)
        return [(peer, _encode(_subscribed(rpc_pb2.RPC())))] if is_later_stream else []

    def on_subscriptions(self, peer: bytes, changes: Iterable[rpc_pb2.RPC.SubOpts]) -> list[Send]:
        """Note a peer's subscriptions, graft it, and send it the recent messages of new topics."""
        state = self._peers[peer]
        joined = set()
        for change in changes:
            if change.subscribe and change.topicid in TOPICS:
                state.topics.add(change.topicid)
                joined.add(change.topicid)
            else:
                state.topics.discard(change.topicid)
        joined = (joined & state.topics) - state.pruned_until.keys()
        # A peer that repeats a subscription has a new stream, and has dropped us from its mesh.
        # Any other second graft is penalized by a peer whose mesh is full.
        due = set() if state.grafted is None else joined - (state.grafted - state.announced)
        state.announced |= state.topics
        grafts = [(peer, _encode(_grafts(due)))] if due else []
        return grafts + self._replay(peer) if joined else []

    def _replay(self, peer: bytes) -> list[Send]:
        state = self._peers[peer]
        topics = state.topics - state.replayed
        if not topics:
            return []
        state.replayed |= topics
        recent = self._recent.values()
        rpcs = [old.rpc for old in recent if old.topic in topics and old.origin != peer]
        return [(peer, rpc) for rpc in rpcs[-MAX_REPLAYED:]]

    def on_control(self, peer: bytes, control: rpc_pb2.ControlMessage) -> list[Send]:
        """Handle control entries that passed `filter_control`."""
        state = self._peers[peer]
        for graft in control.graft:
            state.pruned_until.pop(graft.topicID, None)
        for prune in control.prune:
            heartbeats = int((prune.backoff or BACK_OFF_MAX_S) / HEARTBEAT_S) + BACK_OFF_SLACK
            state.pruned_until[prune.topicID] = self._heartbeat + heartbeats
        for entry in control.idontwant:
            state.declined.extend(entry.messageIDs)
        offered = (message_id for entry in control.ihave for message_id in entry.messageIDs)
        wanted = (message_id for entry in control.iwant for message_id in entry.messageIDs)
        return self._ask(peer, offered) + self._answer(peer, wanted)

    def _ask(self, peer: bytes, offered: Iterable[bytes]) -> list[Send]:
        state, sends = self._peers[peer], []
        for message_id in offered:
            if state.asked >= MAX_ASKED:
                break
            if not self.seen.has(message_id):
                state.asked += 1
                rpc = rpc_pb2.RPC()
                rpc.control.iwant.add(messageIDs=[message_id])
                sends.append((peer, _encode(rpc)))
        return sends

    def _answer(self, peer: bytes, wanted: Iterable[bytes]) -> list[Send]:
        """Send each message once, so that asking costs us no more than being in the mesh."""
        sends = []
        for message_id in wanted:
            recent = self._recent.get(message_id)
            if recent is not None and peer not in recent.requested_by:
                recent.requested_by.add(peer)
                sends.append((peer, recent.rpc))
        return sends

    def route(
        self, message: rpc_pb2.Message, forwarder: bytes | None, needs: Callable[[bytes], bool]
    ) -> list[Send]:
        """Return the copies of a new, valid message for the subscribers that need it.

        `forwarder` is the peer that sent it to us, or None if the message is our own.
        """
        origin, topic = message.from_id, message.topicIDs[0]
        message_id = origin + message.seqno
        rpc = _encode(rpc_pb2.RPC(publish=[message]))
        self._recent[message_id] = _Recent(origin, topic, rpc, self._heartbeat)
        decline = b""
        if forwarder is not None and len(message.data) >= MIN_IDONTWANT_BYTES:
            notice = rpc_pb2.RPC()
            notice.control.idontwant.add(messageIDs=[message_id])
            decline = _encode(notice)
        sends = []
        for peer, state in self._peers.items():
            if peer in (origin, forwarder) or topic not in state.topics:
                continue
            if decline and topic not in state.pruned_until:
                sends.append((peer, decline))
            if message_id in state.declined:
                continue
            if not needs(peer):
                if forwarder is not None and topic == Topic.BIDS:
                    state.offers.append((topic, message_id))
            elif forwarder is not None and topic in state.pruned_until:
                state.offers.append((topic, message_id))
            else:
                sends.append((peer, rpc))
        return sends

    def heartbeat(self) -> list[Send]:
        """Forget old messages, graft the peers whose backoff has ended, and send the offers."""
        self._heartbeat += 1
        self.seen.heartbeat = self._heartbeat
        oldest = self._heartbeat - RECENT_HEARTBEATS
        while self._recent and next(iter(self._recent.values())).heartbeat < oldest:
            self._recent.popitem(last=False)
        sends = []
        for peer, state in self._peers.items():
            state.asked = 0
            ended = {topic for topic, end in state.pruned_until.items() if end <= self._heartbeat}
            if not ended and not state.offers:
                continue
            for topic in ended:
                del state.pruned_until[topic]
            rpc = _grafts(ended & state.topics)
            for topic in sorted({topic for topic, _ in state.offers}):
                ids = [message_id for of, message_id in state.offers if of == topic]
                rpc.control.ihave.add(topicID=topic, messageIDs=ids)
            state.offers.clear()
            sends.append((peer, _encode(rpc)))
        return sends


def _grafts(topics: Iterable[str]) -> rpc_pb2.RPC:
    rpc = rpc_pb2.RPC()
    for topic in sorted(topics):
        rpc.control.graft.add(topicID=topic)
    return rpc


def _subscribed(rpc: rpc_pb2.RPC) -> rpc_pb2.RPC:
    for topic in sorted(TOPICS):
        rpc.subscriptions.add(subscribe=True, topicid=topic)
    return rpc


def _encode(rpc: rpc_pb2.RPC) -> bytes:
    return encode_varint_prefixed(rpc.SerializeToString())
