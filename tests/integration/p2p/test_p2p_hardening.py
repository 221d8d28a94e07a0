"""Each known weakness of py-libp2p 0.8.1 affects the stock host and not the hardened one.

Each test attacks both. If the stock host survives, that hardening is no longer needed.
"""

import json
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.lowlevel
from libp2p import new_host
from libp2p.abc import INetConn, INetwork
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.exceptions import SwarmException
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from libp2p.peer.peerstore import create_signed_peer_record
from libp2p.pubsub.pb import rpc_pb2
from libp2p.security.insecure.transport import PLAINTEXT_PROTOCOL_ID, InsecureTransport
from multiaddr import Multiaddr  # type: ignore[import-untyped]  # ships no types

from keeper.common.errors import LocalError
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.network.status.reachability import admission_condition
from p2p.identity import peer_id_text
from p2p.port import Limits, StreamProtocol, Topic
from p2p.transport.gossip_control import ENTRIES_MAX
from p2p.transport.hardening import (
    MAX_CONCURRENT_HANDSHAKES,
    NETWORK_FAULTS,
    ConnectionWatch,
    HandshakeSlots,
    NoDialler,
)
from p2p.transport.host import Libp2pNetwork, _close
from p2p.transport.links import LinkDown
from p2p.transport.noise_io import Socket
from p2p.transport.yamux import STREAMS_INBOUND, Muxer
from tests.support.peers.attacker import MESHSUB, Attacker, prefixed, rpc
from tests.support.peers.port_contract import (
    TIMEOUT_S,
    eventually,
    gossiping,
    id_of,
    ids,
    seed_of,
    take,
)
from tests.support.peers.ports import free_ports
from tests.support.peers.stock import attacked, stock
from tests.support.timeouts import fail_after

pytestmark = pytest.mark.libp2p
ROOT = Path(__file__).resolve().parents[3]
VICTIM, ATTACKER = 0, 9


@asynccontextmanager
async def hardened(limits: Limits | None = None) -> AsyncIterator[tuple[Libp2pNetwork, Attacker]]:
    address = f"/ip4/127.0.0.1/tcp/{free_ports(1)[0]}"
    network = Libp2pNetwork(seed_of(VICTIM), address, (), limits)
    network.set_roles(ids(VICTIM), ids(ATTACKER))
    async with background_tasks() as nursery:
        await nursery.start(network.run)
        async with Attacker(seed_of(ATTACKER), address, id_of(VICTIM)).running() as attacker:
            yield network, attacker


def crashes(network: Libp2pNetwork) -> float:
    text = network._metrics.exposition().decode()
    (line,) = [row for row in text.splitlines() if row.startswith("keeper_p2p_restarts_total ")]
    return float(line.split(" ")[1])


async def swarm_of(network: Libp2pNetwork, attacker: Attacker) -> Swarm:
    """Return the victim's swarm, which libp2p hands out with each of its connections."""
    probe = await attacker.connect()
    await eventually(lambda: network.is_connected(attacker.me))
    connection: Any = network.connections(attacker.me)[0]
    await probe.close()
    await eventually(lambda: not network.is_connected(attacker.me))
    return connection.swarm


def drops(network: Libp2pNetwork) -> dict[Reason, int]:
    return dict(network.gate.scores.drops(id_of(ATTACKER)))


STOCK_ERRORS = {
    "garbage_gossip": "DecodeError",
    "bad_key_gossip": "DecodeError",
    "handler_raises": "ValueError: a bug",
    "gossip_before_service": "no attribute '_manager'",
}


@cache
def stock_endings() -> dict[str, Any]:
    command = [sys.executable, "-m", "tests.support.peers.stock"]
    return json.loads(subprocess.check_output(command, cwd=ROOT, timeout=240))


def dies(name: str) -> bool:
    """Return whether stock py-libp2p exits with the error that this input is known to cause."""
    status, errors = stock_endings()[name]
    return status != 0 and STOCK_ERRORS[name] in errors


async def send(attacker: Attacker, protocol: str, raw: bytes) -> None:
    stream = await attacker.stream(protocol)
    await stream.write(raw)


async def garbage(attacker: Attacker) -> None:
    await send(attacker, MESHSUB, prefixed(b"\xff" * 50))


async def bad_key(attacker: Attacker) -> None:
    message = rpc_pb2.Message(
        data=b"x", topicIDs=[Topic.BIDS], from_id=b"\x12\x20" + bytes(32), seqno=bytes(8),
        signature=bytes(64), key=b"\xff" * 20,
    )  # fmt: skip
    await send(attacker, MESHSUB, rpc(rpc_pb2.RPC(publish=[message])))


async def handler_bug(attacker: Attacker) -> None:
    await send(attacker, StreamProtocol.SYNC, b"\0\0\0\1x")


@pytest.mark.parametrize(
    ("attack", "name"),
    [(garbage, "garbage_gossip"), (bad_key, "bad_key_gossip"), (handler_bug, "handler_raises")],
)
async def test_1_peer_input_never_ends_the_process(
    attack: Callable[[Attacker], Awaitable[None]], name: str
) -> None:
    async with hardened() as (network, attacker):

        def handler(_peer: bytes, _frame: bytes) -> bytes:
            raise KeyError("a bug of ours that a peer's bytes found")

        network.serve(StreamProtocol.SYNC, handler)
        await attack(attacker)
        await eventually(lambda: drops(network).get(Reason.MALFORMED))
        assert crashes(network) == 0
        await send(attacker, StreamProtocol.CONSENSUS, b"")
    assert await trio.to_thread.run_sync(dies, name)


class Plain(InsecureTransport):
    """PLAINTEXT with a key pair whose public half is somebody else's."""


async def dial_in_plaintext(address: str, victim: bytes) -> bool:
    keys = create_new_key_pair(seed_of(ATTACKER))
    host = new_host(key_pair=keys, sec_opt={PLAINTEXT_PROTOCOL_ID: Plain(keys)})
    async with host.run([]):
        try:
            with fail_after(5):
                await host.connect(PeerInfo(ID(victim), [Multiaddr(address)]))
        except (*NETWORK_FAULTS, trio.TooSlowError):
            return False
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 1):
                await host.close()
        return True


async def test_2_only_noise_is_negotiated() -> None:
    async with stock() as (_, address, _pubsub):
        assert await dial_in_plaintext(address, id_of(0)), "stock takes unencrypted peers"
    async with hardened() as (network, _):
        assert not await dial_in_plaintext(network.addresses[0], id_of(VICTIM))


async def test_3_a_slot_is_released_when_a_connection_ends() -> None:
    limits = Limits(connections=8, connects_burst=100.0)
    async with hardened(limits) as (network, attacker):
        for _ in range(12):
            await (await attacker.connect()).close()
        await eventually(lambda: not network.is_connected(id_of(ATTACKER)))
        await attacker.connect()
        await eventually(lambda: network.is_connected(id_of(ATTACKER)))
    async with stock() as (host, address, _), attacked(address) as attacker:
        for _ in range(3):
            await (await attacker.connect()).close()
        with trio.move_on_after(2):
            while host.get_network().get_connections():  # noqa: ASYNC110  # stock tells nobody
                await trio.sleep(0.02)
        assert host.get_network()._inbound_limiter.borrowed_tokens == 3, "stock never frees them"


class Ended:
    """A socket that an outsider opened and dropped."""

    def __init__(self) -> None:
        self.reads = 0

    async def read(self, n: int | None = None) -> bytes:
        del n
        self.reads += 1
        return b""

    async def write(self, data: bytes) -> None: ...

    async def close(self) -> None: ...

    def get_remote_address(self) -> tuple[str, int] | None:
        return ("127.0.0.1", 1)


async def test_3_a_closed_socket_is_detected_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    address, receive, reads = Multiaddr("/ip4/127.0.0.1/tcp/1"), Socket._receive, []

    async def counted(self: Socket) -> None:
        reads.append(self)
        await receive(self)

    monkeypatch.setattr(Socket, "_receive", counted)
    async with hardened() as (_, attacker):
        port = int(attacker.address.rpartition("/")[2])
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_eof()  # and hears us
            with fail_after(TIMEOUT_S):
                while await stream.receive_some():
                    pass
    assert len(reads) == 1
    ended = Ended()
    async with stock() as (host, _, _pubsub):
        with pytest.raises(SwarmException):
            await host.get_network().upgrade_inbound_raw_conn(RawConnection(ended, False), address)
    assert ended.reads > 50, "stock asks again and again"


async def test_4_gossip_right_after_the_start_does_no_harm() -> None:
    address = f"/ip4/127.0.0.1/tcp/{free_ports(1)[0]}"
    network = Libp2pNetwork(seed_of(VICTIM), address)
    network.set_roles(ids(VICTIM), ids(ATTACKER))
    async with Attacker(seed_of(ATTACKER), address, id_of(VICTIM)).running() as attacker:

        async def hammer(*, task_status: Any) -> None:
            task_status.started()
            while True:
                try:
                    await send(attacker, MESHSUB, rpc(rpc_pb2.RPC()))
                    return
                except NETWORK_FAULTS:
                    await trio.lowlevel.checkpoint()

        async with background_tasks() as nursery:
            await nursery.start(hammer)
            await nursery.start(network.run)
            await eventually(lambda: network.is_connected(id_of(ATTACKER)))
            assert crashes(network) == 0
    assert await trio.to_thread.run_sync(dies, "gossip_before_service")


async def overrun(attacker: Attacker, protocol: str) -> int:
    stream = await attacker.stream(protocol)
    stream.muxed_stream.send_window = 1 << 30  # as if we had been given room
    sent = 0
    try:
        for _ in range(32):
            await stream.write(bytes(64 * 1024))
            sent += 64 * 1024
    except NETWORK_FAULTS:
        return sent
    return sent


async def test_5_windows_are_enforced() -> None:
    async with hardened() as (network, attacker):
        network.serve(StreamProtocol.SYNC, lambda _peer, _frame: b"")
        await overrun(attacker, StreamProtocol.SYNC)
        await eventually(lambda: drops(network).get(Reason.OVERSIZE))
    streams = []

    async def never_reads(stream: Any) -> None:
        streams.append(stream.muxed_stream)
        await trio.sleep_forever()

    async with stock() as (host, address, _), attacked(address) as attacker:
        host.set_stream_handler(TProtocol("/stock/1"), never_reads)
        sent = await overrun(attacker, "/stock/1")
        buffers = streams[0].conn.stream_buffers
        await eventually(lambda: len(buffers[streams[0].stream_id]) == sent)
        assert sent > 1 << 20, "stock holds whatever it is sent"


async def test_5_streams_are_bounded() -> None:
    async with hardened() as (network, attacker):
        await attacker.connect()
        await eventually(lambda: network.is_connected(attacker.me))
        (connection,) = network.connections(attacker.me)
        muxer = connection.muxed_conn
        assert isinstance(muxer, Muxer)
        attacker_muxer = attacker.connections()[0].muxed_conn
        opened = [await attacker_muxer.open_stream() for _ in range(STREAMS_INBOUND + 8)]
        await eventually(lambda: sum(not one.reset_received for one in opened) <= STREAMS_INBOUND)


async def test_5_connections_of_a_peer_are_bounded() -> None:
    async with hardened() as (network, attacker):
        async with trio.open_nursery() as nursery:
            for _ in range(8):  # all admitted before the first is there
                nursery.start_soon(attacker.connect)
        limit = network.limits.connections_per_peer
        await eventually(lambda: len(network.connections(attacker.me)) <= limit)
        await eventually(lambda: len(attacker.connections()) == limit)


async def test_5_a_peer_banned_during_its_handshake_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with hardened() as (network, attacker):
        monkeypatch.setattr(
            network.gate, "check_handshake", lambda _peer: None
        )  # an earlier answer
        network.set_roles(ids(VICTIM), frozenset())
        monkeypatch.setattr(network.gate, "limits", Limits(followers=0))
        with suppress(*NETWORK_FAULTS):
            await attacker.connect()
        await eventually(lambda: not network.is_connected(attacker.me))
        assert not network.gate.traffic(attacker.me).connected
        assert await attacker.cut_off()


async def test_a_follower_without_a_place_says_why(nursery) -> None:
    listen = "/ip4/127.0.0.1/tcp/0"
    member = Libp2pNetwork(seed_of(0), listen, limits=Limits(followers=0))
    (address,) = await nursery.start(member.run)
    follower = Libp2pNetwork(seed_of(1), listen, (f"{address}/p2p/{peer_id_text(member.me)}",))
    follower.set_roles(ids(0), frozenset())
    await nursery.start(follower.run)
    await eventually(lambda: "places" in admission_condition(follower.peers()).cause)
    member.set_roles(ids(0), ids(1))
    await eventually(lambda: not admission_condition(follower.peers()).cause)


async def test_a_bootstrap_peer_that_has_never_answered_gets_no_row(nursery) -> None:
    absent = f"/ip4/127.0.0.1/tcp/{free_ports(1)[0]}/p2p/{peer_id_text(id_of(1))}"
    network = Libp2pNetwork(seed_of(0), "/ip4/127.0.0.1/tcp/0", (absent,))
    await nursery.start(network.run)
    with pytest.raises(LinkDown, match="no address answers"):
        await network.dial(id_of(1))
    assert network.peers() == ()


async def test_5_half_open_connections_are_bounded_and_fair() -> None:
    half_open = HandshakeSlots(lambda: 0.0)
    honest = half_open.enter("honest", 3)
    scopes = [half_open.enter("busy", 3) for _ in range(MAX_CONCURRENT_HANDSHAKES + 10)]
    assert len(half_open) == MAX_CONCURRENT_HANDSHAKES
    assert not honest.cancel_called
    assert [scope.cancel_called for scope in scopes] == [True] * 11 + [False] * (len(scopes) - 11)
    assert scopes[-1].deadline < trio.current_time() + 10


async def test_5_untrusted_peers_are_evicted_before_keepers() -> None:
    half_open = HandshakeSlots(lambda: 0.0, lambda source: source == "keeper")
    keepers = [half_open.enter("keeper", 3) for _ in range(3)]
    for number in range(10 * MAX_CONCURRENT_HANDSHAKES):
        half_open.enter(f"outsider {number}", 3)
    assert len(half_open) == MAX_CONCURRENT_HANDSHAKES
    assert not any(scope.cancel_called for scope in keepers)


async def test_5_a_port_in_use_is_refused() -> None:
    async with hardened() as (network, _):
        again = Libp2pNetwork(seed_of(1), network.addresses[0])
        with pytest.raises(LocalError, match="in use"), fail_after(TIMEOUT_S):
            await again.run()


async def linked_pair(nursery: trio.Nursery) -> list[Libp2pNetwork]:
    addresses = [f"/ip4/127.0.0.1/tcp/{port}" for port in free_ports(2)]
    known = (f"{addresses[0]}/p2p/{peer_id_text(id_of(0))}",)
    nodes = [Libp2pNetwork(seed_of(i), addresses[i], known if i else ()) for i in range(2)]
    for node in nodes:
        node.set_roles(ids(0, 1), frozenset())
        await nursery.start(node.run)
    await eventually(lambda: all(node.is_linked(id_of(1 - i)) for i, node in enumerate(nodes)))
    return nodes


async def test_6_frames_of_two_senders_do_not_interleave(nursery) -> None:
    nodes = await linked_pair(nursery)

    async def say(letter: bytes) -> None:
        for _ in range(8):
            nodes[0].send(id_of(1), letter * 200_000)
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as senders:
        senders.start_soon(say, b"a")
        senders.start_soon(say, b"b")
    items = await take(nodes[1], 16)
    assert all(len(set(item.frame)) == 1 for item in items)


async def test_8_a_failed_dial_is_tried_again_at_once() -> None:
    ports = free_ports(2)
    addresses = [f"/ip4/127.0.0.1/tcp/{port}" for port in ports]
    known = (f"{addresses[1]}/p2p/{peer_id_text(id_of(1))}",)
    dialler = Libp2pNetwork(seed_of(0), addresses[0], known)
    listener = Libp2pNetwork(seed_of(1), addresses[1])
    for network in (dialler, listener):
        network.set_roles(ids(0, 1), frozenset())
    host = new_host(key_pair=create_new_key_pair(seed_of(ATTACKER)))
    peer = PeerInfo(ID(id_of(1)), [Multiaddr(addresses[1])])
    async with trio.open_nursery() as nursery, host.run([]):
        await nursery.start(dialler.run)
        with pytest.raises(SwarmException):
            await host.connect(peer)
        await nursery.start(listener.run)
        await eventually(lambda: dialler.is_linked(id_of(1)))
        with pytest.raises(SwarmException, match="negative cache"):
            await host.connect(peer)
        await host.close()
        nursery.cancel_scope.cancel()


async def test_9_a_burst_of_gossip_arrives_whole(nursery) -> None:
    nodes = await linked_pair(nursery)
    await gossiping(nodes[1], nodes[0])
    for number in range(200):
        nodes[1].publish(Topic.BIDS, number.to_bytes(2, "big"))
    items = await take(nodes[0], 200)  # stock loses all beyond 16
    assert len({item.frame for item in items}) == 200


async def test_10_dialling_has_no_needless_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    async with hardened() as (network, _):
        host = new_host(key_pair=create_new_key_pair(seed_of(ATTACKER)))
        peer = PeerInfo(ID(id_of(VICTIM)), [Multiaddr(network.addresses[0])])
        async with host.run([]):
            began = trio.current_time()
            with trio.move_on_after(5):
                await host.connect(peer)
            assert trio.current_time() - began >= 0.25, "stock waits even when the first answers"
            await host.close()

        async def connect(_self: BasicHost, _peer: PeerInfo) -> None:
            raise AssertionError("a dial of ours went the slow way")

        monkeypatch.setattr(BasicHost, "connect", connect)
        known = (f"{network.addresses[0]}/p2p/{peer_id_text(id_of(VICTIM))}",)
        dialler = Libp2pNetwork(seed_of(ATTACKER), "/ip4/127.0.0.1/tcp/0", known)
        dialler.set_roles(ids(VICTIM), frozenset())
        async with background_tasks() as nursery:
            await nursery.start(dialler.run)
            await eventually(lambda: dialler.is_connected(id_of(VICTIM)))


async def test_11_identify_is_answered_but_never_trusted() -> None:
    async with hardened() as (network, attacker):
        await attacker.connect()
        with pytest.raises(NETWORK_FAULTS):
            await attacker.stream("/ipfs/id/push/1.0.0")
        stream = await attacker.stream("/ipfs/id/1.0.0")
        assert await stream.read(10)
        assert crashes(network) == 0


class HeldOpen(ConnectionWatch):
    """Delays every disconnect notification until an event is set."""

    def __init__(self, happened: trio.Event) -> None:
        super().__init__(lambda _peer: None)
        self._happened = happened

    async def disconnected(self, network: INetwork, conn: INetConn) -> None:
        await self._happened.wait()


async def comes_back_while_closed(
    swarm: INetwork, attacker: Attacker, close: Callable[[], Awaitable[None]]
) -> int:
    """Return how many connections a host knows of a peer that came back during `close`."""
    back = trio.Event()
    await attacker.connect()
    await eventually(lambda: len(swarm.get_connections(ID(attacker.me))))
    swarm.register_notifee(HeldOpen(back))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(close)
        assert await attacker.cut_off()
        await attacker.connect()
        await eventually(lambda: len(swarm.get_connections(ID(attacker.me))))
        back.set()
    return len(swarm.get_connections(ID(attacker.me)))


async def test_12_a_peer_that_reconnects_during_a_disconnect_is_kept() -> None:
    peer = id_of(ATTACKER)
    async with hardened() as (network, attacker):
        swarm = await swarm_of(network, attacker)
        connections = network.connections
        known = await comes_back_while_closed(swarm, attacker, lambda: _close(connections(peer)))
        assert known == 1
        assert network.is_connected(peer)
        network.close_soon(connections(peer))
        assert await attacker.cut_off()
    async with stock() as (host, address, _), attacked(address) as attacker:
        swarm = host.get_network()
        known = await comes_back_while_closed(swarm, attacker, lambda: host.disconnect(ID(peer)))
        assert known == 0, "stock keeps the connection and forgets it"
        assert attacker.connections()


OUTSIDER = 8


async def announce_addresses(attacker: Attacker, address: str) -> None:
    """Tell a host where others can be dialled: by a record, and by a prune that names a peer."""
    own = create_signed_peer_record(
        ID(attacker.me), [Multiaddr(address)], create_new_key_pair(attacker.seed).private_key
    ).marshal_envelope()
    outsider = create_new_key_pair(seed_of(OUTSIDER))
    other = create_signed_peer_record(
        ID(id_of(OUTSIDER)), [Multiaddr(address)], outsider.private_key
    ).marshal_envelope()
    announcement = rpc_pb2.RPC(senderRecord=own)
    prune = announcement.control.prune.add(topicID=Topic.BIDS, backoff=1)
    prune.peers.add(peerID=id_of(OUTSIDER), signedPeerRecord=other)
    stream = await attacker.stream(MESHSUB)
    await stream.write(rpc(announcement))
    flood = rpc_pb2.RPC()
    for _ in range(ENTRIES_MAX + 1):
        flood.control.graft.add(topicID=Topic.BIDS)
    await stream.write(rpc(flood))  # refused, after what came before was handled


async def test_13_addresses_from_untrusted_peers_are_not_dialled(nursery) -> None:
    dialled = trio.Event()

    async def trap(stream: trio.SocketStream) -> None:
        dialled.set()
        await stream.aclose()

    listeners = await nursery.start(partial(trio.serve_tcp, trap, 0, host="127.0.0.1"))
    trap_address = f"/ip4/127.0.0.1/tcp/{listeners[0].socket.getsockname()[1]}"
    async with hardened() as (network, attacker):
        swarm = await swarm_of(network, attacker)
        await announce_addresses(attacker, trap_address)
        await eventually(lambda: drops(network).get(Reason.OVERSIZE))
        known = set(swarm.peerstore.peer_ids())
        assert known == {ID(network.me)}
        assert isinstance(swarm.auto_connector, NoDialler)
    assert not dialled.is_set()
    async with stock() as (host, address, _), attacked(address) as attacker:
        await announce_addresses(attacker, trap_address)
        with fail_after(TIMEOUT_S):
            await dialled.wait()
        assert ID(attacker.me) in host.get_peerstore().peer_ids(), "and will dial it too"


async def test_14_gossip_passes_both_ways_with_the_librarys_router() -> None:
    network = Libp2pNetwork(seed_of(1), "/ip4/127.0.0.1/tcp/0")
    network.set_roles(ids(1), ids(0))
    async with trio.open_nursery() as nursery, stock() as (host, _, pubsub):
        await nursery.start(network.run)
        subscription = await pubsub.subscribe(Topic.BIDS)
        await host.get_network().dial_addr(Multiaddr(network.addresses[0]), ID(network.me))
        await eventually(lambda: pubsub.router.mesh[Topic.BIDS] and pubsub.peers)
        network.publish(Topic.BIDS, b"ours")
        with fail_after(TIMEOUT_S):
            assert (await subscription.get()).data == b"ours"
        await pubsub.publish(Topic.BIDS, b"theirs")
        assert [item.frame for item in await take(network, 1)] == [b"theirs"]
        await host.close()
        nursery.cancel_scope.cancel()
