"""Real hosts on loopback, of which some cannot be dialled."""

from contextlib import asynccontextmanager

import trio

from p2p.identity import peer_id_of, peer_id_text
from p2p.port import StreamProtocol, Topic
from p2p.transport import dialback
from p2p.transport.host import Libp2pNetwork
from p2p.transport.links import LinkDown
from p2p.transport.multiaddrs import endpoint

SEEDS = sorted((bytes([number]) * 32 for number in (1, 2, 3)), key=peer_id_of)
PEERS = frozenset(map(peer_id_of, SEEDS))
ANY = "/ip4/127.0.0.1/tcp/0"


@asynccontextmanager
async def hosts(kind=Libp2pNetwork):
    """Run one public host, and two that announce an address at which nothing listens."""
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            public = kind(SEEDS[0], ANY)
            public.set_roles(PEERS, PEERS)
            (address,) = await nursery.start(public.run)
            known = (f"{address}/p2p/{peer_id_text(public.me)}",)
            hidden = [Libp2pNetwork(seed, ANY, known, announce=(ANY,)) for seed in SEEDS[1:]]
            for host in hidden:
                host.set_roles(PEERS, PEERS)
                await nursery.start(host.run)
            yield public, *hidden
            nursery.cancel_scope.cancel()


async def arrival(host, send):
    while True:
        send()
        with trio.move_on_after(0.2):
            return await host.inbox.receive()


async def test_frames_and_gossip_pass_between_two_hosts_that_cannot_dial_each_other():
    async with hosts() as (public, left, right):
        item = await arrival(right, lambda: left.send(right.me, b"vote"))
        assert (item.peer, item.protocol, item.frame) == (
            left.me,
            StreamProtocol.CONSENSUS,
            b"vote",
        )
        assert public.inbox.receive_nowait() is None
        (row,) = [row for row in left.peers() if row.peer == right.me]
        assert (row.connected, row.relayed) == (False, True)
        item = await arrival(left, lambda: right.publish(Topic.BIDS, b"bid"))
        assert (item.peer, item.frame) == (right.me, b"bid")


class FailingDials(Libp2pNetwork):
    """Every dial fails just after the peer's own connection has come in."""

    closed = 0

    async def dial(self, peer):
        await self.wait_connected(peer)
        raise LinkDown("timed out")

    def close_soon(self, connections):
        self.closed += len(connections)
        super().close_soon(connections)


async def test_a_failed_dial_closes_no_connection():
    async with hosts(FailingDials) as (public, left, _):
        await arrival(left, lambda: public.send(left.me, b"vote"))
        assert public.closed == 0


async def test_a_peer_dials_back_only_to_a_port_that_speaks_libp2p():
    async with hosts() as (public, left, _):
        await arrival(public, lambda: left.send(public.me, b"vote"))
        _, port = endpoint(public.addresses[0])
        assert await dialback.ask(public, left.me, port) == dialback.DialBack(
            left.me, "127.0.0.1", reached=True
        )
        with trio.socket.socket() as unused:
            await unused.bind(("127.0.0.1", 0))
            answer = await dialback.ask(public, left.me, unused.getsockname()[1])
        assert not answer.reached
