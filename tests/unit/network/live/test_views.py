"""The timeline's rows come from the archive and the consensus log."""

from contextlib import closing
from dataclasses import replace

import pytest

from keeper.common.storage.store import Store
from keeper.network.live.views import LATE_VIEWS, MAX_VIEWS, VOTER_AGE_MS, ViewTimeline
from keeper.snapshot.archive import Archive
from p2p.consensus.voting import leader_of
from p2p.consensus.wal import StoreLog
from p2p.types import Certificate, Committee, Kind, Member, Proposal, SignedObservation
from p2p.wire import digest_of
from tests.support.models.clearing import NETWORK, ClearingEnv

ADDRESSES = [bytes([100 + seat]) * 20 for seat in range(4)]
COMMITTEE = Committee(NETWORK.id, 1, tuple(Member(one, one) for one in ADDRESSES), bytes(32))
HASH, SIGNATURE = bytes(32), bytes(64)


class Stored:
    """Stores final views as a node does."""

    def __init__(self, store: Store) -> None:
        self.env, self.archive, self.log = ClearingEnv(), Archive(store), StoreLog(store)
        self.timeline = ViewTimeline(NETWORK, self.archive, self.log, {1: COMMITTEE}.get)

    def final(self, skip: int = 0, reporter: int = 3) -> int:
        """Finalize a view 120 ms into its step with three votes, and return its start."""
        parent, snapshot = self.env.number, self.env.view(skip=skip)
        view, tick = snapshot.header.view, snapshot.header.tick
        start_ms = NETWORK.genesis_time_ms + tick * NETWORK.tick_ms
        report = SignedObservation(1, HASH, tick, HASH, HASH, HASH, b"", reporter, SIGNATURE)
        block = Proposal(1, view, parent, HASH, tick, b"", HASH, (report,), (), 0, SIGNATURE)
        digest = digest_of(block)
        self.log.write([block, Certificate(1, Kind.FINALIZE, view, digest, 7, (SIGNATURE,) * 3)])
        self.archive.add(digest, snapshot, start_ms + 120)
        return start_ms

    def rows(self) -> dict[int, dict]:
        self.timeline.update(self.env.number)
        return self.timeline.rows


@pytest.fixture
def node(tmp_path):
    with closing(Store(tmp_path / "keeper.db")) as store:
        yield Stored(store)


def test_a_view_shows_its_leader_votes_and_finality_and_later_its_seal(node):
    start_ms = node.final()
    row = node.rows()[1]
    assert row["leader"] == ADDRESSES[leader_of(COMMITTEE.config, 1, 4)]
    assert (row["votes"], row["reports"]) == (ADDRESSES[:3], ADDRESSES[3:])
    assert (row["final_after_ms"], row["sealed_after_ms"]) == (120, None)
    node.final()
    node.archive.add_seal(1, (1, 2, 3), start_ms + 300)
    assert [row["sealed_after_ms"] for row in node.rows().values()] == [300, None]


def test_a_view_without_a_block_is_skipped_and_one_that_this_node_lacks_is_unseen(node):
    node.final()
    node.env.view()
    node.final(skip=1)
    rows = node.rows()
    assert [row["outcome"] for row in rows.values()] == ["final", "unseen", "skipped", "final"]
    assert rows[3]["leader"] == ADDRESSES[leader_of(COMMITTEE.config, 3, 4)]


def test_a_late_visitor_gets_only_the_newest_views(node):
    node.final()
    node.rows()
    node.final(skip=10 * MAX_VIEWS)
    assert list(node.rows()) == list(range(node.env.number - MAX_VIEWS + 1, node.env.number + 1))


def test_an_old_vote_is_no_evidence_that_a_member_runs(node):
    end_ms = node.final() + NETWORK.tick_ms
    node.rows()
    assert node.timeline.voters(end_ms + VOTER_AGE_MS) == set(ADDRESSES)
    assert node.timeline.voters(end_ms + VOTER_AGE_MS + 1) == set()


def test_a_member_without_a_part_in_the_views_of_its_epoch_is_late_until_it_has_one(node):
    for _ in range(LATE_VIEWS):
        assert node.timeline.late(COMMITTEE) == set()
        node.final(reporter=0)
        node.rows()
    assert node.timeline.late(COMMITTEE) == {ADDRESSES[3]}
    assert node.timeline.late(replace(COMMITTEE, epoch=2)) == set()
    node.final(reporter=3)
    node.rows()
    assert node.timeline.late(COMMITTEE) == set()
