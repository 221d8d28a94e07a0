"""Consensus recovery: catching up, restarts, lost or cloned logs, pruning and an epoch's end."""

from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from unittest.mock import patch

import pytest

from keeper.common.hashing import keccak
from p2p.consensus.effects import Broadcast, Finalized, Jumped, Persist
from p2p.consensus.history import answer_sync, finalized_since, verify_history
from p2p.consensus.signing import sign_observation
from p2p.consensus.wal import OpenedLog
from p2p.types import Certificate, Heartbeat, Kind, Message, Need, Proposal, Vote
from tests.simulation.byzantine.silent import Silent
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults, UncheckedCore
from tests.support.consensus.memory_log import MemoryLog

CALM = NetworkFaults(calm_at=0.0)


def agreed(size: int = 4, until: float = 4.0, **more: object) -> Cluster:
    return Cluster(size, 1, faults=CALM, **more).run(until)  # type: ignore[arg-type]  # test options


def test_every_tick_gives_a_final_block_when_nothing_goes_wrong() -> None:
    cluster = agreed(until=4.0)
    for keeper in cluster.honest:
        ticks = [final.tick for final in keeper.finals.values()]
        assert ticks == list(range(1, len(ticks) + 1))
        assert len(ticks) >= 18
        assert not keeper.refused
        assert not keeper.evidence


def test_finalized_blocks_carry_a_certificate_of_their_view_or_a_descendant() -> None:
    cluster = Cluster(4, 3, faults=NetworkFaults()).run(6.0)
    for final in cluster.keepers[0].finals.values():
        assert final.certificate.kind is Kind.FINALIZE
        assert final.certificate.view >= final.view


def test_a_keeper_that_was_down_catches_up_by_sync() -> None:
    cluster = Cluster(4, 5, faults=CALM)
    cluster.run(0.5)
    late = cluster.keepers[2]
    late.crash()
    cluster.run(8.0)
    missed = len(cluster.keepers[0].finals) - len(late.finals)
    assert missed > 20
    cluster.at(cluster.now, late.restart)
    cluster.run(10.0)
    assert cluster.settle(3, 30.0)
    assert len(late.finals) == len(cluster.keepers[0].finals)


def test_the_log_replays_finalized_blocks_to_the_application() -> None:
    cluster = agreed()
    keeper = cluster.keepers[1]
    replayed = list(finalized_since(keeper.log, 1, 0))
    assert [(f.view, f.digest) for f in replayed] == cluster.chain(keeper)
    assert replayed == [keeper.finals[f.view] for f in replayed]


@pytest.mark.parametrize("at", [0.3, 0.75, 1.02, 1.07, 1.13])
def test_power_loss_of_the_whole_committee(at: float) -> None:
    cluster = Cluster(4, 2, faults=CALM).run(at)
    for keeper in cluster.keepers:
        keeper.crash()
    for keeper in cluster.keepers:
        cluster.at(at + 0.2 + keeper.index / 100, keeper.restart)
    assert cluster.settle(5, 20.0)
    assert cluster.is_safe()
    assert cluster.auditor.guilty == set()


def test_a_keeper_that_lost_its_log_waits_before_it_votes_again() -> None:
    cluster = Cluster(4, 7, faults=CALM).run(2.1)
    keeper = cluster.keepers[3]
    keeper.crash()
    keeper.log = MemoryLog()
    before = keeper.core.view
    keeper.restart()
    assert not keeper.core.may_vote
    cluster.run(12.0)
    assert keeper.core.may_vote
    own = [view for view in range(200) if keeper.log.votes(1, view)]
    assert min(own) > before + 4, "n views above everything a quorum had reached"
    assert cluster.auditor.guilty == set()
    assert OpenedLog(cluster.committee.config) in [
        OpenedLog(cluster.committee.config)
        for restored in [keeper.log.restore(1, cluster.committee.config)]
        if restored.opened
    ]


def test_an_unproven_view_in_a_heartbeat_does_not_prolong_the_wait() -> None:
    class Boaster(Keeper):
        def send(self, to: int | None, message: object) -> None:
            if isinstance(message, Heartbeat):
                message = Heartbeat(
                    message.epoch, message.config, 2**60, message.final_view,
                    message.final_digest, (), 1, 0,
                )  # fmt: skip
            super().send(to, message)  # type: ignore[arg-type]  # only heartbeats are changed

    cluster = Cluster(4, 7, faults=CALM, byzantine_members={0: Boaster}).run(2.1)
    keeper = cluster.keepers[3]
    keeper.crash()
    keeper.log = MemoryLog()
    keeper.restart()
    cluster.run(15.0)
    assert keeper.core.may_vote


def test_a_keeper_can_jump_over_unavailable_history() -> None:
    cluster = agreed(until=4.0)
    source = cluster.keepers[0].log
    tail = answer_sync(source, 1, 10)
    assert tail is not None
    newcomer = Keeper(cluster, 1)
    newcomer.core.start(cluster.now)
    newcomer.application.states.add(tail.blocks[0].parent)
    effects = newcomer.core.jump(tail, cluster.now)
    jumped = [effect for effect in effects if isinstance(effect, Jumped)]
    assert [(j.from_view, j.view) for j in jumped] == [(0, tail.blocks[0].parent_view)]
    finals = [effect.view for effect in effects if isinstance(effect, Finalized)]
    assert finals == [block.view for block in tail.blocks]


def test_an_epoch_ends_at_a_final_view() -> None:
    cluster = agreed(until=3.0)
    for keeper in cluster.keepers:
        last = keeper.core.final.view
        effects = keeper.core.close(last, cluster.now)
        assert any(
            isinstance(e, Broadcast)
            and isinstance(e.message, Certificate)
            and e.message.kind is Kind.FINALIZE
            for e in effects
        )
    with patch.object(MemoryLog, "write", autospec=True, side_effect=MemoryLog.write) as write:
        cluster.run(6.0)
    written = [record for call in write.call_args_list for record in call.args[1]]
    assert not [record for record in written if isinstance(record, Vote)]
    answers = cluster.keepers[0].core.receive(1, Need(3), cluster.now)
    assert answers, "requests of late members are still answered"


def test_votes_and_bodies_are_durable_before_they_are_sent() -> None:
    class Watched(Keeper):
        def perform(self, effects: object) -> None:
            for effect in effects:  # type: ignore[attr-defined]  # a tuple of effects
                match effect:
                    case Persist(records):
                        self.log.write(records)
                    case Broadcast(Vote() as vote):
                        held = self.log.votes(vote.epoch, vote.view)
                        assert vote in held
                    case Broadcast(Proposal() as body):
                        assert self.log.votes(body.epoch, body.view)
                    case Broadcast(Certificate() as proof):
                        assert self.log.certificate(proof.epoch, proof.kind, proof.view)
                    case _:
                        pass
            super().perform([e for e in effects if not isinstance(e, Persist)])  # type: ignore[attr-defined]  # as above

    cluster = Cluster(4, 1, faults=NetworkFaults(calm_at=1.0), keeper=Watched).run(3.0)
    assert len(cluster.keepers[0].finals) > 5


def test_a_dead_leader_is_skipped_without_waiting_for_it() -> None:
    cluster = Cluster(7, 1, faults=CALM, byzantine_members={2: Silent, 5: Silent}).run(10.0)
    keeper = cluster.keepers[0]
    assert len(keeper.finals) >= 40
    late = [f.tick for f in keeper.finals.values() if f.tick > 15]
    assert late == list(range(late[0], late[-1] + 1)), "no tick is lost once the dead are known"


def test_a_keeper_whose_chain_lags_waits_and_then_votes() -> None:
    cluster = Cluster(4, 9, faults=CALM).run(0.5)
    slow = cluster.keepers[1]
    for at in range(30):
        cluster.run(0.55 + 0.2 * at)  # between the final block of a tick and the next tick
        if cluster.keepers[0].core.leader(cluster.keepers[0].core.view) in (0, 2):
            break
    cluster.keepers[3].crash()
    view = slow.core.view
    slow.application.lagging = True
    cluster.run(cluster.now + 0.25)
    assert slow.core.view == view
    assert slow.log.votes(1, view) == (), "it does not vote until it can validate"
    slow.application.lagging = False
    slow.perform(slow.core.retry(cluster.now))
    assert {vote.kind for vote in slow.log.votes(1, view)} >= {Kind.NOTARIZE}
    cluster.run(cluster.now + 0.3)
    assert view in slow.finals


def test_a_keeper_behind_all_retained_history_jumps_ahead() -> None:
    cluster = Cluster(4, 5, faults=CALM).run(0.5)
    late = cluster.keepers[2]
    late.crash()
    cluster.run(10.0)
    for other in cluster.keepers:
        if other is not late:
            final = other.core.final.view
            other.log._prune(final - 10)
    late.application.states.update(
        digest for other in cluster.keepers for digest in other.application.states
    )  # the state that a real node fetches from a peer
    cluster.at(cluster.now, late.restart)
    cluster.run(14.0)
    assert late.core.final.view >= cluster.keepers[0].core.final.view - 2
    assert len(late.finals) < len(cluster.keepers[0].finals) - 20
    theirs = dict(cluster.chain(cluster.keepers[0]))
    assert all(theirs.get(view, digest) == digest for view, digest in cluster.chain(late))


@pytest.mark.parametrize("away_s", [20.0, 60.0])
@pytest.mark.slow
def test_the_time_to_catch_up_does_not_grow_with_the_absence(away_s: float) -> None:
    cluster = Cluster(4, 5, faults=CALM).run(1.0)
    late, other = cluster.keepers[2], cluster.keepers[0]
    late.crash()
    cluster.run(away_s)
    late.restart()
    cluster.run(away_s + 2.0)
    assert late.core.final.view >= other.core.final.view - 1
    assert len(late.finals) < 20
    history = answer_sync(late.log, 1, 0)
    assert history is not None
    assert verify_history(cluster.committee, late.signer, history), "it ends before the gap"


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
