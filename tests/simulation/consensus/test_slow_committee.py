"""A committee whose blocks take long to compute keeps finalizing, and is quick again afterwards."""

import io
from dataclasses import replace

import pytest

from p2p.consensus.application import NotYet
from p2p.consensus.chain import Start
from p2p.consensus.effects import Timing
from p2p.consensus.liveness import ViewTimeout
from p2p.consensus.record_format import entries, pack_header, read_header
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults, ToyApplication

TIMING = Timing(0.0, tick_s=1.0, bound_s=0.15, skip_s=3.5, heartbeat_s=1.5)


def slow_cluster(derive_s: float, until: float) -> Cluster:
    """Return four members that each derive one block at a time, slowly until a given time."""

    class Slow(ToyApplication):
        def __init__(self, genesis, keeper):
            super().__init__(genesis)
            self.keeper, self.ready_at, self.free_at = keeper, {}, 0.0

        def is_deriving(self, block) -> bool:
            key, cluster = (block.parent, block.view, block.tick), self.keeper.cluster
            if cluster.now >= until:
                return False
            if key not in self.ready_at:
                self.free_at = self.ready_at[key] = max(cluster.now, self.free_at) + derive_s
                cluster.at(min(self.free_at, until), self.keeper.retry)
            return cluster.now < self.ready_at[key]

        def propose(self, block):
            return NotYet("") if self.is_deriving(block) else super().propose(block)

        def validate(self, block):
            return NotYet("") if self.is_deriving(block) else super().validate(block)

    class Member(Keeper):
        def make_application(self, genesis):
            return Slow(genesis, self)

    return Cluster(4, 1, faults=NetworkFaults(calm_at=0.0), timing=TIMING, keeper=Member)


@pytest.mark.parametrize(("derive_s", "seconds"), [(6, 150), (20, 400)])
def test_slow_views_become_final_and_the_committee_recovers(derive_s: int, seconds: int) -> None:
    cluster = slow_cluster(derive_s, until=seconds).run(seconds)
    slow_finals = len(cluster.keepers[0].finals)
    assert slow_finals >= seconds / (2 * derive_s) / 2  # the leader derives, and then the others
    cluster.run(seconds + 30)
    assert len(cluster.keepers[0].finals) >= slow_finals + 28


def test_one_fast_view_ends_the_long_timeouts_and_messages_are_always_repeated_soon() -> None:
    timeout = ViewTimeout(TIMING.bound_s, TIMING.max_steps)
    for _ in range(100):
        timeout.failed()
    assert (round(3 * timeout.bound_s), round(timeout.network_bound_s)) == (131, 4)
    timeout.succeeded(3, took_s=60)
    assert round(3 * timeout.bound_s) == 131
    timeout.succeeded(3, took_s=0.1)
    assert round(3 * timeout.bound_s, 1) == 11.5
    for _ in range(8):
        timeout.succeeded(3, took_s=0.1)
    assert timeout.bound_s == TIMING.bound_s


def test_a_flight_record_is_replayed_with_the_timeouts_of_its_release() -> None:
    committee = slow_cluster(0, 0).committee
    (header,) = entries(io.BytesIO(pack_header(committee, 0, TIMING, Start())))
    assert read_header(header)[2] == TIMING
    waiting = replace(TIMING, active_grace_s=0.25)
    (newer,) = entries(io.BytesIO(pack_header(committee, 0, waiting, Start())))
    assert read_header(newer)[2] == waiting
    del header[4][6:]
    assert read_header(header)[2] == replace(TIMING, max_steps=8, skips=False)
