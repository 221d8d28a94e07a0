"""Restarts of many at once: a committee goes on from what its members kept."""

from collections.abc import Sequence

import pytest

from p2p.consensus.effects import Effect, Noted
from tests.support.consensus_cluster import Cluster, Keeper, Weather
from tests.support.consensus_restarts import LINKS, TIMING, Forgetting, goes_on


@pytest.mark.parametrize("count", [4, 2])
@pytest.mark.parametrize("links", ["20-80", "100-500"])
def test_a_committee_goes_on_after_a_joint_restart(links: str, count: int) -> None:
    halted = [seed for seed in range(6) if not goes_on(seed, LINKS[links], count)]
    assert halted == []


def test_the_control_a_committee_that_keeps_final_states_only_halts() -> None:
    halted = [
        seed for seed in range(6) if not goes_on(seed, LINKS["100-500"], 4, keeper=Forgetting)
    ]
    assert halted


@pytest.mark.parametrize("seed", range(3))
def test_machines_that_stand_still_links_that_fail_and_endpoints_that_lag(seed: int) -> None:
    weather = Weather(calm_at=12.0, loss=0.05, jitter_s=0.1, stall=0.05, outage=0.2, lag=0.2)
    cluster = Cluster(4, seed, weather=weather)
    assert cluster.settle(5, 40.0), f"seed {seed}"
    assert cluster.is_safe()
    assert cluster.auditor.guilty == set()


class Counting(Keeper):
    """Counts the deadlines it missed."""

    missed = 0

    def perform(self, effects: Sequence[Effect]) -> None:
        self.missed += sum(isinstance(e, Noted) and e.event == "deadline" for e in effects)
        super().perform(effects)


def test_a_slow_network_misses_some_deadlines_then_keeps_the_patience_that_worked() -> None:
    weather = Weather(calm_at=0.0, delay=(0.5, 1.0))
    cluster = Cluster(4, 1, weather=weather, timing=TIMING, keeper=Counting)
    cluster.run(20.0)
    learned = [one.missed for one in cluster.keepers]
    assert min(learned) > 0, "the first deadline is half a second"
    cluster.run(80.0)
    assert all(
        one.missed <= before + 4 for one, before in zip(cluster.keepers, learned, strict=True)
    )
    assert min(len(one.finals) for one in cluster.keepers) >= 40
