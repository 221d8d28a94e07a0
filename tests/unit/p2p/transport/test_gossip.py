"""A gossip host that is replaced after a crash leaks no resources."""

import threading

import trio

from keeper.common.metrics import Metrics
from p2p.gater import Gate
from p2p.port import Limits
from p2p.transport.gossip import HardenedPubsub, LeanGossipSub
from p2p.transport.host import Libp2pNetwork


def test_a_host_leaves_no_thread() -> None:
    async def main() -> None:
        network = Libp2pNetwork(bytes(32), "/ip4/127.0.0.1/tcp/0")
        gate = Gate(network.me, Limits(), Metrics(), trio.current_time, lambda _peer, _reason: None)
        before = threading.active_count()
        for _ in range(3):
            HardenedPubsub(network._new_host(), LeanGossipSub(gate), gate)
        assert threading.active_count() == before

    trio.run(main)
