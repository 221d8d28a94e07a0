"""Several members lose their vote logs, and no honest member signs conflicting votes."""

from dataclasses import replace

import pytest

from p2p.consensus.chain import Start
from p2p.consensus.core import Consensus
from p2p.consensus.history import answer_sync
from p2p.consensus.recovery import SLOT_VIEWS
from p2p.types import Certificate, Kind, Message, Vote
from tests.support.consensus_cluster import Keeper, NetworkFaults
from tests.support.lost_logs import (
    NODE_TIMING,
    Hider,
    SplitCluster,
    give_command,
    incident,
    lose_log,
)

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
def test_each_halt_with_too_few_logs_needs_the_command(lost: int, down: int) -> None:
    cluster = running()
    for keeper in cluster.keepers[lost : lost + down]:
        keeper.crash()
    for _ in range(2):
        for keeper in cluster.keepers[:lost]:
            lose_log(keeper)
        assert not cluster.recovers(45)
        for keeper in cluster.keepers[:lost]:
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


def test_replayed_history_does_not_end_the_wait() -> None:
    cluster = running()
    cluster.run(30.5)
    keeper, liar = cluster.keepers[0], cluster.keepers[3]
    cluster.cut(0)
    lose_log(keeper)
    for member in (1, 3):
        keeper.deliver(member, replace(liar.core.heartbeat(cluster.now), view=1))
    keeper.deliver(3, answer_sync(liar.log, 1, 0, limit=15))
    assert keeper.core.final.view == 15
    assert not keeper.core.may_vote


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


def mixed(old_members: int, first_view: int) -> SplitCluster:
    """Return a committee whose last members behave like release 0.4.0."""

    class Mixed(Keeper):
        def boot(self) -> None:
            super().boot()
            timing = replace(NODE_TIMING, skips=self.index < 4 - old_members)
            parts = self.cluster.committee, self.index, self.signer, self.application, self.log
            self.core = Consensus(*parts, timing, Start(first_view))

    return running(keeper=Mixed)


@pytest.mark.parametrize("old_members", range(4))
def test_a_mixed_committee_passes_a_skip_view(old_members: int) -> None:
    cluster = mixed(old_members, SLOT_VIEWS - 4)
    assert_recovers_whole(cluster)
    assert cluster.keepers[0].core.final.view > SLOT_VIEWS + 1


def test_an_older_member_follows_a_skip() -> None:
    cluster = mixed(1, 0)
    for keeper in cluster.keepers[:2]:
        lose_log(keeper)
        give_command(keeper)
    assert_recovers_whole(cluster)
    cluster.keepers[2].crash()
    assert_recovers_whole(cluster)


@pytest.mark.parametrize("seed", range(8))
def test_seeded_incidents(seed: int) -> None:
    outcome = incident(seed)
    assert (outcome.has_conflict, outcome.is_halted) == (False, False)
    assert outcome.needed_command or not outcome.abandoned_blocks
