"""Several members lose their vote logs, and no honest member signs conflicting votes."""

from dataclasses import replace

import pytest

from p2p.consensus.chain import ConsensusChain, Start
from p2p.consensus.core import Consensus
from p2p.consensus.history import answer_sync
from p2p.consensus.recovery import SLOT_TICKS, SLOT_VIEWS
from p2p.consensus.signing import vote_hash
from p2p.consensus.voting import certificate_of
from p2p.types import NO_DIGEST, Certificate, Heartbeat, History, Kind, Message, Vote
from tests.support.consensus.cluster import Keeper, NetworkFaults
from tests.support.consensus.lost_logs import (
    NODE_TIMING,
    Hider,
    SplitCluster,
    give_command,
    incident,
    lose_log,
)
from tests.support.consensus.memory_log import MemoryLog

CALM = NetworkFaults(calm_at=0.0)


def running(size: int = 4, keeper: type[Keeper] = Keeper, **options: object) -> SplitCluster:
    cluster = SplitCluster(size, 1, faults=CALM, timing=NODE_TIMING, keeper=keeper, **options)
    cluster.run(5.5)
    return cluster


def assert_recovers_whole(cluster: SplitCluster) -> None:
    assert cluster.recovers(45)
    assert (cluster.auditor.guilty, cluster.abandoned_blocks()) == (set(), 0)


def test_two_of_five_resume_without_the_command() -> None:
    cluster = running(5)
    for keeper in cluster.keepers[:2]:
        lose_log(keeper)
    assert_recovers_whole(cluster)


@pytest.mark.parametrize(("lost", "down"), [(2, 0), (1, 1), (3, 0)])
@pytest.mark.slow
def test_each_halt_with_too_few_logs_needs_the_command(lost: int, down: int) -> None:
    cluster = running()
    for keeper in cluster.keepers[4 - down :]:
        keeper.crash()
    for _ in range(2):
        for keeper in cluster.keepers[:lost]:
            lose_log(keeper)
        assert not cluster.recovers(45)
        for keeper in cluster.keepers[: max(lost, cluster.committee.faults + 1)]:
            give_command(keeper)
        assert_recovers_whole(cluster)


def test_hidden_final_blocks_cause_no_conflicting_vote() -> None:
    cluster = running(byzantine_members={3: Hider})
    cluster.cut(2)
    cluster.run(20.6)
    for keeper in cluster.keepers[:2]:
        lose_log(keeper)
    cluster.keepers[3].hide()
    cluster.cut()
    assert not cluster.recovers(45), "all four answer, but that proves nothing"
    for keeper in cluster.keepers[:2]:
        give_command(keeper)
    assert cluster.recovers(45)
    assert cluster.auditor.guilty <= {3}
    assert cluster.abandoned_blocks() > 0, "the risk that the command states"


@pytest.mark.parametrize("leader_shift_s", [0, 10, 20])
def test_a_skip_keeps_a_block_that_only_an_absent_member_knows_as_final(
    leader_shift_s: int,
) -> None:
    class Deaf(Keeper):
        def deliver(self, sender: int, message: Message) -> None:
            is_final = isinstance(message, Vote | Certificate) and message.kind is Kind.FINALIZE
            if self.index == 3 or not (is_final and 3 <= message.view < SLOT_VIEWS):
                super().deliver(sender, message)

        def send(self, to: int | None, message: Message) -> None:
            if self.index != 3 or isinstance(message, Vote):
                super().send(to, message)

    cluster = running(keeper=Deaf)
    assert cluster.keepers[3].core.final.view > cluster.keepers[2].core.final.view
    cluster.keepers[3].crash()
    for keeper in cluster.keepers[:2]:
        lose_log(keeper)
    cluster.run(30 + leader_shift_s)
    for keeper in cluster.keepers[:2]:
        give_command(keeper)
    assert_recovers_whole(cluster)


@pytest.mark.parametrize("clock_at_start", [[30.5], [0.0], [30.5, 0.0]])
def test_replayed_history_does_not_end_the_wait(clock_at_start: list[float]) -> None:
    cluster = running()
    cluster.run(30.5)
    keeper, liar = cluster.keepers[0], cluster.keepers[3]
    keeper.log = MemoryLog()
    keeper.boot()
    keeper.core.start(clock_at_start[0])
    keeper.core.tick(clock_at_start[-1])
    for member, clock in ((1, cluster.now), (3, 0.0)):
        keeper.deliver(member, replace(liar.core.heartbeat(clock), view=1))
    keeper.deliver(3, answer_sync(liar.log, 1, 0, limit=15))
    assert keeper.core.final.view == 15
    assert not keeper.core.may_vote


def test_a_false_clock_does_not_prolong_the_wait() -> None:
    class Ahead(Keeper):
        def send(self, to: int | None, message: Message) -> None:
            is_heartbeat = isinstance(message, Heartbeat)
            super().send(to, replace(message, clock_ms=2**63) if is_heartbeat else message)

    cluster = running(byzantine_members={3: Ahead})
    lose_log(cluster.keepers[0])
    cluster.run(30)
    assert cluster.keepers[0].core.may_vote


def skip_vote(keeper: Keeper, view: int) -> Vote:
    digest = vote_hash(keeper.cluster.committee, Kind.NULLIFY, view, NO_DIGEST)
    return Vote(1, Kind.NULLIFY, view, NO_DIGEST, keeper.index, keeper.signer.sign(digest))


class Omitter(Keeper):
    """After a skip, it proposes and votes for blocks that omit notarized ones."""

    class Chain(ConsensusChain):
        def before_skip(self) -> list[int]:
            return []

    def boot(self) -> None:
        super().boot()
        self.core.state.chain = self.Chain(self.core.final)


class HiddenFinality(SplitCluster):
    """Until the faults end, only member 1 learns that blocks are final."""

    def carry(self, source: int, member: int, message: Message) -> None:
        is_final = isinstance(message, Vote | Certificate) and message.kind is Kind.FINALIZE
        if self.is_calm() or member == 1 or not (is_final or isinstance(message, History)):
            super().carry(source, member, message)


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.slow
def test_skips_at_any_moment_keep_every_final_block(seed: int) -> None:
    """A Byzantine member has withheld skip certificates, and shows each to one member."""
    faults = NetworkFaults(calm_at=8.0, loss=0.05, jitter_s=0.02, crash=0.005, outage=0.05)
    cluster = HiddenFinality(4 + seed % 2, seed, byzantine_members={0: Omitter}, faults=faults)
    for slot in range(1, 8):
        cluster.run(slot + cluster.random.random())
        votes = [skip_vote(keeper, slot * SLOT_VIEWS) for keeper in cluster.keepers]
        cluster.random.choice(cluster.honest).deliver(0, certificate_of(votes))
    assert cluster.recovers(45)
    assert (cluster.auditor.guilty - {0}, cluster.abandoned_blocks()) == (set(), 0)


class SkipRequester(Keeper):
    """Sends only heartbeats, and with each a vote to skip."""

    def send(self, to: int | None, message: Message) -> None:
        view = self.cluster.timing.tick_at(self.cluster.now) // SLOT_TICKS * SLOT_VIEWS
        if isinstance(message, Heartbeat) and view:
            super().send(to, message)
            super().send(to, skip_vote(self, view))


def test_one_member_cannot_force_a_skip_while_another_restarts() -> None:
    cluster = running(byzantine_members={0: SkipRequester})
    cluster.keepers[3].crash()
    cluster.run(40)
    cluster.keepers[3].restart()
    assert_recovers_whole(cluster)
    assert cluster.keepers[1].core.view < SLOT_VIEWS


def test_the_command_does_nothing_to_a_running_committee() -> None:
    cluster = running()
    for keeper in cluster.keepers:
        give_command(keeper)
    cluster.run(10)
    cluster.cut(0, 1)
    cluster.run(40)
    cluster.cut()
    assert_recovers_whole(cluster)
    assert cluster.keepers[0].core.view < SLOT_VIEWS


def test_a_committee_passes_a_skip_view() -> None:
    class Late(Keeper):
        def boot(self) -> None:
            super().boot()
            parts = self.cluster.committee, self.index, self.signer, self.application, self.log
            self.core = Consensus(*parts, NODE_TIMING, Start(SLOT_VIEWS - 4))

    cluster = running(keeper=Late)
    assert_recovers_whole(cluster)
    assert cluster.keepers[0].core.final.view > SLOT_VIEWS + 1


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.slow
def test_seeded_incidents(seed: int) -> None:
    outcome = incident(seed)
    assert (outcome.has_conflict, outcome.is_halted) == (False, False), seed
    assert outcome.needed_command or not outcome.abandoned_blocks, seed


@pytest.mark.parametrize("first_seed", range(8, 308, 100))
@pytest.mark.more_seeds
def test_a_hundred_further_incidents(first_seed: int) -> None:
    for seed in range(first_seed, first_seed + 100):
        test_seeded_incidents(seed)
