"""Archived views are read back unchanged, and a seal alone proves an account."""

import lzma
from dataclasses import replace
from pathlib import Path

import pytest
from coincurve import PrivateKey

from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.contracts.leaves import seal_message
from keeper.margin.audit.proof import dumps, fault, loads
from keeper.snapshot.archive import HISTORY_VIEWS, Archive
from keeper.snapshot.queries.summary import account_of, prove_account, summary
from keeper.snapshot.seals import is_sealed
from keeper.snapshot.types import Snapshot
from tests.support.models.snapshots import (
    NETWORK,
    EchoRule,
    MemoryTables,
    application,
    balance_log,
    run_views,
    setting,
)
from tests.support.shared_data import FORMAT_1

ALICE, BOB = keccak(b"alice"), keccak(b"bob")
KEY = PrivateKey(keccak(b"the group's key"))
GROUP_KEY = int.from_bytes(KEY.public_key.format()[1:], "big")


def snapshots(views: int) -> list[tuple[bytes, Snapshot]]:
    tables = MemoryTables()
    tables.add(1, [balance_log(ALICE, 5_000_000), balance_log(BOB, 1_000_000)])
    keeper = application(tables, (EchoRule(),))
    run_views({0: keeper}, [tables.head(1)], views)
    return [(digest, keeper.states[digest]) for digest in list(keeper.states)[-views:]]


def seal(view: int, root: bytes) -> tuple[int, int, int]:
    """Return (rx, ry, s); nothing here reads ry."""
    signature = KEY.sign_schnorr(seal_message(NETWORK, 1, view, root))
    return int.from_bytes(signature[:32], "big"), 0, int.from_bytes(signature[32:], "big")


def filled(views: int) -> tuple[Archive, list[tuple[bytes, Snapshot]]]:
    archive, derived = Archive(Store(":memory:")), snapshots(views)
    for digest, snapshot in derived:
        archive.add(digest, snapshot, 1_000 + snapshot.header.view)
    return archive, derived


def test_a_view_round_trips_and_only_its_first_seal_is_kept() -> None:
    archive, views = filled(3)
    digest, snapshot = views[1]
    stored = archive.get(2)
    assert stored is not None
    assert (stored.digest, stored.header, stored.root) == (digest, snapshot.header, snapshot.root)
    assert stored.decisions == snapshot.decisions
    assert (stored.seal, stored.final_ms, stored.sealed_ms) == (None, 1_002, None)
    archive.add_seal(2, (1, 2, 3), 1_500)
    archive.add_seal(2, (9, 9, 9), 1_600)
    sealed = archive.newest_sealed()
    assert sealed == replace(stored, seal=(1, 2, 3), sealed_ms=1_500)
    assert archive.counts() == (3, 1)
    assert [archived.header.view for archived in archive.since(1)] == [2, 3]


def test_the_newest_state_is_that_of_the_last_final_view() -> None:
    archive, views = filled(3)
    assert archive.newest_state() == (3, views[-1][1].state)
    assert Archive(Store(":memory:")).newest_state() is None


def test_history_is_bounded_by_count_and_not_by_view(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("keeper.snapshot.archive.HISTORY_VIEWS", 1)
    archive, views = filled(2)
    archive.add_seal(1, (1, 2, 3), 1)
    assert archive.counts() == (2, 1)
    late = replace(views[-1][1], header=replace(views[-1][1].header, view=HISTORY_VIEWS + 2))
    archive.add(keccak(b"late"), late, 1)
    assert archive.get(1) is None
    assert archive.get(2) is not None
    assert archive.counts() == (2, 0)
    archive.add_seal(2, (1, 2, 3), 1)
    archive.add_seal(2, (1, 2, 3), 1)
    assert archive.counts() == (2, 1)


def test_a_leaf_is_found_only_where_it_is_sealed() -> None:
    archive, views = filled(2)
    leaf = views[1][1].decisions[-1].leaf
    assert archive.find_leaf(leaf, 0) is None
    archive.add_seal(2, (1, 2, 3), 1)
    stored = archive.find_leaf(leaf, 0)
    assert stored is not None
    assert stored.header.view == 2
    assert archive.find_leaf(leaf, 3) is None


def test_an_account_is_proven_by_the_seal_and_a_changed_file_is_not() -> None:
    archive, views = filled(1)
    snapshot = views[0][1]
    archive.add_seal(1, seal(1, snapshot.root), 1)
    archived = archive.get(1)
    assert archived is not None
    assert summary(archived)["sealed"]
    known = account_of(snapshot, ALICE)
    assert known is not None
    assert known["equity_uusd"] == snapshot.margins[ALICE].equity
    facts = prove_account(setting((EchoRule(),)), snapshot, archived, GROUP_KEY, ALICE)
    assert facts[0].tree == "state"
    for fact in facts:
        assert fault(loads(dumps(fact)), is_sealed) is None
        other = replace(fact.fact, values=tuple(reversed(fact.fact.values)))
        assert fault(replace(fact, fact=other), is_sealed) is not None
        assert fault(replace(fact, s=fact.s ^ 1), is_sealed) is not None
        assert fault(replace(fact, root=keccak(b"another root")), is_sealed) is not None
        assert fault(replace(fact, group_key=GROUP_KEY ^ 1), is_sealed) is not None


def test_unsealed_views_and_unknown_accounts_have_no_proof() -> None:
    archive, views = filled(1)
    archived = archive.get(1)
    assert archived is not None
    with pytest.raises(ValueError, match="not sealed here"):
        prove_account(setting(), views[0][1], archived, GROUP_KEY, ALICE)
    assert account_of(views[0][1], keccak(b"nobody")) is None
    sealed = replace(archived, seal=(1, 2, 3))
    with pytest.raises(ValueError, match="does not know the account"):
        prove_account(setting(), views[0][1], sealed, GROUP_KEY, keccak(b"nobody"))


def test_the_archive_of_the_first_release_opens_whole(tmp_path: Path) -> None:
    file = tmp_path / "keeper.db"
    file.write_bytes(lzma.decompress((FORMAT_1 / "home4/keeper.db.xz").read_bytes()))
    read = Archive(Store(file, read_only=True)).since(0)
    assert any(view.decisions for view in read)
    archive = Archive(Store(file))
    assert archive.since(0) == read
    sealed = {d.leaf: view for view in reversed(read) if view.seal for d in view.decisions}
    assert {archive.sealed_in(leaf) for leaf in sealed} == {v.header.view for v in sealed.values()}
