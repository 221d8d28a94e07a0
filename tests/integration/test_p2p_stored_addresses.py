"""Restarted hosts find each other without their bootstrap peer."""

from contextlib import closing

import pytest
import trio

from keeper.common.storage.store import Store
from p2p.address_store import StoredAddresses
from p2p.identity import peer_id_text
from p2p.transport.host import Libp2pNetwork
from tests.support.peers.port_contract import eventually, id_of, ids, seed_of
from tests.support.peers.ports import free_ports

pytestmark = pytest.mark.libp2p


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
