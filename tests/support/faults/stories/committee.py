"""Four members liquidate a position while a bidder withholds one reveal from each of them.

The bidder has four bonds. Three members report each of its reveals, so every leader must attach one
that it has not received. All members are whole nodes on one machine. The checker reads the pages of
the first, and the endpoints of the others never fail.
"""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import msgpack
import trio

from keeper.chain.web3_contracts import call_data
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.network.runners.auction.bid_pool import COMMIT_TAG, REVEAL_TAG
from keeper.snapshot.competition.bids import Bid, BidVector, Commit, commit_hash, make_vector
from p2p.consensus.signing import EcdsaSigner
from p2p.identity import peer_id_of
from p2p.port import Topic
from tests.support.faults.peers import PeerHost, Peers
from tests.support.faults.services import Endpoint
from tests.support.faults.stories.member import Member, _hex
from tests.support.faults.transport import HttpReply, HttpRequest
from tests.support.faults.world import World
from tests.support.p2p_simulated import SimulatedNetwork

BIDDER_ACCOUNTS = range(4, 8)
EPOCH, VIEWS_AHEAD, REVEALS = 1, 2, "reveals/1"


def _vector(key: bytes, view: int) -> BidVector:
    """Return a bid for a task that does not exist, which costs nothing."""
    return make_vector(view, BatchSender.account(key), [Bid(bytes(32), 1)], bytes(32))


def _without_faults(
    world: World, endpoint: Endpoint, request: HttpRequest
) -> Callable[[], HttpReply | None]:
    if not world.machine.running:
        return lambda: None
    calls = [call for _, call in endpoint.calls(request)]
    return partial(endpoint.answer, request, calls, [lambda _, execute: execute()] * len(calls))


class WithheldReveals(Member):
    """See the module."""

    own_sites = ()
    members, swept, calm_run_s = 4, f"*@peers@{REVEALS}@*", 120

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Create all members, and connect them in memory."""
        cluster, ports = self._cluster, {chain: free_port() for chain in self._cluster.chains}
        urls = {chain: f"http://127.0.0.1:{port}" for chain, port in ports.items()}
        others = [
            KeeperProcess(at, cluster.folder / f"member-{at}", free_port(), free_port())
            for at in range(1, self.members)
        ]
        for other in others:
            launch.make_home(replace(cluster, providers=urls), other, ())
            assert other.keys is not None
            world.machine.other_homes[other.home] = other.keys
            self._keepers.append(other.keys.address)
        await launch.fund(cluster, others)
        await launch.join(cluster, others)
        await super().join(world, stack)
        for chain in world.chains:
            exchange = partial(_without_faults, world, Endpoint("", chain))
            world.network.services[ports[chain.id]] = exchange
        self._bidder_keys = [cluster.hub.key(at) for at in BIDDER_ACCOUNTS]
        old_reveals = msgpack.packb([_vector(key, 1).encode() for key in self._bidder_keys])
        self._peers, self._config = Peers(world, {REVEALS: old_reveals}), b""
        host = partial(PeerHost, self._peers)
        stack.enter_context(patch("keeper.network.node.Libp2pNetwork", host))
        world.machine.program = partial(self._run, world)

    async def warm_up(self, world: World) -> None:
        """Post the bidder's bonds once the committee works."""
        await super().warm_up(world)
        hub, contract = world.chains[0], self._cluster.contracts[0].contract
        for key in self._bidder_keys:
            data = _hex(call_data("Bonds", "join", self._admin, peer_id_of(key)))
            sender = _hex(BatchSender.account(key))
            hub.send(sender, _hex(contract("Bonds")), data, wei=launch.BOND_WEI // 10)
        self._members = self._peers.wire.running()
        (config,) = hub.read(_hex(contract("Committee")), "config(uint32)", EPOCH)
        self._config = config.to_bytes(32)

    async def _run(self, world: World) -> None:
        self._peers.reset()
        async with trio.open_nursery() as nursery:
            await nursery.start(self._peers.wire.run)
            nursery.start_soon(world.machine.run_nodes)
            if self._config:
                bidder = SimulatedNetwork(self._peers.wire, self._bidder_keys[0])
                bidder.set_roles(frozenset(self._members), frozenset())
                await nursery.start(bidder.run)
                await self._follow_seals(bidder)

    async def _follow_seals(self, bidder: SimulatedNetwork) -> None:
        newest = 0
        while True:
            item = await bidder.inbox.receive()
            if item.protocol == Topic.SEALS and (view := int.from_bytes(item.frame[4:12])) > newest:
                newest = view
                self._bid(bidder, view + VIEWS_AHEAD)

    def _bid(self, bidder: SimulatedNetwork, view: int) -> None:
        for key, member in zip(self._bidder_keys, self._members, strict=True):
            vector = _vector(key, view)
            fields = EPOCH, self._config, view, vector.bidder, vector.commitment
            signature = EcdsaSigner(key).sign(commit_hash(self._cluster.spec.id, *fields))
            bidder.publish(Topic.BIDS, COMMIT_TAG + Commit(*fields, signature).encode())
            bidder.publish(Topic.BIDS, REVEAL_TAG + vector.encode(), frozenset({member}))
