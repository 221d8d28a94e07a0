"""Defences that make py-libp2p 0.8.1 safe to expose to untrusted peers, and other workarounds.

    TCP accept ─► HandshakeSlots (bounded) ─► GatedNoise (encrypts, then admits or refuses the peer)
               ─► yamux (the stream muxer) ─► isolate_exceptions (an exception ends one stream)

Each defence has a regression test that shows the upstream library failing without it. The
workarounds reduce the CPU time per message and detect a port that is in use.
"""

import errno
import socket
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial
from typing import Any

import structlog
import trio
from libp2p.abc import INetConn, INetStream, INetwork, INotifee, IRawConnection, ISecureConn
from libp2p.crypto.keys import KeyPair
from libp2p.crypto.x25519 import create_new_key_pair as new_x25519_key_pair
from libp2p.host.basic_host import BasicHost
from libp2p.host.exceptions import HostException
from libp2p.identity.identify_push.identify_push import ID_PUSH
from libp2p.io.exceptions import IOException
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.exceptions import SwarmException
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.security.noise.io import NoiseTransportReadWriter
from libp2p.security.noise.transport import Transport as Noise
from libp2p.security.secure_session import SecureSession
from libp2p.stream_muxer.exceptions import MuxedConnError, MuxedStreamError
from libp2p.transport.exceptions import SecurityUpgradeFailure

from keeper.common.errors import LocalError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.slots import FairSlots
from p2p.identity import peer_id_text
from p2p.scoring import PeerRateLimiter
from p2p.transport.noise_io import Packets, Socket
from p2p.transport.yamux import Muxer

log = structlog.get_logger(__name__)

MAX_CONCURRENT_HANDSHAKES = 32
"""Half-open connections held; an honest handshake takes tens of milliseconds.

Flood: anyone can open sockets. The oldest of the busiest address is closed, and keepers' last.
"""
HANDSHAKES_PER_S = 10.0
HANDSHAKES_BURST = 40.0
"""Handshakes from one address; a whole committee behind one address restarts within the burst."""
MAX_SOURCES = 1024
"""Addresses whose handshake rate is remembered.

Flood: it takes that many addresses. The least recently seen is forgotten, which only renews its
rate.
"""
HANDSHAKE_TIMEOUT_S = 3.0

NETWORK_FAULTS = (
    IOException,
    HostException,
    SwarmException,
    MuxedConnError,
    MuxedStreamError,
    OSError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    trio.TooSlowError,
)
"""Connection failures that are not the peer's fault and cost it no penalty points."""

AdmissionCheck = Callable[[bytes], Reason | None]
StreamHandler = Callable[[INetStream], Awaitable[None]]


class GatedNoise(Noise):
    """Allow only Noise, and check the peer id before a muxer or stream is created.

    Upstream py-libp2p also offers SECIO and PLAINTEXT, and PLAINTEXT allows impersonation.
    `Socket` and `Packets` replace its reader and writer, to save system calls and task switches.
    """

    def __init__(
        self, key_pair: KeyPair, inbound: AdmissionCheck, outbound: AdmissionCheck
    ) -> None:
        """Create the transport. `inbound` and `outbound` return the reason to refuse a peer."""
        super().__init__(key_pair, noise_privkey=new_x25519_key_pair().private_key)
        self._inbound, self._outbound = inbound, outbound

    async def secure_inbound(self, conn: IRawConnection) -> ISecureConn:
        """Handshake, then admit or refuse."""
        return await self._admit(conn, await super().secure_inbound(conn), self._inbound)

    async def secure_outbound(self, conn: IRawConnection, peer_id: ID) -> ISecureConn:
        """Handshake, then admit or refuse."""
        if isinstance(conn, RawConnection) and isinstance(conn.stream, TrioTCPStream):
            conn.stream = Socket(conn.stream)
        return await self._admit(conn, await super().secure_outbound(conn, peer_id), self._outbound)

    async def _admit(
        self, conn: IRawConnection, session: ISecureConn, refusal_reason: AdmissionCheck
    ) -> ISecureConn:
        reason = refusal_reason(session.get_remote_peer().to_bytes())
        if reason is not None:
            await session.close()
            raise SecurityUpgradeFailure(reason.value)
        if (
            isinstance(session, SecureSession)
            and isinstance(session.conn, NoiseTransportReadWriter)
            and isinstance(conn, RawConnection)
            and isinstance(conn.stream, Socket)
        ):
            session.conn = Packets(conn, conn.stream, session.conn.noise_state)
        return session


class HandshakeSlots(FairSlots[str]):
    """A bounded, fair set of connections that are still in their handshake.

    Upstream py-libp2p never frees its 250 inbound slots, so 250 connections in total, or 250 idle
    sockets, lock out every peer. Here a slot is held only during the handshake. When all slots are
    taken, the oldest handshake of the busiest source IP address is evicted. Those of known keepers
    are evicted last, so an attacker with many addresses cannot partition the committee.
    """

    def __init__(
        self,
        clock: Callable[[], float],
        is_known_keeper: Callable[[str], bool] = lambda _source: False,
    ) -> None:
        super().__init__(MAX_CONCURRENT_HANDSHAKES, is_known_keeper)
        self._clock = clock
        self._rates: dict[str, PeerRateLimiter] = {}

    def try_acquire(self, source: str) -> bool:
        """Take a token from this address's handshake rate limit; return whether one was left."""
        bucket = self._rates.pop(source, None) or PeerRateLimiter(
            HANDSHAKES_PER_S, HANDSHAKES_BURST
        )
        self._rates[source] = bucket
        if len(self._rates) > MAX_SOURCES:
            del self._rates[next(iter(self._rates))]
        return bucket.take(self._clock())


class ConnectionWatch(INotifee):
    """Calls back when a connection to a peer opens or closes."""

    def __init__(self, changed: Callable[[bytes], None]) -> None:
        """Create a watch; `changed(peer)` is called after each connection comes or goes."""
        self._changed = changed

    async def connected(self, network: INetwork, conn: INetConn) -> None:
        """Report a new connection."""
        self._changed(conn.muxed_conn.peer_id.to_bytes())

    async def disconnected(self, network: INetwork, conn: INetConn) -> None:
        """Report a closed connection."""
        self._changed(conn.muxed_conn.peer_id.to_bytes())

    async def opened_stream(self, network: INetwork, stream: INetStream) -> None:
        """Remove the lock that py-libp2p takes for each read and write, to speed up gossip."""
        setattr(stream, "_state_lock", nullcontext())  # noqa: B010  # no public switch exists

    async def closed_stream(self, network: INetwork, stream: INetStream) -> None:
        """Do nothing."""

    async def listen(self, network: INetwork, multiaddr: Any) -> None:
        """Do nothing."""

    async def listen_close(self, network: INetwork, multiaddr: Any) -> None:
        """Do nothing."""


def limit_inbound_handshakes(
    swarm: Swarm, half_open: HandshakeSlots, on_denied: Callable[[Reason], None]
) -> None:
    """Replace the swarm's inbound path by one that frees its slot when the handshake ends."""

    async def handle(socket_stream: TrioTCPStream, listening: Any) -> None:
        remote = socket_stream.get_remote_address()
        source = remote[0] if remote is not None else ""
        if not half_open.try_acquire(source):
            on_denied(Reason.RATE_LIMITED)
            await socket_stream.close()
            return
        raw = RawConnection(Socket(socket_stream), initiator=False)
        scope = half_open.enter(source, HANDSHAKE_TIMEOUT_S)
        muxed = None
        try:
            with scope:
                muxed = await swarm.upgrade_inbound_raw_conn(raw, listening)
        except Exception:  # noqa: BLE001  # one peer's handshake: any failure costs only its socket
            on_denied(Reason.MALFORMED)
        finally:
            half_open.leave(scope)
        if muxed is None:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 1):
                await raw.close()
        else:
            await muxed.event_closed.wait()  # type: ignore[attr-defined]  # yamux is our only muxer

    setattr(swarm, "_handle_inbound_connection", handle)  # noqa: B010  # no public hook exists


def install_muxer(
    swarm: Swarm, on_fault: Callable[[bytes, Reason], None], cost: Callable[[bytes], float]
) -> None:
    """Use our bounded muxer on every connection, because py-libp2p ignores the configured class.

    `cost(peer)` returns the rate limit tokens that each frame or stream of that peer takes.
    """
    upgrader = swarm.upgrader.muxer_multistream

    async def new_conn(conn: ISecureConn, peer_id: ID) -> Muxer:
        await upgrader.select_transport(conn)
        return Muxer(conn, peer_id, on_fault, partial(cost, peer_id.to_bytes()))

    setattr(upgrader, "new_conn", new_conn)  # noqa: B010  # no public hook exists


class NoDialler:
    """A no-op replacement for py-libp2p's automatic connector.

    That connector dials any known address while connections are below its target. This includes
    addresses from untrusted peers, and members to which we are already connected.
    """

    async def start(self) -> None:
        """Do nothing."""

    async def stop(self) -> None:
        """Do nothing."""

    async def run_background_task(self, nursery: trio.Nursery) -> None:
        """Do nothing."""

    async def maybe_connect(self) -> None:
        """Do nothing."""

    def record_disconnect(self, peer_id: ID) -> None:
        """Do nothing."""


def disable_auto_dial(swarm: Swarm) -> None:
    """Disable automatic dialling, so that only `p2p.transport.links` dials."""
    setattr(swarm, "auto_connector", NoDialler())  # noqa: B010  # no public switch exists


def prefer_newest_connection(swarm: Swarm) -> None:
    """Open every stream on a peer's newest connection.

    A peer connects again when its connection has died, which this side may notice only half a
    minute later. py-libp2p would choose the dead one, because it has more streams.
    """

    def newest(connections: list[INetConn], _peer: ID) -> INetConn:
        return connections[-1]

    setattr(swarm, "_select_connection", newest)  # noqa: B010  # no public strategy does this


def make_identify_passive(host: BasicHost) -> None:
    """Answer identify requests, but send none and accept no pushes.

    Upstream py-libp2p queries every peer in tasks outside any nursery, and lets a peer write
    unbounded data to the address store. Addresses come from signed records instead.
    """
    host.multiselect.handlers.pop(ID_PUSH, None)

    def skip_identify(peer_id: ID, *, reason: str) -> None:
        del peer_id, reason

    setattr(host, "_schedule_identify", skip_identify)  # noqa: B010  # no public hook exists


def isolate_exceptions(
    handler: StreamHandler, on_fault: Callable[[bytes, Reason], None]
) -> StreamHandler:
    """Wrap a handler so that its exception resets the stream and counts against the peer.

    In upstream py-libp2p it would stop the process. A `LocalError`, such as a failure of the
    database, is this node's own and costs the peer nothing.
    """

    async def handle(stream: INetStream) -> None:
        try:
            await handler(stream)
        except RemoteFault as error:
            await reset(stream)
            on_fault(stream.muxed_conn.peer_id.to_bytes(), error.reason)
        except NETWORK_FAULTS:
            await reset(stream)
        except Exception as error:  # noqa: BLE001  # a peer's message must not crash the host
            await reset(stream)
            peer = stream.muxed_conn.peer_id.to_bytes()
            log.warning("p2p_handler_failed", peer=peer_id_text(peer), error=f"{error!r:.200}")
            if not isinstance(error, LocalError):
                on_fault(peer, Reason.MALFORMED)

    return handle


async def reset(stream: INetStream) -> None:
    """Reset a stream, whatever state it is in."""
    with trio.CancelScope(shield=True, deadline=trio.current_time() + 0.5):
        try:
            await stream.reset()
        except NETWORK_FAULTS:
            return


def check_port(host: str, port: int) -> None:
    """Check that the port is free, because py-libp2p silently binds it twice.

    Raises:
        LocalError: the address is in use or cannot be bound.
    """
    if port == 0:
        return
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            problem = "is in use" if error.errno == errno.EADDRINUSE else f"cannot be used: {error}"
            raise LocalError(
                f"the peer-to-peer address {problem}",
                where=f"{host}:{port}",
                remedy="stop the other keeper, or set another port in [p2p] listen",
            ) from error
