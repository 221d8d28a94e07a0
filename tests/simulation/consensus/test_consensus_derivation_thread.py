"""Consensus with an asynchronous application: views progress, and votes wait for validation."""

import pytest

from p2p.consensus.application import Candidate, NotYet, Proposed, Verdict
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults, ToyApplication


class Pondering(ToyApplication):
    """Returns `NotYet` for a candidate until its result has been computed."""

    def __init__(self, genesis: bytes) -> None:
        super().__init__(genesis)
        self.asked: set[Candidate] = set()
        self.made: set[Candidate] = set()

    def _is_made(self, candidate: Candidate) -> bool:
        if candidate not in self.made:
            self.asked.add(candidate)
        return candidate in self.made

    def propose(self, candidate: Candidate) -> Proposed | NotYet | None:
        return super().propose(candidate) if self._is_made(candidate) else NotYet("")

    def validate(self, candidate: Candidate) -> Verdict:
        return super().validate(candidate) if self._is_made(candidate) else NotYet("")


class Slow(Keeper):
    """Computes requested results in the background, then retries the consensus core."""

    application: Pondering
    work_s = 0.05

    def make_application(self, genesis: bytes) -> ToyApplication:
        return Pondering(genesis)

    def perform(self, effects):
        super().perform(effects)
        asked, self.application.asked = self.application.asked, set()
        if asked:
            self.cluster.at(self.cluster.now + self.work_s, lambda: self._made(asked))

    def _made(self, asked: set[Candidate]) -> None:
        self.application.made |= asked
        if self.up and self.still_until <= self.cluster.now:
            self.retry()


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.more_seeds) for n in range(4, 12))]
)
@pytest.mark.slow
def test_views_progress_with_an_asynchronous_application(seed: int) -> None:
    crash = 0.02 * (seed % 2)
    slow = Cluster(4, seed, faults=NetworkFaults(crash=crash), keeper=Slow)
    quick = Cluster(4, seed, faults=NetworkFaults(crash=crash))
    for cluster in (slow, quick):
        cluster.run(12.0)
        assert not cluster.violations
        assert not cluster.auditor.evidence
    views, others = (min(max(k.finals) for k in c.keepers) for c in (slow, quick))
    assert views > 10
    assert views > others / 2


class Slower(Slow):
    """Needs longer than a tick, so a newer tick has begun whenever a result is ready."""

    work_s = 0.8


def test_work_that_outlasts_a_tick_is_proposed() -> None:
    cluster = Cluster(4, 1, keeper=Slower)
    cluster.run(60.0)
    assert not cluster.violations
    assert min(max(k.finals) for k in cluster.keepers) > 10
