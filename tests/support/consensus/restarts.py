"""A committee on slow links whose members restart together, and whether it goes on.

agreed for a while ─▶ `count` members stop at the same moment ─▶ all are back ─▶ new final views?
"""

from p2p.consensus.effects import Timing
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults, ToyApplication

LINKS = {
    "1-5": (0.001, 0.005),
    "20-80": (0.02, 0.08),
    "50-250": (0.05, 0.25),
    "100-500": (0.1, 0.5),
}
"""Milliseconds → seconds that a message takes."""
TIMING = Timing(0.0, tick_s=0.5, bound_s=0.15, grace_s=0.05, skip_s=3.0, heartbeat_s=1.0)
AWAY_S, TIMEOUT_S = 3.0, 60.0


class StatelessApplication(ToyApplication):
    """A control that keeps no state on disk, as an earlier release did."""

    def restart(self, final: bytes | None, tick: int) -> None:
        """Lose everything that is not final."""
        self.kept.clear()
        super().restart(final, tick)


class FinalOnlyKeeper(Keeper):
    """Control: a keeper that has final states only, and asks others for nothing else."""

    def make_application(self, genesis: bytes) -> ToyApplication:
        """Return an application that keeps no state on disk."""
        return StatelessApplication(genesis)

    def fetch(self) -> None:
        """Ask for final states only."""
        self.application.missing &= {final.digest for final in self.finals.values()}
        super().fetch()


def resumes_after_restart(
    seed: int, delay: tuple[float, float], count: int, keeper: type[Keeper] = Keeper
) -> bool:
    """Return whether the whole committee finalises new views after `count` members restarted."""
    faults = NetworkFaults(calm_at=0.0, delay=delay)
    cluster = Cluster(4, seed, faults=faults, timing=TIMING, keeper=keeper)
    stops_at = 8 + (seed * 0.377) % 10
    cluster.run(stops_at)
    restarted = cluster.keepers[:count]
    for member in restarted:
        member.crash()
    cluster.run(stops_at + AWAY_S)
    for member in restarted:
        member.restart()
    reached = max(max(member.finals, default=0) for member in cluster.keepers) + 1

    def are_on() -> bool:
        return all(max(member.finals, default=0) > reached for member in cluster.keepers)

    cluster.run(cluster.now + TIMEOUT_S, are_on)
    assert cluster.is_safe()
    return are_on()
