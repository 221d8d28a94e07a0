"""Carry the envelopes and connection reports of `p2p.relay` over consensus links.

An envelope is a signed frame that a third member forwards between two members without a direct
connection. A report lists a keeper's connections, so that others know where it can forward. `Gate`
applies admission and rate limits.

`gate.report` records a verdict on a peer's message. The verdict `Ignore` means that it is dropped
but that an honest peer could have sent it. `seed` is this keeper's Ed25519 private key.
"""

import time
from collections.abc import Callable

import trio

from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.units import Instant
from p2p.gater import Gate
from p2p.identity import peer_id_text
from p2p.port import Role, StreamProtocol
from p2p.relay import HEADER_BYTES, Relay, open_envelope, pack_connections
from p2p.scoring import Ignore, PeerStanding
from p2p.transport.links import CONNECTIONS, ENVELOPE, Link


class Relaying:
    """Sends, forwards and receives relayed frames for one host."""

    def __init__(
        self, seed: bytes, gate: Gate, link: Callable[[bytes], Link | None], metrics: Metrics
    ) -> None:
        self._gate, self._link = gate, link
        self.state = Relay(seed, gate.me)
        self._frames = metrics.counter(
            "keeper_p2p_relayed_total", "Relayed frames: sent, forwarded or received.", ["role"]
        )
        self._unroutable = metrics.counter(
            "keeper_p2p_unroutable_total",
            "Consensus frames dropped because their member had neither a link nor a relay.",
        )

    def report(self) -> bytes:
        """Return the report of this host's connections to keepers, members first."""
        gate, connected = self._gate, set(self._gate.connected_peers())
        others = (gate.bonded - gate.committee) & connected
        return pack_connections([*sorted(gate.committee & connected), *sorted(others)])

    def routes(self, target: bytes) -> list[Link]:
        """Return the links that relay to a target, nearest first."""
        gate = self._gate
        links = {p: link for p in gate.committee if (link := self._link(p)) and link.up}
        order = sorted(links, key=lambda peer: (gate.min_round_trip(peer) or 1.0, peer))
        return [links[peer] for peer in self.state.routes(target, order, len(gate.committee) + 1)]

    def send(self, target: bytes, frame: bytes) -> None:
        """Send a frame to a member without a direct link; it is lost if there is no relay."""
        if routes := self.routes(target):
            envelope = self.state.wrap(target, frame, time.time_ns())
            for link in routes:
                link.put(envelope, ENVELOPE)
            self._frames.labels("sent").inc()
        else:
            self._unroutable.inc()

    def on_frame(self, peer: bytes, kind: int, body: bytes) -> bool:
        """Handle a report or an envelope; return False if the peer is over its rate.

        Raises:
            RemoteFault: it is malformed or not signed by its origin.
        """
        gate = self._gate
        if not gate.admit_message(peer, len(body), gate.limits.frame_bytes + HEADER_BYTES):
            return False
        try:
            if kind == CONNECTIONS:
                self.state.on_report(peer, body)
            elif gate.role(peer) is Role.COMMITTEE:
                self._on_envelope(peer, body)
            else:
                gate.report(peer, Ignore(Reason.NOT_A_MEMBER))
        except ValueError as error:
            raise RemoteFault(peer_id_text(peer), Reason.MALFORMED, str(error)) from error
        return True

    def _on_envelope(self, peer: bytes, raw: bytes) -> None:
        gate, envelope = self._gate, open_envelope(raw)
        origin = envelope.origin
        if envelope.target == gate.me:
            if (
                origin in gate.committee
                and gate.scores.standing(origin, gate.clock()) is not PeerStanding.BANNED
                and self.state.is_new(envelope, time.time_ns())
            ):
                now = Instant(trio.current_time())
                gate.enqueue(origin, StreamProtocol.CONSENSUS, envelope.frame, now)
                self._frames.labels("received").inc()
            return
        link = self._link(envelope.target)
        if origin != peer or link is None or envelope.target not in gate.committee:
            gate.report(peer, Ignore(Reason.NOT_A_MEMBER))
        elif self.state.may_forward(envelope, gate.clock()):
            link.forward(raw)
            self._frames.labels("forwarded").inc()
        else:
            gate.report(peer, Ignore(Reason.RATE_LIMITED))
