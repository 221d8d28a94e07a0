"""The archive serves proofs of decisions and margins, and states to peers that lag."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.common.crypto.merkle import verify_proof
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.margin.audit.proof import fault
from keeper.snapshot import seals
from keeper.snapshot.archive import MAX_REQUESTED, STATE_VIEWS, Archive
from keeper.snapshot.queries.summary import account_of, prove_account, prove_decisions
from keeper.snapshot.seals import SealedView, SealedViews, is_sealed, voted_view
from tests.support.models.snapshots import (
    NETWORK,
    EchoRule,
    MemoryTables,
    application,
    balance_log,
    run_views,
    setting,
)

ALICE = keccak(b"alice")


class SecondRule(EchoRule):
    name = "second"

    def initial(self):
        return b"\x10"


def derived():
    """Return view 1, which has one account and two decisions."""
    tables = MemoryTables()
    keeper = application(tables, (EchoRule(), SecondRule()))
    run_views({0: keeper}, [tables.add(1, [balance_log(ALICE, 10**9)])], 1)
    return list(keeper.states.values())[-1]


def add(archive, snapshot, view):
    archive.add(
        view.to_bytes(32), replace(snapshot, header=replace(snapshot.header, view=view)), 10 * view
    )


def archive_of(snapshot, count, store=None):
    """Return an archive of views that repeat a snapshot. Only the first is sealed."""
    archive = Archive(store or Store(":memory:"))
    for view in range(1, count + 1):
        add(archive, snapshot, view)
    archive.add_seal(1, (7, 8, 9), 0)
    return archive


def test_each_decision_and_the_header_are_proven_under_the_seal():
    snapshot = derived()
    views = SealedViews(NETWORK, archive_of(snapshot, 2))
    for decision in snapshot.decisions:
        proven = views.containing(decision.leaf).prove(decision.leaf)
        assert (proven.decision, proven.seal) == (decision, (1, 1, snapshot.root, 7, 8, 9))
        assert verify_proof(snapshot.root, decision.leaf, proven.proof)
    assert verify_proof(snapshot.root, snapshot.leaves(setting())[0], views.view(1).header_proof())


def test_an_unsealed_or_unknown_view_proves_nothing():
    archive = archive_of(derived(), 2)
    views = SealedViews(NETWORK, archive)
    assert views.view(2) is views.view(3) is views.containing(bytes(32)) is None
    with pytest.raises(ValueError, match="not sealed"):
        SealedView(NETWORK, archive.get(2))
    with pytest.raises(ValueError, match="not sealed"):
        prove_decisions(setting(), archive.get(2), 1)


def test_the_least_recently_used_view_is_read_again(monkeypatch):
    monkeypatch.setattr(seals, "CACHED_VIEWS", 2)
    archive = archive_of(derived(), 3)
    for view in (2, 3):
        archive.add_seal(view, (7, 8, 9), 0)
    views = SealedViews(NETWORK, archive)
    first, second, *_ = map(views.view, (1, 2, 1, 3))
    assert views.view(1) is first
    assert views.view(2) is not second


def test_votes_come_from_the_first_view_that_has_a_certificate_and_its_block(monkeypatch):
    monkeypatch.setattr(seals, "finality_arguments", lambda block, votes: block)
    log = SimpleNamespace(
        certificate=lambda epoch, kind, view: SimpleNamespace(digest=b"") if view > 1 else None,
        proposal=lambda epoch, view, digest: "block" if view > 2 else None,
    )
    snapshot = derived()
    voted = voted_view(NETWORK, archive_of(snapshot, 4), log, snapshot.decisions[0].leaf)
    assert (voted.seal, voted.votes) == ((1, 3, snapshot.root, 0, 0, 0), "block")


def test_an_account_has_proofs_of_its_legs_and_its_margin_also_without_a_cache():
    snapshot = replace(derived(), cache=None)
    facts = prove_account(setting(), snapshot, archive_of(snapshot, 1).get(1), 1, ALICE)
    assert [(fact.tree, fault(fact, lambda _: True)) for fact in facts] == [
        ("state", None),
        ("watch", None),
    ]
    assert account_of(snapshot, ALICE)["free_collateral_uusd"] == 998_900_000  # λ is 0.11 %


def test_the_proof_of_a_header_binds_each_of_its_figures():
    fact = prove_decisions(setting(), archive_of(derived(), 1).get(1), 1)
    assert fault(fact, lambda _: True) is fault(replace(fact, header=None), lambda _: True) is None
    for accounts in range(2, 10):
        header = replace(fact.header, values=(*fact.header.values[:-1], accounts))
        assert "not the one" in fault(replace(fact, header=header), lambda _: True)


@pytest.mark.parametrize("group_key", [-1, 0, 2**256])
def test_a_key_that_is_no_point_seals_nothing(group_key):
    assert not is_sealed(prove_decisions(setting(), archive_of(derived(), 1).get(1), group_key))


@pytest.mark.parametrize(("time_ms", "view"), [(9, None), (10, 1), (19, 1), (20, 2)])
def test_a_time_selects_the_view_that_was_final_then(time_ms, view):
    archived = archive_of(derived(), 2).at(time_ms)
    assert (archived and archived.header.view) == view


@pytest.mark.parametrize(
    ("views_left", "others", "is_kept"),
    [(0, 0, False), (1, 0, True), (2, MAX_REQUESTED - 1, True), (2, MAX_REQUESTED, False)],
)
def test_a_requested_state_is_kept_longer_unless_many_others_are(views_left, others, is_kept):
    snapshot, first = derived(), (1).to_bytes(32)
    archive = archive_of(snapshot, 10)
    for view in range(1, others + 2):
        assert archive.encoded_state(view.to_bytes(32), 3, 9) == snapshot.state.encode()[3:9]
    add(archive, snapshot, 10 + STATE_VIEWS - views_left)
    assert bool(archive.encoded_state(first, 3, 9)) == is_kept


def test_pruning_an_unsealed_view_leaves_the_number_of_seals(monkeypatch):
    monkeypatch.setattr("keeper.snapshot.archive.HISTORY_VIEWS", 1)
    assert archive_of(derived(), 4).counts() == (2, 0)


@pytest.mark.parametrize("first_lost", [1, 2])
def test_a_restart_needs_the_state_of_the_newest_view(first_lost):
    store = Store(":memory:")
    archive = archive_of(derived(), 2, store)
    assert archive.state()[1].state is archive.newest_state()[1]
    with store.cached() as rows:
        rows.execute("DELETE FROM states WHERE view >= ?", (first_lost,))
    assert archive.state() is None
