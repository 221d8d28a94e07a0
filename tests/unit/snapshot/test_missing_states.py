"""Which states the application keeps, which it fetches, and when it derives in the background."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from keeper.chain.index.observation import SeenFeed
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.snapshot import application as module
from keeper.snapshot.application import SnapshotApplication
from p2p.consensus.application import Candidate, NotYet, Valid
from tests.support.models.snapshots import (
    CONFIG,
    EchoRule,
    MemoryTables,
    application,
    balance_log,
    body,
    setting,
    signed,
)


def digest(view):
    return view.to_bytes(32) if view else CONFIG


def led(count):
    """Return a leader with two accounts, and its consecutive blocks by view."""
    tables, blocks = MemoryTables(), {}
    head = tables.add(1, [balance_log(keccak(name), 10**9) for name in (b"alice", b"bob")])
    leader = application(tables)
    for view in range(1, count + 1):
        block = Candidate(
            digest(view - 1),
            view,
            view,
            tuple(signed(member, body(view, [head])) for member in range(3)),
        )
        blocks[view] = replace(block, payload=leader.propose(block).payload)
        leader.adopt(digest(view), blocks[view])
    return leader, blocks


def lagging(blocks, views):
    """Return a member that has adopted some blocks before it has indexed their cut."""
    member = application(MemoryTables())
    for view in views:
        member.adopt(digest(view), blocks[view])
    return member


def views_of(entries):
    return sorted(entry.header.view for entry in entries.values())


@pytest.mark.parametrize(("after_view", "missing"), [(0, []), (1, []), (2, [2, 3]), (3, [2, 3])])
def test_missing_blocks_after_a_view_are_derived_once_their_parent_is_known(after_view, missing):
    leader, blocks = led(3)
    member = lagging(blocks, [1, 2, 3])
    member.tables = leader.tables
    member.add_state(digest(1), leader.states[digest(1)])
    member.retry_missing(after_view)
    assert views_of(member.missing) == missing


def test_an_old_missing_block_does_not_delay_a_later_one():
    leader, blocks = led(3)
    member = lagging(blocks, [1, 3])
    member.tables = leader.tables
    member.add_state(digest(2), leader.states[digest(2)])
    member.retry_missing(2)
    assert views_of(member.missing) == [1]


@pytest.mark.parametrize(
    ("adopted", "missing"),
    [([2, 1], [1, 2]), ([1, 2, 3], [2, 3]), ([3, 2, 1], [2, 3]), ([1, 3, 2, 3], [2, 3])],
)
def test_only_the_newest_missing_blocks_are_remembered(monkeypatch, adopted, missing):
    monkeypatch.setattr(module, "MISSING_KEPT", 2)
    assert views_of(lagging(led(3)[1], adopted).missing) == missing


def test_a_fetched_state_must_have_the_certified_hash():
    leader, blocks = led(1)
    member, snapshot = lagging(blocks, [1]), leader.states[digest(1)]
    block = member.missing[digest(1)]
    assert member.restore_missing(block, snapshot.state.encode()) == snapshot
    assert member.restore_missing(block, leader.states[CONFIG].state.encode()) is None


def test_a_final_view_ends_all_others_up_to_it():
    leader, blocks = led(3)
    member, final = lagging(blocks, [1, 2, 3]), leader.states[digest(2)]
    leader.add_state(b"rival", final)
    for keeper in (leader, member):
        keeper.finalize(digest(2), final)
        keeper.adopt(b"late", blocks[1])
        keeper.adopt(b"rival", blocks[2])
    assert (views_of(leader.states), views_of(member.missing)) == ([2, 3], [3])
    leader.tables = MemoryTables()  # so only a remembered derivation is valid
    assert [type(leader.validate(block)) for block in blocks.values()] == [NotYet, NotYet, Valid]


def test_the_least_recently_used_state_is_deleted_from_memory_and_storage(monkeypatch):
    (leader, blocks), storage = led(1), Mock()
    monkeypatch.setattr(module, "STATES_KEPT", 2)
    member = SnapshotApplication(setting(), leader.tables, storage)
    member.adopt(b"failed", blocks[1])
    member.propose(replace(blocks[1], view=2))
    member.adopt(b"next", blocks[1])
    assert set(member.states) == {CONFIG, b"next"}
    assert storage.save_state.call_count == 2
    storage.delete_state.assert_called_once_with(b"failed")


@pytest.mark.parametrize(("threshold", "waits"), [(1, True), (2, True), (3, False)])
def test_a_view_with_many_accounts_waits_for_the_worker(monkeypatch, threshold, waits):
    leader, blocks = led(2)
    monkeypatch.setattr(module, "BACKGROUND_ACCOUNTS", threshold)
    worker = SimpleNamespace(submit=lambda key, work: None, is_busy=waits)
    member = SnapshotApplication(setting(), leader.tables, worker=worker)
    member.adopt(digest(1), blocks[1])
    for ask in (member.validate, member.propose):
        assert isinstance(ask(blocks[2]), NotYet) == member.retry_needed == waits
    assert (member.is_deriving, leader.is_deriving) == (waits, False)


def test_a_later_epoch_has_no_genesis_to_build_on():
    leader, blocks = led(1)
    member = SnapshotApplication(replace(setting(), epoch=2), leader.tables)
    for _ in range(2):
        assert member.propose(blocks[1]) is None
        assert member.retry_needed


def test_a_leader_asks_for_the_reveals_that_it_lacks():
    leader, asked = application(MemoryTables(), (EchoRule(),)), []
    leader.on_missing_bodies = asked.append
    seen = replace(body(1, []), reveals=(keccak(b"bid"),))
    assert (
        leader.propose(Candidate(CONFIG, 1, 1, tuple(signed(member, seen) for member in range(3))))
        is None
    )
    assert asked == [{keccak(b"bid")}]


@pytest.mark.parametrize("addition", [{"reports": b"x"}, {"feeds": (SeenFeed(0, 1, 1),)}])
def test_an_observation_may_carry_reports_and_feeds(addition):
    member = SnapshotApplication(setting(), MemoryTables())
    assert member.check_observation(signed(0, body(1, []))) is None
    assert member.check_observation(signed(0, replace(body(1, []), **addition))) is None


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"tick": 0}, Reason.MALFORMED),
        ({"tick": 2}, Reason.MALFORMED),
        ({"body": b"x"}, Reason.MALFORMED),
        ({"rest_root": bytes(32)}, Reason.WRONG_OBSERVATIONS),
        ({"rest_root": b"\xff" * 32}, Reason.WRONG_OBSERVATIONS),
    ],
)
def test_nothing_is_proposed_with_an_observation_that_differs_from_its_envelope(change, reason):
    leader, observation = application(MemoryTables()), replace(signed(0, body(1, [])), **change)
    assert leader.check_observation(observation) is reason
    assert leader.propose(Candidate(CONFIG, 1, 1, (observation,))) is None
