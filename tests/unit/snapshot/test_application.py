"""The snapshot application derives identical payloads, and keeps or fetches the right states."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import msgpack
import pytest

from keeper.chain.index.observation import SeenFeed
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.snapshot import application as module
from keeper.snapshot.application import SnapshotApplication
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import derive
from keeper.snapshot.header import PAYLOAD_CODEC
from keeper.snapshot.state import decode_state
from keeper.snapshot.types import Snapshot
from p2p.consensus.application import Candidate, NotYet, Proposed, Valid, Wrong
from tests.support.models.snapshots import (
    CHAIN,
    CONFIG,
    EchoRule,
    MemoryTables,
    application,
    balance_log,
    body,
    run_views,
    setting,
    signed,
)
from tests.unit.snapshot.sample_candidates import ALICE, candidate_of, env


def proposal(tables: MemoryTables) -> tuple[Candidate, Valid]:
    """Return a leader's proposal and the verdict that every validator must reach."""
    heads = [tables.head(2), tables.head(3)]
    candidate = candidate_of(*(signed(member, body(1, heads)) for member in range(3)))
    proposed = application(tables, (EchoRule(),)).propose(candidate)
    assert proposed is not None
    return replace(candidate, payload=proposed.payload), Valid(proposed.root)


@pytest.fixture
def tables():
    return env()


def test_a_payload_recomputed_by_another_keeper_is_byte_equal(tables) -> None:
    candidate, right = proposal(tables)
    other = application(tables, (EchoRule(),))
    proposed = other.propose(replace(candidate, payload=b""))
    assert proposed == Proposed(candidate.payload, right.root)
    assert other.validate(candidate) == right


def test_retry_needed_is_set_while_an_input_is_missing() -> None:
    """A keeper retries after indexing a block only if `retry_needed` is set."""
    candidate, right = proposal(env())
    tables = env(2)
    other = application(tables, (EchoRule(),))
    for question in (candidate, replace(candidate, parent=keccak(b"unknown"))):
        other.retry_needed = False
        assert isinstance(other.validate(question), NotYet)
        assert other.retry_needed
    other.retry_needed = False
    assert other.propose(replace(candidate, payload=b"")) is None
    assert other.retry_needed
    other.retry_needed = False
    tables.add(3, [balance_log(ALICE, 3_000_000)])
    assert other.validate(candidate) == right
    assert not other.retry_needed


def test_the_snapshot_marks_the_accounts_of_the_cut(tables) -> None:
    candidate, _ = proposal(tables)
    leader = application(tables, (EchoRule(),))
    leader.adopt(keccak(b"1"), candidate)
    state = leader.states[keccak(b"1")]
    assert state.cut[CHAIN].number == 3
    assert state.margins[ALICE].equity > 0
    assert state.header.totals.equity == state.margins[ALICE].equity
    assert state.header.totals.accounts == 1


def test_three_keepers_agree_on_ten_views(tables) -> None:
    keepers = {member: application(tables, (EchoRule(),)) for member in range(3)}
    payloads = run_views(keepers, [tables.head(3)], 10)
    assert len(set(payloads)) == 10
    newest = {keccak(list(k.states.values())[-1].state.encode()) for k in keepers.values()}
    assert len(newest) == 1


def tampered(payload: bytes, change: str) -> bytes:
    header, decisions, bodies = PAYLOAD_CODEC.decode(payload)
    zero = keccak(b"lie")
    if change == "cut":
        header = replace(header, cut=(replace(header.cut[0], number=2),))
    elif change == "decisions":
        decision = Decision("Echo", CHAIN, b"\x11" * 20, b"\x09", zero, (9,))
        decisions = (decision,)
    elif change == "missing decision":
        decisions = ()
    elif change == "attachment":
        bodies = (b"nobody asked for this",)
    elif change == "totals":
        header = replace(header, totals=replace(header.totals, equity=1))
    else:
        header = replace(header, **{change: zero if change.endswith(("root", "hash")) else 99})
    return PAYLOAD_CODEC.encode((header, decisions, bodies))


@pytest.mark.parametrize(
    ("change", "reason", "field"),
    [
        ("cut", Reason.WRONG_CUT, "cut"),
        ("price_root", Reason.WRONG_PRICES, "price_root"),
        ("state_root", Reason.WRONG_HEADER, "state_root"),
        ("watch_root", Reason.WRONG_HEADER, "watch_root"),
        ("book_hash", Reason.WRONG_HEADER, "book_hash"),
        ("totals", Reason.WRONG_HEADER, "totals"),
        ("tick", Reason.WRONG_HEADER, "tick"),
        ("view", Reason.WRONG_HEADER, "view"),
        ("epoch", Reason.WRONG_HEADER, "epoch"),
        ("decisions", Reason.WRONG_DECISIONS, "Echo"),
        ("missing decision", Reason.WRONG_DECISIONS, "Echo"),
        ("attachment", Reason.MALFORMED, "attaches too much"),
    ],
)
def test_a_tampered_payload_is_rejected_with_the_wrong_field(
    change: str, reason: Reason, field: str, tables
) -> None:
    candidate, _ = proposal(tables)
    verdict = application(tables, (EchoRule(),)).validate(
        replace(candidate, payload=tampered(candidate.payload, change))
    )
    assert isinstance(verdict, Wrong)
    assert verdict.reason is reason
    assert field in verdict.detail


def test_an_observation_whose_body_is_not_what_was_signed_is_refused(tables) -> None:
    candidate, _ = proposal(tables)
    first, *others = candidate.observations
    forged = replace(first, heads_root=keccak(b"other"))
    verdict = application(tables, (EchoRule(),)).validate(
        replace(candidate, observations=(forged, *others))
    )
    assert isinstance(verdict, Wrong)
    assert verdict.reason is Reason.WRONG_OBSERVATIONS


def test_an_observation_of_another_tick_is_refused() -> None:
    leader = application(env())
    late = signed(0, body(2, []))
    assert leader.check_observation(replace(late, tick=1)) is Reason.MALFORMED
    assert leader.check_observation(late) is None


def test_a_dropped_observation_changes_the_payload_or_is_below_quorum(tables) -> None:
    candidate, _ = proposal(tables)
    verdict = application(tables, (EchoRule(),)).validate(
        replace(candidate, observations=candidate.observations[:2])
    )
    assert isinstance(verdict, Wrong)


def test_a_keeper_that_lacks_a_block_waits_instead_of_refusing(tables) -> None:
    candidate, right = proposal(tables)
    behind = env(2)
    other = application(behind, (EchoRule(),))
    verdict = other.validate(candidate)
    assert isinstance(verdict, NotYet)
    assert "31501:3" in verdict.missing
    behind.add(3, [balance_log(ALICE, 3_000_000)])
    assert other.validate(candidate) == right


def test_a_keeper_whose_own_table_differs_does_not_vote(tables) -> None:
    candidate, _ = proposal(tables)
    different = env(2)
    different.add(3, [balance_log(ALICE, 7)])
    verdict = application(different, (EchoRule(),)).validate(candidate)
    assert isinstance(verdict, NotYet)


def test_an_unknown_parent_is_waited_for(tables) -> None:
    candidate, _ = proposal(tables)
    verdict = application(tables).validate(replace(candidate, parent=keccak(b"?")))
    assert verdict == NotYet(Reason.MISSING_PARENT.value)


@pytest.mark.parametrize(
    "payload", [b"", b"\xc1", msgpack.packb([1, 2, 3]), msgpack.packb([[], [], []]), b"\x93\x90"]
)
def test_garbage_is_malformed(payload: bytes, tables) -> None:
    candidate, _ = proposal(tables)
    verdict = application(tables).validate(replace(candidate, payload=payload))
    assert isinstance(verdict, Wrong)
    assert verdict.reason is Reason.MALFORMED


def test_a_reveal_reported_by_enough_must_be_attached(tables) -> None:
    reveal = b"a bid"
    reported = replace(body(1, [tables.head(3)]), reveals=(keccak(reveal),))
    candidate = candidate_of(*(signed(member, reported) for member in range(3)))
    leader = application(tables, (EchoRule(),))
    assert leader.propose(candidate) is None
    leader.bodies = lambda: {keccak(reveal): reveal}
    proposed = leader.propose(candidate)
    assert proposed is not None
    other = application(tables, (EchoRule(),))
    assert isinstance(other.validate(replace(candidate, payload=proposed.payload)), Valid)
    header, decisions, _ = PAYLOAD_CODEC.decode(proposed.payload)
    stripped = PAYLOAD_CODEC.encode((header, decisions, ()))
    verdict = other.validate(replace(candidate, payload=stripped))
    assert isinstance(verdict, Wrong)
    assert verdict.reason is Reason.MISSING_BODY


def newest(keeper: SnapshotApplication) -> Snapshot:
    return list(keeper.states.values())[-1]


def test_state_round_trip_and_bad_bytes(tables) -> None:
    keeper = application(tables, (EchoRule(),))
    run_views({0: keeper}, [tables.head(3)], 3)
    agreed = newest(keeper).state
    assert decode_state(agreed.encode()) == agreed
    assert newest(keeper).header.book_hash == agreed.hash()
    with pytest.raises(ValueError, match="SnapshotState"):
        decode_state(agreed.encode() + b"\0")


def test_each_keeper_derives_a_view_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    derived = []

    def counted(*arguments: object) -> object:
        derived.append(arguments[3])
        return derive(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr("keeper.snapshot.application.derive", counted)
    tables = MemoryTables()
    head = tables.add(1, [balance_log(ALICE, 5_000_000)])
    leader, other = application(tables), application(tables)
    run_views({0: leader}, [head], 3)  # proposes, validates and adopts its own block
    assert derived == [1, 2, 3]
    derived.clear()
    run_views({0: application(tables), 1: other}, [head], 3)
    assert derived == [1, 1, 2, 2, 3, 3]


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
