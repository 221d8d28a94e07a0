"""The real libp2p host passes the network port's contract tests, over TCP on loopback."""

from typing import Any

import pytest

from p2p.identity import peer_id_text
from p2p.port import Limits
from p2p.transport.host import Libp2pNetwork
from tests.support.peers.port_contract import SCENARIOS, Cluster, Node, Scenario, id_of, seed_of
from tests.support.peers.ports import free_ports

pytestmark = pytest.mark.libp2p


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
async def test_the_libp2p_network_passes_the_port_contract(scenario: Scenario, nursery) -> None:
    ports = free_ports(8)

    def make(index: int, limits: Limits) -> Node:
        known = tuple(
            f"/ip4/127.0.0.1/tcp/{ports[other]}/p2p/{peer_id_text(id_of(other))}"
            for other in range(3 if index > 3 else 4)
            if other != index
        )
        return Libp2pNetwork(seed_of(index), f"/ip4/127.0.0.1/tcp/{ports[index]}", known, limits)

    def linked(node: Any, peer: bytes) -> bool:
        return bool(node.is_linked(peer))

    await scenario(Cluster(make, nursery, linked))
