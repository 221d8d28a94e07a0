"""1,800 seeded runs with f Byzantine members, message loss, partitions, crashes and lag.

Each run checks that honest members finalize the same chain, that no evidence implicates an honest
member, and that every honest member finalizes new blocks once the network stabilises.
"""

import random

import pytest

from tests.simulation.byzantine.equivocator import Equivocator
from tests.simulation.byzantine.forger import Forger
from tests.simulation.byzantine.late import Late
from tests.simulation.byzantine.replayer import Replayer
from tests.simulation.byzantine.silent import Silent
from tests.simulation.byzantine.twins import Twins
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults

pytestmark = pytest.mark.slow

SEEDS = (range(12), pytest.param(range(12, 100), marks=pytest.mark.more_seeds))
"""12 seeds hold each combination of the faults in `storm`."""
BEHAVIOURS: tuple[type[Keeper], ...] = (Equivocator, Twins, Silent, Late, Forger, Replayer)


def storm(seed: int) -> NetworkFaults:
    """Return 25 % loss plus, depending on the seed, crashes, a partition or lagging chains."""
    return NetworkFaults(
        loss=0.25,
        crash=0.02 if seed % 2 else 0.0,
        partition=seed % 3 == 0,
        lag=0.2 if seed % 4 == 1 else 0.0,
    )


def run(behaviour: type[Keeper], size: int, seed: int) -> tuple[Cluster, bool]:
    byzantine_members = random.Random(seed).sample(range(size), (size - 1) // 3)
    cluster = Cluster(
        size,
        seed,
        byzantine_members=dict.fromkeys(byzantine_members, behaviour),
        faults=storm(seed),
    )
    return cluster, cluster.settle(blocks=4, until=30.0)


@pytest.mark.parametrize("seeds", SEEDS, ids=lambda seeds: f"from {seeds.start}")
@pytest.mark.parametrize("size", [4, 7, 10])
@pytest.mark.parametrize("behaviour", BEHAVIOURS, ids=lambda behaviour: behaviour.__name__.lower())
def test_honest_keepers_agree_make_progress_and_are_never_framed(
    behaviour: type[Keeper], size: int, seeds: range
) -> None:
    unsafe, framed, stuck, proven = [], [], [], 0
    for seed in seeds:
        cluster, agreed = run(behaviour, size, seed)
        named = {member.culprit for keeper in cluster.honest for member in keeper.evidence}
        named |= cluster.auditor.guilty
        proven += bool(named)
        if not cluster.is_safe():
            unsafe.append(seed)
        if not named <= set(cluster.byzantine_members):
            framed.append(seed)
        if not agreed:
            stuck.append(seed)
    assert (unsafe, framed, stuck) == ([], [], []), "seeds of unsafe, framed and stuck runs"
    if behaviour in (Equivocator, Twins):
        assert proven > len(seeds) // 2, "equivocation is detected in most runs"


def test_same_seed_same_trace() -> None:
    def trace(seed: int) -> list[tuple[float, int, int | None, str]]:
        cluster = Cluster(
            7, seed, byzantine_members={2: Equivocator, 5: Replayer}, faults=storm(seed)
        )
        cluster.trace = []
        cluster.run(4.0)
        return cluster.trace

    assert len(trace(3)) > 300
    assert trace(3) == trace(3)
    assert trace(3) != trace(5)
