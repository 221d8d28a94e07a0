"""Hosts connect again: beside a dead connection, and after a restart without a bootstrap peer."""

from contextlib import closing, suppress
from functools import partial

import pytest
import trio

from keeper.common.storage.store import Store
from p2p.address_store import StoredAddresses
from p2p.identity import peer_id_text
from p2p.port import StreamProtocol, Topic
from p2p.transport import yamux
from p2p.transport.host import Libp2pNetwork
from tests.support.peers.port_contract import TIMEOUT_S, eventually, id_of, ids, seed_of, take
from tests.support.peers.ports import free_ports
from tests.support.timeouts import fail_after

pytestmark = pytest.mark.libp2p


class Nat:
    """Forwards connections to a port, and can silence the open ones without closing them."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._generation = 0

    def silence(self) -> None:
        self._generation += 1

    async def forward(self, near: trio.SocketStream) -> None:
        generation = self._generation

        async def copy(source: trio.SocketStream, sink: trio.SocketStream) -> None:
            with suppress(trio.BrokenResourceError):
                async for data in source:
                    if generation == self._generation:
                        await sink.send_all(data)

        far = await trio.open_tcp_stream("127.0.0.1", self._port)
        async with far, trio.open_nursery() as nursery:
            nursery.start_soon(copy, near, far)
            nursery.start_soon(copy, far, near)
            await trio.sleep_forever()


async def test_gossip_and_requests_move_to_the_new_connection(monkeypatch) -> None:
    monkeypatch.setattr(yamux, "IDLE_S", 3600.0)  # the dead connection never times out
    port, nat_port = free_ports(2)
    nat, public = Nat(port), f"/ip4/127.0.0.1/tcp/{nat_port}"
    member = Libp2pNetwork(seed_of(0), f"/ip4/127.0.0.1/tcp/{port}", announce=(public,))
    known = (f"{public}/p2p/{peer_id_text(member.me)}",)
    bonded = Libp2pNetwork(seed_of(1), "/ip4/127.0.0.1/tcp/0", known)
    bonded.serve(StreamProtocol.STATE, lambda _peer, request: request)

    async def exchange(frame: bytes) -> None:
        for source, sink in (member, bonded), (bonded, member):
            source.publish(Topic.BIDS, frame)
            assert [item.frame for item in await take(sink, 1)] == [frame]
        with fail_after(TIMEOUT_S):
            assert await member.request(bonded.me, StreamProtocol.STATE, frame) == frame

    async with trio.open_nursery() as nursery:
        await nursery.start(partial(trio.serve_tcp, nat.forward, nat_port, host="127.0.0.1"))
        for node in member, bonded:
            node.set_roles(ids(0), ids(1))
            await nursery.start(node.run)
        await eventually(lambda: bonded.is_linked(member.me))
        await exchange(b"before")
        nat.silence()
        bonded.close_soon(bonded.connections(member.me))
        await eventually(lambda: len(member.connections(id_of(1))) == 2)
        await exchange(b"after")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("roles", [ids(0, 1, 2), ids()], ids=["indexed", "without an index"])
async def test_members_meet_again_while_their_bootstrap_peer_is_away(tmp_path, roles):
    addresses = [f"/ip4/127.0.0.1/tcp/{port}" for port in free_ports(4)]
    bootstrap = (f"{addresses[0]}/p2p/{peer_id_text(id_of(0))}",)

    async def run_until_linked(listening, committee):
        with closing(Store(tmp_path / "keeper.db")) as store:
            async with trio.open_nursery() as nursery:
                for index, address in listening.items():
                    stored = StoredAddresses(store) if index == 2 else None
                    host = Libp2pNetwork(seed_of(index), address, bootstrap, address_store=stored)
                    host.set_roles(committee, frozenset())
                    await nursery.start(host.run)
                await eventually(
                    lambda: host.is_linked(id_of(1)) and host.address_book.addresses(id_of(1))
                )
                nursery.cancel_scope.cancel()

    await run_until_linked(dict(enumerate(addresses[:3])), ids(0, 1, 2))
    await run_until_linked({1: addresses[1], 2: addresses[3]}, roles)
