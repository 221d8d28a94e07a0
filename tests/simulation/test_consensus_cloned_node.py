"""A node started from a copied data directory or an old backup must not vote twice in a view."""

from copy import deepcopy
from dataclasses import dataclass
from functools import partial

import pytest

from keeper.common.hashing import keccak
from p2p.consensus.signing import sign_observation
from p2p.consensus.wal import OpenedLog
from p2p.types import Message
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults, UncheckedCore
from tests.support.consensus.memory_log import MemoryLog

CALM = NetworkFaults(calm_at=0.0)


@dataclass
class Copied(Keeper):
    """A keeper whose data directory was copied. The copy gets the same messages, delayed."""

    copy: Keeper | None = None

    def start_copy(self) -> None:
        self.copy = type(self)(self.cluster, self.index, log=deepcopy(self.log))
        self.copy.restart()

    def deliver(self, sender: int, message: Message) -> None:
        super().deliver(sender, message)
        if self.copy is not None:
            late = self.cluster.now + self.cluster.random.uniform(0, 0.1)
            self.cluster.at(late, partial(self.copy.deliver, sender, message))

    def observe(self, tick: int) -> None:
        super().observe(tick)
        if self.copy is not None:  # another machine sees other prices
            roots = (keccak(b"h%d" % tick), keccak(b"other %d" % tick), keccak(b"r%d" % tick))
            seen = sign_observation(self.cluster.committee, self.signer, tick, roots, b"")
            self.copy.perform(self.copy.core.observe(seen, self.cluster.now))


class Blind(Copied):
    """Negative control: does not recognise its own votes."""

    kind = UncheckedCore


@pytest.mark.parametrize("kind", [Copied, Blind])
@pytest.mark.slow
def test_a_copy_of_a_running_keeper_never_votes(kind: type[Copied]) -> None:
    framed = 0
    for seed in range(6):
        cluster = Cluster(4, seed, faults=CALM, byzantine_members={}, keeper=kind)
        cluster.run(3.0)
        original = cluster.keepers[seed % 4]
        original.start_copy()
        cluster.run(12.0)
        framed += bool(cluster.auditor.guilty)
        if kind is Copied:
            assert not original.copy.core.may_vote, f"seed {seed}"
            assert original.copy.core.unlogged_vote_view > 0
            assert original.core.may_vote, "the original keeps voting"
    assert (framed > 0) is (kind is Blind)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_a_keeper_restored_from_an_old_backup_waits_before_it_votes_again(seed: int) -> None:
    cluster = Cluster(4, seed, faults=CALM)
    cluster.run(2.0)
    keeper = cluster.keepers[seed]
    backup = deepcopy(keeper.log)
    cluster.run(3.0 + seed / 7)
    keeper.crash()
    keeper.log = backup
    cluster.at(cluster.now + 0.1, keeper.restart)
    cluster.run(12.0)
    assert cluster.auditor.guilty == set()
    assert keeper.core.may_vote
    assert cluster.settle(3, 20.0)


@pytest.mark.parametrize(("seed", "stands_still"), [(0, False), (16, False), (8, True), (32, True)])
@pytest.mark.slow
def test_keys_moved_to_a_new_data_directory_do_not_vote_twice(
    seed: int, stands_still: bool
) -> None:
    cluster = Cluster(4, seed, faults=CALM)
    cluster.run(2.0 + seed * 0.037)
    keeper, other = cluster.keepers[seed % 4], cluster.keepers[(seed + 1) % 4]
    if stands_still:  # with two members down there is no quorum
        other.crash()
        cluster.run(cluster.now + 0.3)
    keeper.crash()
    cluster.run(cluster.now + 5.0)
    keeper.log = MemoryLog()
    keeper.log.write((OpenedLog(cluster.committee.config),))
    keeper.finals.clear()
    keeper.restart()
    cluster.run(cluster.now + 8.0)
    if stands_still:
        other.restart()
        cluster.run(cluster.now + 8.0)
    assert cluster.auditor.guilty == set()
    assert keeper.core.may_vote
