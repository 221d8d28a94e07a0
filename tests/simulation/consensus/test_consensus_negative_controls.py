"""Negative controls: broken protocol variants must fail, and evidence must name only culprits.

If a broken variant survives, the simulator is too weak and the campaign proves nothing.
"""

import random
from collections.abc import Mapping, Sequence

import pytest

from p2p.consensus import state
from p2p.consensus.core import Consensus
from p2p.consensus.voting import slash_arguments, verify_evidence
from p2p.consensus.wal import OpenedLog, Record
from p2p.types import Committee, Kind, Message, Proposal
from tests.simulation.byzantine.equivocator import Equivocator
from tests.simulation.byzantine.twins import Twins
from tests.support.consensus.cluster import (
    CheapSigner,
    Cluster,
    Keeper,
    NetworkFaults,
    make_committee,
)
from tests.support.consensus.memory_log import MemoryLog

pytestmark = pytest.mark.slow

SPLIT = NetworkFaults(calm_at=1.5, loss=0.0, jitter_s=0.0, partition=True)


def outcome(cluster: Cluster, until: float = 3.0) -> tuple[bool, set[int]]:
    """Return whether a run stayed safe, and the members that evidence implicates."""
    cluster.run(until)
    for evidence in cluster.auditor.evidence:
        assert verify_evidence(cluster.committee, CheapSigner(b""), evidence)
        assert slash_arguments(evidence)[3] != slash_arguments(evidence)[4]
    return cluster.is_safe(), cluster.auditor.guilty


@pytest.mark.parametrize(
    ("size", "sin", "weather", "runs"),
    [
        (4, Twins, SPLIT, 25),
        (7, Twins, SPLIT, 20),
        pytest.param(10, Twins, SPLIT, 10, marks=pytest.mark.long),
    ],
)
def test_f_plus_1_twins_break_safety_and_are_identified(
    size: int, sin: type[Keeper], weather: NetworkFaults, runs: int
) -> None:
    broken = 0
    for seed in range(runs):
        byzantine_members = random.Random(seed).sample(range(size), (size - 1) // 3 + 1)
        cluster = Cluster(
            size, seed, byzantine_members=dict.fromkeys(byzantine_members, sin), faults=weather
        )
        safe, guilty = outcome(cluster)
        assert guilty <= set(byzantine_members), f"seed {seed}"
        if not safe:
            broken += 1
            assert len(guilty) >= (size - 1) // 3 + 1, f"seed {seed}"
    assert broken > 0


def test_f_plus_1_equivocators_break_safety() -> None:
    broken = 0
    weather = NetworkFaults(calm_at=4.0, loss=0.1, jitter_s=0.0, partition=True)
    for seed in range(60):
        byzantine_members = random.Random(seed).sample(range(4), 2)
        cluster = Cluster(
            4, seed, byzantine_members=dict.fromkeys(byzantine_members, Equivocator), faults=weather
        )
        safe, guilty = outcome(cluster, 4.0)
        assert guilty <= set(byzantine_members), f"seed {seed}"
        if not safe:
            broken += 1
            assert guilty == set(byzantine_members), f"seed {seed}"
    assert broken > 0


class LooseCommittee(Committee):
    """A committee of five that wrongly uses 2f + 1 as its quorum."""

    @property
    def quorum(self) -> int:
        return 2 * self.faults + 1


@pytest.mark.parametrize("loose", [True, False])
def test_2f_plus_1_is_no_quorum_at_n_5(loose: bool) -> None:
    right = make_committee(5)
    committee = (
        LooseCommittee(right.network, right.epoch, right.members, right.parameters_digest)
        if loose
        else right
    )
    broken = 0
    for seed in range(25):
        byzantine = seed % 5
        cluster = Cluster(
            5, seed, byzantine_members={byzantine: Twins}, faults=SPLIT, committee=committee
        )
        safe, guilty = outcome(cluster)
        assert guilty <= {byzantine}
        broken += not safe
        assert safe or guilty == {byzantine}
        if broken:
            break
    assert (broken > 0) is loose


class Forgetful(Keeper):
    """Loses its log in every crash."""

    opened_again = True

    def restart(self) -> None:
        self.log = MemoryLog()
        if self.opened_again:
            self.log.write((OpenedLog(self.cluster.committee.config),))
        super().restart()


class Careful(Forgetful):
    """Also loses its log, but detects the loss."""

    opened_again = False


@pytest.mark.parametrize(
    ("keeper", "framed"), [(Forgetful, True), (Careful, False), (Keeper, False)]
)
def test_restarting_with_an_undetected_log_loss_causes_equivocation(
    keeper: type[Keeper], framed: bool
) -> None:
    named = 0
    for seed in range(30):
        weather = NetworkFaults(calm_at=4.0, loss=0.25, crash=0.05)
        cluster = Cluster(
            4, seed, byzantine_members={seed % 4: Equivocator}, faults=weather, keeper=keeper
        )
        _, guilty = outcome(cluster, 4.0)
        named += bool(guilty - set(cluster.byzantine_members))
        if named:
            break
    assert (named > 0) is framed


def test_allowing_nullify_and_finalize_in_one_view_breaks_safety(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def may_sign(mine: Mapping[Kind, bytes], kind: Kind, digest: bytes) -> bool:
        if kind in mine:
            return False
        others = [d for other, d in mine.items() if Kind.NULLIFY not in (other, kind)]
        return all(other == digest for other in others)

    monkeypatch.setattr(state, "may_sign", may_sign)
    broken = 0
    for seed in range(50):
        byzantine = seed % 4
        weather = NetworkFaults(calm_at=4.0, loss=0.3, jitter_s=0.6)
        cluster = Cluster(4, seed, byzantine_members={byzantine: Equivocator}, faults=weather)
        safe, guilty = outcome(cluster, 6.0)
        if not safe:
            broken += 1
            signed_both = {
                evidence.culprit
                for evidence in cluster.auditor.evidence
                if {evidence.first.kind, evidence.second.kind} == {Kind.NULLIFY, Kind.FINALIZE}
            }
            assert len(guilty) >= 2
            assert guilty - {byzantine} <= signed_both, "only for what they did sign"
            break
    assert broken > 0


class NoBodies(MemoryLog):
    """A log that does not store block bodies."""

    def write(self, records: Sequence[Record]) -> None:
        super().write([record for record in records if not isinstance(record, Proposal)])


class Bodiless(Keeper):
    """Votes for blocks whose bodies do not survive a crash."""

    def __post_init__(self) -> None:
        self.log = NoBodies()
        super().__post_init__()


class Vanishing(Keeper):
    """Proposes one block and then goes silent."""

    gone = False

    def send(self, to: int | None, message: Message) -> None:
        if not self.gone:
            super().send(to, message)
        if isinstance(message, Proposal) and message.signer == self.index:
            self.gone = True


def all_crash_at_the_first_certificate(keeper: type[Keeper], seed: int) -> Cluster:
    """Crash all honest members once they have notarized the Byzantine leader's block."""
    calm = NetworkFaults(calm_at=0.0)
    probe = Consensus(
        make_committee(4), 0, CheapSigner(make_committee(4).members[0].address),
        Cluster(4, 0).keepers[0].application, MemoryLog(), Cluster(4, 0).timing,
    )  # fmt: skip
    byzantine = probe.leader(1)
    cluster = Cluster(4, seed, byzantine_members={byzantine: Vanishing}, faults=calm, keeper=keeper)
    while not all(1 in member.core.chain.notarized for member in cluster.honest):
        cluster.step()
    for member in cluster.honest:
        member.crash()
    for member in cluster.honest:
        cluster.at(cluster.now + 0.3, member.restart)
    cluster.run(cluster.now + 8.0)
    return cluster


@pytest.mark.parametrize("seed", range(5))
def test_voting_without_persisting_the_block_halts_the_committee(seed: int) -> None:
    whole = all_crash_at_the_first_certificate(Keeper, seed)
    assert min(len(one.finals) for one in whole.honest) > 3
    bodiless = all_crash_at_the_first_certificate(Bodiless, seed)
    assert max(len(one.finals) for one in bodiless.honest) == 0
    assert whole.auditor.guilty == bodiless.auditor.guilty == set()
