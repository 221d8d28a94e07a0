"""A committee resumes from its members' persisted state after simultaneous restarts."""

from collections.abc import Sequence

import pytest

from p2p.consensus.effects import Effect, Noted
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults
from tests.support.consensus.restarts import LINKS, TIMING, FinalOnlyKeeper, resumes_after_restart


@pytest.mark.parametrize("count", [4, 2])
@pytest.mark.parametrize("links", ["20-80", "100-500"])
@pytest.mark.slow
def test_a_committee_resumes_after_a_simultaneous_restart(links: str, count: int) -> None:
    halted = [seed for seed in range(6) if not resumes_after_restart(seed, LINKS[links], count)]
    assert halted == []


@pytest.mark.slow
def test_control_a_committee_that_persists_only_finalized_states_halts() -> None:
    halted = [
        seed
        for seed in range(6)
        if not resumes_after_restart(seed, LINKS["100-500"], 4, keeper=FinalOnlyKeeper)
    ]
    assert halted


@pytest.mark.parametrize("seed", range(3))
def test_consensus_survives_stalls_link_outages_and_lagging_endpoints(seed: int) -> None:
    weather = NetworkFaults(calm_at=12.0, loss=0.05, jitter_s=0.1, stall=0.05, outage=0.2, lag=0.2)
    cluster = Cluster(4, seed, faults=weather)
    assert cluster.settle(5, 40.0), f"seed {seed}"
    assert cluster.is_safe()
    assert cluster.auditor.guilty == set()


class Counting(Keeper):
    """Counts the deadlines it missed."""

    missed = 0

    def perform(self, effects: Sequence[Effect]) -> None:
        self.missed += sum(isinstance(e, Noted) and e.event == "deadline" for e in effects)
        super().perform(effects)


def test_timeouts_adapt_to_a_slow_network_and_stay_adapted() -> None:
    weather = NetworkFaults(calm_at=0.0, delay=(0.5, 1.0))
    cluster = Cluster(4, 1, faults=weather, timing=TIMING, keeper=Counting)
    cluster.run(20.0)
    learned = [member.missed for member in cluster.keepers]
    assert min(learned) > 0, "the first deadline is half a second"
    cluster.run(80.0)
    assert all(
        member.missed <= before + 4 for member, before in zip(cluster.keepers, learned, strict=True)
    )
    assert min(len(member.finals) for member in cluster.keepers) >= 40
