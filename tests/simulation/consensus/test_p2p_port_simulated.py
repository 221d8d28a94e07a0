"""The simulated network passes the contract tests of the network interface, on virtual time."""

from typing import Any

import pytest
import trio
from trio.testing import MockClock

from p2p.port import Limits
from tests.support.peers.port_contract import SCENARIOS, Cluster, Node, Scenario, seed_of
from tests.support.peers.simulated import SimulatedNetwork, SimulatedWire


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_the_simulated_network_passes_the_port_contract(scenario: Scenario) -> None:
    async def main() -> None:
        env = SimulatedWire(seed=1)

        def make(index: int, limits: Limits) -> Node:
            return SimulatedNetwork(env, seed_of(index), limits)

        def linked(node: Any, peer: bytes) -> bool:
            other = env.node(peer)
            return (
                other is not None
                and env.is_reachable(node.me, peer)
                and node.admitted(peer)
                and other.admitted(node.me)
            )

        async with trio.open_nursery() as nursery:
            await nursery.start(env.run)
            await scenario(Cluster(make, nursery, linked))
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))
