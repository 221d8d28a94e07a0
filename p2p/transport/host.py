"""Run the real network: libp2p over TCP, with Noise encryption and yamux stream multiplexing.

    run ─► supervisor ─► handlers first, then listen ─┬─ links      one task per member (links.py)
             ▲ restart, 0.2 … 5 s                     ├─ gossip     one stream per peer (gossip.py)
             └── a crash inside ◄─────────────────────┼─ exchange   addresses (p2p.addresses)
                                                      └─ saver      scores and addresses to disk

A crash in the library does not stop the keeper: it is counted and the host restarts.

`Gate`, the connection gater, applies admission and rate limits. `Relaying` forwards frames through
a third member if two members have no direct connection, and connection reports tell it where it can
forward. In a dial-back, a peer checks this host's port.
"""

import logging
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import structlog
import trio
from libp2p import new_host
from libp2p.abc import IHost, INetConn, INetStream
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from multiaddr import Multiaddr  # type: ignore[import-untyped]  # ships no types

from keeper.common.errors import LocalError, RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.units import Instant
from p2p.address_store import StoredAddresses
from p2p.addresses import AddressBook, AddressRecord, make_record, pack_records, unpack_records
from p2p.gater import Gate, ScoreStore
from p2p.identity import peer_id_of, peer_id_text
from p2p.port import Handler, Limits, PeerView, Role, StreamProtocol, Topic, check_size
from p2p.scoring import Reject, Verdict
from p2p.transport import dialback
from p2p.transport.gossip import PROTOCOLS, Gossip
from p2p.transport.hardening import (
    NETWORK_FAULTS,
    ConnectionWatch,
    GatedNoise,
    HandshakeSlots,
    check_port,
    disable_auto_dial,
    install_muxer,
    isolate_exceptions,
    limit_inbound_handshakes,
    make_identify_passive,
    prefer_newest_connection,
)
from p2p.transport.links import Link, LinkDown, serve_link
from p2p.transport.multiaddrs import endpoint, read_address, resolve
from p2p.transport.relaying import Relaying
from p2p.transport.request_response import RequestServer, protocol_proposal, send_request
from p2p.transport.yamux import Muxer

log = structlog.get_logger(__name__)

EXCHANGE_S = 60.0
"""Interval between address exchanges with a linked peer. The first happens when it connects."""
EXCHANGE_FIRST_S = 1.0
"""The interval while some member's address is unknown."""
EXCHANGE_MISSING_S = 5.0
"""The interval while some member has no link, since its address may have changed."""
DIAL_TIMEOUT_S = 3.0
"""Timeout of one name lookup, and of one dial."""
SAVE_S = 10.0
STALL_CHECK_S = 0.5
"""Interval between calls of `Gate.record_alive`, which detects stalls of this process."""
RESTART_S, RESTART_MAX_S = 0.2, 5.0
STABLE_RUN_S = 60
"""A run that lasted longer than this resets the backoff between restarts."""
CLOSE_TIMEOUT_S = 2.0


class Libp2pNetwork:
    """Implements `p2p.port.Network` on py-libp2p.

    Invariants: no stream or muxer exists for a peer that `Gate.refusal_reason` refused; every task
    lives in the nursery of `run`.
    """

    def __init__(
        self,
        seed: bytes,
        listen: str,
        known: tuple[str, ...] = (),
        limits: Limits | None = None,
        metrics: Metrics | None = None,
        score_store: ScoreStore | None = None,
        announce: tuple[str, ...] = (),
        address_store: StoredAddresses | None = None,
    ) -> None:
        """Create a host; nothing starts before `run`.

        Args:
            seed: the 32-byte Ed25519 identity seed.
            listen: multiaddr to listen on, like `/ip4/127.0.0.1/tcp/4001`; port 0 picks one.
            known: bootstrap addresses with their peer, like `/dns4/…/tcp/…/p2p/12D3KooW…`.
            limits: bounds on peers.
            metrics: this node's metrics.
            score_store: persistent storage for peer scores.
            announce: addresses to advertise instead of the listening one.
            address_store: persistent storage for peers' address records.

        Raises:
            LocalError: an address cannot be read.
        """
        self.me = peer_id_of(seed)
        for address in announce:
            endpoint(address)
        self._seed, self._listen, self._announce = seed, listen, announce
        self.limits = limits or Limits()
        self._metrics = metrics or Metrics()
        started, unix = time.monotonic(), time.time()
        self.gate = Gate(
            self.me,
            self.limits,
            self._metrics,
            lambda: unix + time.monotonic() - started,
            self._on_ban,
            score_store,
        )
        self.inbox = self.gate.inbox
        self._address_store = address_store
        saved = address_store.load() if address_store else ()
        self.address_book = AddressBook(map(read_address, known), saved)
        self._request_server = RequestServer(self.gate)
        self._request_server.serve(StreamProtocol.PEERS, self._on_address_records)
        self._request_server.serve(StreamProtocol.DIAL_BACK, self._dial_back)
        self._relaying = Relaying(seed, self.gate, self._link, self._metrics)
        self._links: dict[bytes, tuple[Link, trio.CancelScope]] = {}
        self._gossip = Gossip(
            seed, self.gate, self._metrics, self._open_gossip, self._relaying.state.lacks_connection
        )
        self._roles_changed = trio.Event()
        self._exchange_due = trio.Event()
        self._close_queue: trio.MemorySendChannel[Sequence[INetConn]] | None = None
        self._connection_waiters: dict[bytes, trio.Event] = {}
        self._answered: set[bytes] = set()
        """The peers that have completed a handshake in the running dial."""
        self._host: IHost | None = None
        self.addresses: tuple[str, ...] = ()
        self._crashes = self._metrics.counter(
            "keeper_p2p_restarts_total", "Times the peer-to-peer host crashed and started again."
        )

    # lifecycle

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Carry traffic until cancelled; restarts the host if the library crashes.

        Raises:
            LocalError: the listening address cannot be used (first start only).
        """
        # The library warns on every failed dial. Our own logs and metrics report the outcome.
        logging.getLogger("libp2p").setLevel(logging.CRITICAL)
        wait, started = RESTART_S, False

        class ReportStartOnce:
            def started(self, value: object = None) -> None:
                nonlocal started
                if not started:
                    started = True
                    task_status.started(value)

        while True:
            run_started_at = trio.current_time()
            try:
                await self._run_once(ReportStartOnce())
            except (Exception, BaseExceptionGroup) as error:
                non_errors = isinstance(error, BaseExceptionGroup) and error.split(Exception)[1]
                if non_errors or not started:
                    raise
                self._crashes.inc()
                log.warning("p2p_host_crashed", error=repr(error))
            if trio.current_time() - run_started_at > STABLE_RUN_S:
                wait = RESTART_S
            await trio.sleep(wait)
            wait = min(2 * wait, RESTART_MAX_S)

    async def _run_once(self, task_status: Any) -> None:
        async with self._running_host() as host, trio.open_nursery() as nursery:
            sender, receiver = trio.open_memory_channel[Sequence[INetConn]](256)
            self._host, self._close_queue = host, sender
            try:
                await nursery.start(self._close_queued, receiver)
                nursery.start_soon(self._gossip.run)
                nursery.start_soon(self._maintain_links)
                nursery.start_soon(self._save_periodically)
                nursery.start_soon(self._record_alive)
                task_status.started(self.addresses)
                await trio.sleep_forever()
            finally:
                self._host = self._close_queue = None
                self._links.clear()
                self._save(self.address_book.records_to_save(self.gate.committee))

    @asynccontextmanager
    async def _running_host(self) -> AsyncIterator[IHost]:
        host_text, port = endpoint(self._listen)
        check_port(host_text, port)
        host = self._new_host()
        swarm = host.get_network()
        assert isinstance(swarm, Swarm)
        assert isinstance(host, BasicHost)
        swarm.retry_config = RetryConfig(max_retries=0)  # links have their own backoff
        swarm.register_notifee(ConnectionWatch(self._connection_changed))
        half_open = HandshakeSlots(self.gate.clock, self.address_book.is_known_host)
        limit_inbound_handshakes(swarm, half_open, self.gate.count_denied)
        install_muxer(swarm, self._on_fault, self.gate.cost)
        disable_auto_dial(swarm)
        prefer_newest_connection(swarm)
        make_identify_passive(host)
        for version in PROTOCOLS:
            host.set_stream_handler(
                TProtocol(version), isolate_exceptions(self._gossip.read, self._on_fault)
            )
        host.set_stream_handler(
            TProtocol(StreamProtocol.CONSENSUS),
            isolate_exceptions(self._serve_link, self._on_fault),
        )
        for protocol in set(StreamProtocol) - {StreamProtocol.CONSENSUS}:
            answer = partial(self._request_server.handle, protocol)
            host.set_stream_handler(TProtocol(protocol), isolate_exceptions(answer, self._on_fault))
        swarm.set_stream_handler(isolate_exceptions(swarm.common_stream_handler, self._on_fault))
        async with host.run([]):
            if not await swarm.listen(Multiaddr(self._listen)):
                raise LocalError(
                    "cannot listen for peers", where=self._listen, remedy="check [p2p] listen"
                )
            self.addresses = self._announce or tuple(
                str(address).split("/p2p/")[0] for address in host.get_transport_addrs()
            )
            self._sign_own_record()
            try:
                yield host
            finally:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + CLOSE_TIMEOUT_S):
                    await host.close()

    def _new_host(self) -> IHost:
        keys = create_new_key_pair(self._seed)
        limits = self.limits
        config = ConnectionConfig(
            min_connections=0,
            low_watermark=0,
            high_watermark=limits.connections,
            max_connections=limits.connections,
            max_connections_per_peer=limits.connections_per_peer,
            inbound_stream_protocol_negotiation_timeout=limits.request_read_s,
            outbound_stream_protocol_negotiation_timeout=limits.request_read_s,
        )
        return new_host(
            key_pair=keys,
            listen_addrs=[Multiaddr(self._listen)],
            sec_opt={NOISE: GatedNoise(keys, self.gate.check_handshake, self._on_answer)},
            muxer_opt={TProtocol(YAMUX): Muxer},
            connection_config=config,
        )

    def _sign_own_record(self, after: int = 0) -> None:
        counter = max(time.time_ns(), after + 1)
        self.address_book.learn(make_record(self._seed, self.me, counter, self.addresses))

    async def _save_periodically(self) -> None:
        while True:
            await aligned_sleep(SAVE_S)
            records = self.address_book.records_to_save(self.gate.committee)
            await trio.to_thread.run_sync(self._save, records)

    def _save(self, records: Sequence[AddressRecord]) -> None:
        if self._address_store is not None:
            self._address_store.save([record for record in records if record.peer != self.me])
        self.gate.save()

    async def _record_alive(self) -> None:
        while True:
            self.gate.record_alive()
            await aligned_sleep(STALL_CHECK_S)

    # admission

    def set_roles(self, committee: frozenset[bytes], bonded: frozenset[bytes]) -> None:
        """Set the peers' roles. A peer that is removed is disconnected immediately.

        Repeating a call with the same sets has no effect.
        """
        before = self.gate.committee, self.gate.bonded
        for peer in self.gate.set_roles(committee, bonded):
            self._disconnect(peer)
        if before == (self.gate.committee, self.gate.bonded):
            return
        self.address_book.retain(self.gate.committee | self.gate.bonded | {self.me})
        self._relaying.state.retain(self.gate.committee)
        self._report_connections()
        self._roles_changed.set()
        exchange_due, self._exchange_due = self._exchange_due, trio.Event()
        exchange_due.set()

    def _on_ban(self, peer: bytes, reason: Reason) -> None:
        log.warning("peer_cut_off", peer=peer_id_text(peer), reason=reason.value)
        self._disconnect(peer)

    def _on_fault(self, peer: bytes, reason: Reason) -> None:
        self.gate.report(peer, Reject(reason))

    def _disconnect(self, peer: bytes) -> None:
        self.close_soon(self.connections(peer))

    def close_soon(self, connections: Sequence[INetConn]) -> None:
        """Close connections in the background."""
        if self._close_queue is not None and connections:
            try:
                self._close_queue.send_nowait(connections)
            except trio.WouldBlock:
                peer = connections[0].muxed_conn.peer_id.to_bytes()
                log.warning("too_many_hang_ups", peer=peer_id_text(peer))

    async def _close_queued(
        self, due: trio.MemoryReceiveChannel[Sequence[INetConn]], *, task_status: Any
    ) -> None:
        async with trio.open_nursery() as nursery:
            task_status.started()
            async for connections in due:
                nursery.start_soon(_close, connections)

    def connections(self, peer: bytes) -> Sequence[INetConn]:
        """Return the live connections of a peer, oldest first."""
        return [] if self._host is None else self._host.get_network().get_connections(ID(peer))

    # consensus streams

    def send(self, peer: bytes, frame: bytes) -> None:
        """Queue a consensus frame. A full queue drops its oldest frame."""
        check_size(len(frame), self.limits.frame_bytes)
        link = self._link(peer)
        if link is None or peer not in self.gate.committee:
            return
        if link.up:
            link.put(frame)
        else:
            self._relaying.send(peer, frame)

    def _link(self, peer: bytes) -> Link | None:
        entry = self._links.get(peer)
        return None if entry is None else entry[0]

    def _report_connections(self) -> None:
        report = self._relaying.report()
        for link, _ in self._links.values():
            link.report_connections(report)

    def broadcast(self, frame: bytes) -> None:
        """Queue a frame to every other committee member."""
        for peer in sorted(self.gate.committee):
            self.send(peer, frame)

    async def _serve_link(self, stream: INetStream) -> None:
        await serve_link(stream, self.gate, self._on_frame, self._relaying.on_frame)

    def _on_frame(self, peer: bytes, body: bytes) -> bool:
        if self.gate.role(peer) is not Role.COMMITTEE:
            self.gate.report(peer, self.gate.not_a_member(peer))
            return self.gate.admit_message(peer, len(body), self.limits.frame_bytes)
        now = Instant(trio.current_time())
        return self.gate.admit_frame(
            peer, StreamProtocol.CONSENSUS, body, now, self.limits.frame_bytes
        )

    def _link_peers(self) -> frozenset[bytes]:
        members = self.gate.committee or self.address_book.saved_peers()
        return (members | frozenset(self.address_book.bootstrap())) - {self.me}

    async def _maintain_links(self) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                self._roles_changed = trio.Event()
                link_peers = self._link_peers()
                for peer in sorted(self._links.keys() - link_peers):
                    self._links.pop(peer)[1].cancel()
                    self._connection_waiters.pop(peer, None)
                for peer in sorted(link_peers - self._links.keys()):
                    link, scope = Link(peer, self.gate, self.limits), trio.CancelScope()
                    self._links[peer] = (link, scope)
                    nursery.start_soon(self._maintain_link, link, scope)
                self._report_connections()
                await self._roles_changed.wait()

    async def _maintain_link(self, link: Link, scope: trio.CancelScope) -> None:
        with scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._exchange_addresses, link)
                await link.maintain(self, self._dials_first(link.peer))

    def _dials_first(self, peer: bytes) -> bool:
        # Of two members, the lower peer id dials first. A non-member may never dial us.
        return peer not in self.gate.committee or self.me < peer

    def is_linked(self, peer: bytes) -> bool:
        """Return whether our link to a peer is up."""
        entry = self._links.get(peer)
        return entry is not None and entry[0].up

    def is_connected(self, peer: bytes) -> bool:
        """Return whether a live connection exists."""
        return bool(self.connections(peer))

    def _connection_changed(self, peer: bytes) -> None:
        connections = self.connections(peer)
        # several may have been admitted at once, or admitted before the peer was banned
        refused = bool(connections) and self.gate.refusal_reason(peer) is not None
        self.close_soon(
            connections if refused else connections[: -self.limits.connections_per_peer]
        )
        up = bool(connections) and not refused
        self.gate.set_connected(peer, up)
        self._gossip.set_connection(peer, connections[-1] if up else None)
        if not up:
            self._relaying.state.disconnected(peer)
        if self.gate.role(peer) is not Role.FOLLOWER:
            self._report_connections()
        if up and peer in self._connection_waiters:
            self._connection_waiters.pop(peer).set()
        if up:
            self._redial(peer)

    def _redial(self, peer: bytes) -> None:
        entry = self._links.get(peer)
        if entry is not None:
            entry[0].redial()

    async def wait_connected(self, peer: bytes) -> None:
        """Return once a live connection exists."""
        if not self.is_connected(peer):
            await self._connection_waiters.setdefault(peer, trio.Event()).wait()

    async def dial(self, peer: bytes) -> None:
        """Connect to a peer at any of its addresses.

        Raises:
            LinkDown: none of them answered as that peer.
        """
        if self._host is None:
            raise LinkDown("not running")
        swarm = self._host.get_network()
        assert isinstance(swarm, Swarm)
        self._answered.discard(peer)
        for address in self.address_book.addresses(peer):
            targets: tuple[str, ...] = ()
            with trio.move_on_after(DIAL_TIMEOUT_S):
                targets = await resolve(address)
            self.address_book.set_resolved(address, targets)
            for target in targets:
                try:
                    # `host.connect` would wait 250 ms, and block a peer for 60 s after one failure
                    with trio.fail_after(DIAL_TIMEOUT_S):
                        await swarm.dial_addr(Multiaddr(target), ID(peer))
                except NETWORK_FAULTS:
                    continue
                self.gate.record_dial(peer, turned_away=False)
                return
        self.gate.record_dial(peer, turned_away=peer in self._answered)
        raise LinkDown("no address answers")

    def _on_answer(self, peer: bytes) -> Reason | None:
        """Note a dial's completed handshake, and return why this node refuses that peer."""
        if (reason := self.gate.refusal_reason(peer)) is None:
            self._answered.add(peer)
        return reason

    async def open_link(self, peer: bytes) -> INetStream:
        """Open a consensus stream."""
        return await self._open(peer, StreamProtocol.CONSENSUS)

    async def _open(self, peer: bytes, *protocols: str) -> INetStream:
        """Open a stream, and negotiate one of the protocols, if any are given."""
        if self._host is None or not self.is_connected(peer):
            raise LinkDown("not connected")
        if not protocols:
            return await self._host.get_network().new_stream(ID(peer))
        return await self._host.new_stream(
            ID(peer), [TProtocol(protocol) for protocol in protocols]
        )

    # gossip

    def publish(
        self, topic: Topic, frame: bytes, already_have: frozenset[bytes] = frozenset()
    ) -> None:
        """Queue a frame on a topic; it is sent at the gossip rate limit."""
        check_size(len(frame), self.limits.gossip_bytes)
        if already_have and already_have.issuperset(self.gate.connected_peers()):
            return
        self._gossip.publish(topic.value, frame, already_have)

    async def _open_gossip(self, peer: bytes) -> INetStream:
        return await self._open(peer, *PROTOCOLS)

    # requests

    async def request(self, peer: bytes, protocol: StreamProtocol, frame: bytes) -> bytes:
        """Return a peer's response; the deadline is the caller's cancel scope.

        Raises:
            RemoteFault: the peer refused, violated the protocol, or disconnected.
        """
        # Every keeper serves SYNC, and a follower's bid waits for the response.
        proposal = protocol_proposal(protocol) if protocol is StreamProtocol.SYNC else b""
        try:
            stream = await (self._open(peer) if proposal else self._open(peer, protocol))
        except (LinkDown, *NETWORK_FAULTS) as error:
            raise RemoteFault(peer_id_text(peer), Reason.UNREACHABLE, repr(error)) from error
        try:
            return await send_request(stream, peer, frame, self.limits.response_bytes, proposal)
        except RemoteFault as fault:
            if fault.reason is Reason.OVERSIZE:
                self.gate.report(peer, Reject(fault.reason))
            raise

    def serve(self, protocol: StreamProtocol, handler: Handler) -> None:
        """Set the handler of a request protocol."""
        self._request_server.serve(protocol, handler)

    # addresses

    def announce(self, addresses: tuple[str, ...]) -> None:
        """Publish other addresses for this host, and send them to every linked peer."""
        self._announce = self.addresses = addresses
        self._sign_own_record(self.address_book.counter(self.me))
        exchange_due, self._exchange_due = self._exchange_due, trio.Event()
        exchange_due.set()

    async def _dial_back(self, peer: bytes, request: bytes) -> bytes:
        for connection in reversed(self.connections(peer)):
            muxer = connection.muxed_conn
            if isinstance(muxer, Muxer) and (remote := muxer.get_remote_address()):
                return await dialback.answer(peer, remote[0], request)
        return b""

    def _on_address_records(self, peer: bytes, frame: bytes) -> bytes:
        self._learn_addresses(peer, frame)
        return pack_records(self.address_book.records())

    def _learn_addresses(self, source: bytes, frame: bytes) -> None:
        keepers = self.gate.committee | self.gate.bonded
        try:
            for record in unpack_records(frame):
                if record.peer == self.me and self.address_book.learn(record):
                    self._sign_own_record(record.counter)  # from an earlier run with a fast clock
                elif record.peer in keepers and self.address_book.learn(record):
                    self.gate.traffic(record.peer).addresses = record.addresses
                    self._redial(record.peer)
        except ValueError as error:
            raise RemoteFault(peer_id_text(source), Reason.MALFORMED, str(error)) from error

    def _knows_committee(self) -> bool:
        """Return whether an address of every member is known."""
        members = self.gate.committee - {self.me}
        return bool(members) and all(self.address_book.addresses(peer) for peer in members)

    async def _exchange_addresses(self, link: Link) -> None:
        while True:
            await link.went_up.wait()
            own_records = pack_records(
                record for record in self.address_book.records() if record.peer == self.me
            )
            try:
                with trio.move_on_after(self.limits.request_read_s):
                    self._learn_addresses(
                        link.peer, await self.request(link.peer, StreamProtocol.PEERS, own_records)
                    )
            except RemoteFault as fault:
                if fault.reason is Reason.MALFORMED:
                    self.gate.report(link.peer, Reject(fault.reason))
            pause = EXCHANGE_S if self._knows_committee() else EXCHANGE_FIRST_S
            exchange_due = self._exchange_due  # set for new members, and for a new address of ours
            with trio.move_on_after(pause):
                while not exchange_due.is_set():
                    with trio.move_on_after(EXCHANGE_MISSING_S):
                        await exchange_due.wait()
                    if not all(map(self.is_linked, self.gate.committee)):
                        break

    # peer scores and statistics

    def report(self, peer: bytes, verdict: Verdict) -> None:
        """Record the verdict on a peer's frame."""
        self.gate.report(peer, verdict)

    def record_lateness(self, peer: bytes, seconds: float) -> None:
        """Record how late a peer's vote arrived."""
        self.gate.record_lateness(peer, seconds)

    def peers(self) -> tuple[PeerView, ...]:
        """Return one row per peer known."""
        return tuple(
            replace(
                row,
                addresses=self.address_book.addresses(row.peer),
                relayed=row.role is Role.COMMITTEE
                and not row.connected
                and bool(self._relaying.routes(row.peer)),
            )
            for row in self.gate.peers()
        )


async def _close(connections: Sequence[INetConn]) -> None:
    # py-libp2p's `disconnect` would lose track of connections that the peer opens meanwhile.
    for connection in connections:
        with trio.move_on_after(CLOSE_TIMEOUT_S):
            try:
                await connection.close()
            except NETWORK_FAULTS:
                continue
