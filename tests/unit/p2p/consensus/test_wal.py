"""Both logs behave alike, and the one on disk survives a restart."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from keeper.common.errors import StoreError
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from p2p.consensus.effects import Noted
from p2p.consensus.history import answer_need, answer_sync, finalized_since, verify_history
from p2p.consensus.journal import Journal
from p2p.consensus.voting import Evidence
from p2p.consensus.wal import MAX_EVIDENCE_PER_MEMBER, Final, OpenedLog, Record, StoreLog, VoteLog
from p2p.types import (
    NO_DIGEST,
    Certificate,
    Committee,
    History,
    Kind,
    Need,
    Proposal,
    SignedObservation,
    Vote,
)
from p2p.wire import MAX_BODY, MAX_FRAME, VIEW_BITS, decode, digest_of, encode
from tests.support.consensus.cluster import CheapSigner, Cluster, NetworkFaults, make_committee
from tests.support.consensus.memory_log import MemoryLog

CONFIG = keccak(b"config")
SIG = bytes(64)
BODY = Proposal(1, 3, 2, keccak(b"parent"), 7, b"payload", keccak(b"root"), (), (), 0, SIG)
DIGEST = digest_of(BODY)


def vote(kind: Kind, view: int) -> Vote:
    return Vote(1, kind, view, NO_DIGEST if kind is Kind.NULLIFY else DIGEST, 2, SIG)


def proof(kind: Kind, view: int) -> Certificate:
    digest = NO_DIGEST if kind is Kind.NULLIFY else DIGEST
    return Certificate(1, kind, view, digest, 0b111, (SIG, SIG, SIG))


@pytest.fixture(params=["memory", "disk"])
def log(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Callable[[], VoteLog]]:
    """Give a function that returns the log, as a program that has just started would see it."""
    memory = MemoryLog()
    stores: list[Store] = []

    def restarted() -> VoteLog:
        if request.param == "memory":
            return memory
        for store in stores:
            store.close()
        stores.append(Store(tmp_path / "keeper.db"))
        return StoreLog(stores[-1])

    yield restarted
    for store in stores:
        store.close()


def test_an_empty_log_is_not_opened(log: Callable[[], VoteLog]) -> None:
    restored = log().restore(1, CONFIG)
    assert not restored.opened
    assert restored.final is None
    assert (restored.votes, restored.proposals, restored.certificates) == ((), (), ())
    log().write((OpenedLog(CONFIG),))
    assert log().restore(1, CONFIG).opened
    assert not log().restore(1, keccak(b"another")).opened


def test_the_state_needed_to_resume_is_restored(log: Callable[[], VoteLog]) -> None:
    old, new = replace(BODY, view=2), replace(BODY, view=4)
    written: list[Record] = [
        old, BODY, new,
        vote(Kind.NOTARIZE, 2), vote(Kind.NOTARIZE, 3), vote(Kind.FINALIZE, 3),
        vote(Kind.NULLIFY, 4),
        proof(Kind.NOTARIZE, 2), proof(Kind.NOTARIZE, 3), proof(Kind.FINALIZE, 3),
        Final(1, 3, DIGEST),
    ]  # fmt: skip
    log().write(written)
    restored = log().restore(1, CONFIG)
    assert restored.final == Final(1, 3, DIGEST)
    assert restored.final_tick == 7
    assert {(v.view, v.kind) for v in restored.votes} == {
        (3, Kind.NOTARIZE),
        (3, Kind.FINALIZE),
        (4, Kind.NULLIFY),
    }
    assert [body.view for body in restored.proposals] == [4]
    assert {(c.view, c.kind) for c in restored.certificates} == {
        (3, Kind.NOTARIZE),
        (3, Kind.FINALIZE),
    }
    assert log().proposal(1, 3, DIGEST) == BODY
    assert log().proposal(2, 3, DIGEST) is None
    assert log().certificate(1, Kind.FINALIZE, 3) == proof(Kind.FINALIZE, 3)
    assert log().certificate(1, Kind.NULLIFY, 3) is None
    assert log().votes(1, 3) == (vote(Kind.NOTARIZE, 3), vote(Kind.FINALIZE, 3))
    assert log().finals(1, 0, 5) == (Final(1, 3, DIGEST),)
    assert log().finals(1, 3, 5) == ()
    assert log().restore(2, CONFIG).final is None, "epochs do not mix"


def test_a_request_for_the_highest_view_is_answered(log: Callable[[], VoteLog]) -> None:
    last = decode(encode(Need((1 << VIEW_BITS) - 1)))
    assert isinstance(last, Need)
    assert answer_need(log(), 1, last.view) == ()
    assert answer_sync(log(), 1, last.view) is None


def test_the_first_vote_of_a_kind_is_the_one_that_counts(log: Callable[[], VoteLog]) -> None:
    first = vote(Kind.NOTARIZE, 5)
    log().write((first, replace(first, digest=keccak(b"other"))))
    assert log().votes(1, 5) == (first,)


def test_blocks_too_large_for_one_history_do_not_stall_a_sync(log: Callable[[], VoteLog]) -> None:
    seen = SignedObservation(1, CONFIG, 7, *[bytes(32)] * 3, bytes(MAX_BODY), 0, SIG)
    parent, before = CONFIG, 0
    for view, size, attached in ((1, 250, 0), (2, 250, 0), (3, 1, 0), (4, 256, 15), (5, 1, 0)):
        body = replace(
            BODY, view=view, parent_view=before, parent=parent, payload=bytes(1024 * size),
            observations=(seen,) * attached,
        )  # fmt: skip
        parent, before = digest_of(body), view
        log().write((body, Final(1, view, parent)))
        if view in (2, 4, 5):
            log().write((replace(proof(Kind.FINALIZE, view), digest=parent),))
    assert [synced_views(log(), view) for view in range(5)] == [[2], [2], [5], [5], [5]]


def synced_views(log: VoteLog, view: int) -> list[int]:
    answer = answer_sync(log, 1, view)
    assert answer is not None
    assert decode(encode(answer)) == answer
    return [block.view for block in answer.blocks]


def test_evidence_is_kept_in_order(log: Callable[[], VoteLog]) -> None:
    pair = Evidence(CONFIG, vote(Kind.NULLIFY, 3), vote(Kind.FINALIZE, 3))
    log().write((pair,))
    log().write((replace(pair, second=vote(Kind.FINALIZE, 4)),))
    assert [pair.second.view for pair in log().evidence()] == [3, 4]
    assert log().evidence()[0] == pair


def test_evidence_per_member_is_bounded(log: Callable[[], VoteLog]) -> None:
    def pair(view: int, signer: int) -> Evidence:
        votes = (vote(Kind.NULLIFY, view), vote(Kind.FINALIZE, view))
        return Evidence(CONFIG, *(replace(own_vote, signer=signer) for own_vote in votes))

    for view in range(1, 40):
        log().write((pair(view, 1),))
    log().write((pair(40, 2),))
    stored = [(pair.culprit, pair.view) for pair in log().evidence()]
    assert stored == [*((1, view) for view in range(1, MAX_EVIDENCE_PER_MEMBER + 1)), (2, 40)]


@pytest.mark.slow
def test_the_final_chain_is_served_from_the_log(log: Callable[[], VoteLog]) -> None:
    cluster = Cluster(4, 3, faults=NetworkFaults(calm_at=1.0)).run(5.0)
    keeper = cluster.keepers[0]
    source = keeper.log
    for final in source.finals(1, 0, 1000):
        body = source.proposal(1, final.view, final.digest)
        direct = source.certificate(1, Kind.FINALIZE, final.view)
        log().write([r for r in (body, direct, final) if r is not None])
    finalized = list(finalized_since(log(), 1, 0))
    assert [(f.view, f.digest) for f in finalized] == cluster.chain(keeper)
    part = answer_sync(log(), 1, 0, 5)
    assert part is not None
    assert len(encode(part)) < MAX_FRAME
    committee, scheme = make_committee(4), CheapSigner(b"")
    assert verify_history(committee, scheme, part)
    tail = answer_sync(log(), 1, finalized[4].view, 1000)
    assert tail is not None
    assert tail.blocks[-1].view == finalized[-1].view
    assert answer_sync(log(), 1, finalized[-1].view) is None
    _refuses_broken_chains(committee, scheme, part)
    answers = answer_need(log(), 1, finalized[2].view)
    assert any(
        isinstance(answer, Proposal) and digest_of(answer) == finalized[2].digest
        for answer in answers
    )
    assert answer_need(log(), 1, 9_999) == ()


def _refuses_broken_chains(committee: Committee, scheme: CheapSigner, part: History) -> None:
    gap = replace(part, blocks=part.blocks[:1] + part.blocks[2:])
    other = replace(part.blocks[1], payload=b"other")
    for broken in (
        gap,
        replace(part, blocks=part.blocks[:-1]),
        replace(part, blocks=()),
        replace(part, blocks=(part.blocks[0], other, *part.blocks[2:])),
        replace(part, certificate=replace(part.certificate, kind=Kind.NOTARIZE)),
    ):
        assert not verify_history(committee, scheme, broken)


def test_a_damaged_row_is_not_taken_for_a_vote(tmp_path: Path) -> None:
    store = Store(tmp_path / "keeper.db")
    log = StoreLog(store)
    log.write((vote(Kind.NOTARIZE, 5),))
    with store.durable() as rows:
        rows.execute("UPDATE agreement_votes SET raw = X'00'")
    with pytest.raises(StoreError, match="expected a Vote"):
        log.votes(1, 5)
    store.close()


def test_the_journal_keeps_notes_and_committees(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("p2p.consensus.journal.NOTES_KEPT", 64)
    store = Store(tmp_path / "keeper.db")
    journal = Journal(store)
    committee = make_committee(4)
    journal.store_committee(committee)
    journal.store_committee(committee)
    assert journal.committees() == (committee,)
    assert journal.committee(committee.config) == committee
    assert journal.committee(CONFIG) is None
    assert journal.last() is None
    journal.note(1, Noted(7, "entered", (2,)), 100.5)
    journal.note(1, Noted(7, "deadline", (2,), "why"), 101.25)
    assert journal.entries(1, 7) == ()
    journal.flush()
    journal.flush()
    first, second = journal.entries(1, 7)
    assert (first.at_ms, first.event, first.members) == (100_500, "entered", (2,))
    assert (second.at_ms, second.detail) == (101_250, "why")
    assert journal.last() == (1, 7)
    journal.note(1, Noted(10**12, "entered"), 1.0)
    journal.flush()
    assert journal.entries(1, 7) == (first, second), "a skip keeps the notes of the halt"
    for view in range(64):
        journal.note(2, Noted(view, "entered"), 1.0)
    assert journal.entries(2, 0) != (), "many notes are written without being asked"
    assert journal.entries(1, 7) == (), "old notes make room"
    store.close()


def test_notes_added_during_a_flush_are_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Store(tmp_path / "keeper.db")
    journal, transaction = Journal(store), store.cached

    @contextmanager
    def noting() -> Iterator[sqlite3.Connection]:
        with transaction() as rows:
            yield rows
        journal.note(1, Noted(8, "meanwhile"), 1.0)

    journal.note(1, Noted(7, "entered"), 1.0)
    monkeypatch.setattr(store, "cached", noting)
    journal.flush()
    monkeypatch.undo()
    journal.flush()
    assert [entry.event for view in (7, 8) for entry in journal.entries(1, view)] == [
        "entered",
        "meanwhile",
    ]
    store.close()


@pytest.mark.parametrize("kind", ["memory", "disk"])
def test_old_views_are_forgotten_and_evidence_is_not(tmp_path: Path, kind: str) -> None:
    store = Store(tmp_path / "keeper.db")
    log = MemoryLog(2) if kind == "memory" else StoreLog(store, 2)
    pair = Evidence(CONFIG, vote(Kind.NULLIFY, 3), vote(Kind.FINALIZE, 3))
    log.write((pair,))
    for view in (150, 160, 255, 256):
        body = replace(BODY, view=view)
        log.write((body, vote(Kind.NOTARIZE, view), proof(Kind.FINALIZE, view)))
        log.write((Final(1, view, DIGEST),))
    assert [final.view for final in log.finals(1, 0, 10)] == [160, 255, 256]
    assert log.proposal(1, 150, DIGEST) is None
    assert log.votes(1, 150) == ()
    assert log.certificate(1, Kind.FINALIZE, 150) is None
    assert log.certificate(1, Kind.FINALIZE, 160) is not None
    assert log.evidence() == (pair,)
    store.close()


@pytest.mark.parametrize("kind", ["memory", "disk"])
def test_the_previous_epoch_is_kept_until_its_views_are_pruned(tmp_path: Path, kind: str) -> None:
    store = Store(tmp_path / "keeper.db")
    log = MemoryLog(1) if kind == "memory" else StoreLog(store, 1)
    for epoch, view in ((1, 150), (1, 200), (2, 256)):
        log.write((replace(BODY, epoch=epoch, view=view), Final(epoch, view, DIGEST)))
    assert [final.view for final in log.finals(1, 0, 10)] == [200], "a late member can end it"
    assert [final.view for final in log.finals(2, 0, 10)] == [256]
    store.close()
