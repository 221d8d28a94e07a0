"""A tree of margins that uses its parent's leaves equals one of the reference engine's margins."""

import random
from dataclasses import replace
from unittest.mock import Mock

import pytest

from keeper.common.crypto.merkle import MerkleTree, merkle_root, verify_proof
from keeper.common.hashing import keccak
from keeper.margin.book import Book
from keeper.margin.marks import Marks
from keeper.margin.tree import watch_leaf
from keeper.settings.parameters.margin import SEAL_ALL
from keeper.snapshot import watch_tree as module
from keeper.snapshot.watch_tree import watch_tree
from tests.support.models import margin_books as support
from tests.support.models.round_margins import (
    SOL,
    account,
    book_of,
    collateral,
    marks,
    position,
)

SAVER, WHALE = [collateral(500)], [collateral(2**70)]


@pytest.mark.parametrize("limit", [SEAL_ALL, 1_100_000])
def test_the_tree_has_the_defined_leaves_after_every_kind_of_change(limit):
    draw, names = (
        random.Random(2),
        [keccak(b"%d" % number)[:31] + bytes([number % 2]) for number in range(120)],
    )
    parameters = replace(support.parameters(), watch_health_ppm=limit)
    prices, legs, book, watched = dict(support.PRICES), {}, None, None
    for turn in range(40):
        changed = draw.sample(names, 100 if turn == 1 else draw.randrange(3))
        legs = legs | {name: tuple(support.account_legs(draw, 3, 0.05)) for name in changed}
        legs = {name: held for name, held in sorted(legs.items()) if held}
        if turn % 5 == 0:
            prices = prices | {draw.choice(sorted(prices)): draw.randrange(1, 10**12)}
        book, epoch = (
            Book(Marks(prices, {}, parameters, support.AGES), legs, book, changed),
            turn // 17,
        )
        watched = watch_tree(book, epoch, watched)
        leaves = [
            watch_leaf(account, m.equity, m.imr, m.mmr, m.health_ppm, epoch)
            for account, m in book.margins.items()
            if limit == SEAL_ALL or (m.requirement and m.health_ppm < parameters.near_ppm)
        ]
        assert watched.tree.root == merkle_root(leaves)
        for index, leaf in list(enumerate(leaves))[::7]:
            assert verify_proof(watched.tree.root, leaf, watched.tree.proof(index))
    assert len(leaves) > 10
    assert [at for name in sorted(names) if (at := watched.index(name)) is not None] == list(
        range(len(leaves))
    )


def root_of(book, epoch):
    return merkle_root(
        [
            watch_leaf(name, margin.equity, margin.imr, margin.mmr, margin.health_ppm, epoch)
            for name, margin in book.margins.items()
        ]
    )


@pytest.mark.parametrize(
    ("before", "after", "epoch", "hashed"),
    [
        ([], [], 1, 0),
        ([], [], 2, 20),
        ([], [], 0, 20),
        ([SAVER], [[collateral(501)]], 1, 1),
        ([SAVER] * 3, [[collateral(499)]] * 3, 1, 3),
        ([SAVER], [[position(1, -129)]], 1, 1),
        ([SAVER], [], 1, 0),
        ([], [SAVER], 1, 1),
        ([SAVER] * 2, [[collateral(499)], [collateral(501)], SAVER], 1, 3),
        ([WHALE, SAVER], [[collateral(2**70 + 1)], WHALE], 1, 2),  # the columns clamp both amounts
        ([WHALE, SAVER], [[collateral(2**70 + 1)], WHALE, WHALE], 1, 3),
        ([SAVER], [[position(2**70)]], 1, 1),
        ([SAVER], [[position(0, -(2**70))]], 1, 1),
    ],
)
def test_only_changed_leaves_are_hashed(monkeypatch, before, after, epoch, hashed):
    monkeypatch.setattr(module, "keccak", keccak := Mock(wraps=module.keccak))
    parent, book = watch_tree(book_of(*[SAVER] * 20, *before), 1), book_of(*[SAVER] * 20, *after)
    keccak.reset_mock()
    assert watch_tree(book, epoch, parent).tree.root == root_of(book, epoch)
    assert keccak.call_count == 2 * hashed


def test_thousands_of_leaves_keep_their_order():
    book = book_of(*([collateral(amount)] for amount in range(2_050)))
    assert watch_tree(book, 1, watch_tree(book_of(), 1)).tree.root == root_of(book, 1)


def test_below_a_threshold_only_accounts_with_a_requirement_have_a_leaf():
    accounts = (
        [position(1_000, 99, SOL)],
        [position(1_000, 98, SOL)],
        [position(0, -1)],
        [position(1, 0, SOL)],
        SAVER,
    )
    watched = watch_tree(
        book_of(*accounts, valued_at=marks(watch_health_ppm=1_100_000)), 1
    )  # 99 / 90
    assert [watched.index(account(number)) for number in range(5)] == [None, 0, None, 1, None]


@pytest.mark.parametrize(("threshold", "index"), [(10**12 - 1, None), (10**12, 0), (10**12 + 1, 0)])
def test_the_highest_thresholds_seal_accounts_without_a_requirement_too(threshold, index):
    book = book_of(SAVER, valued_at=marks(watch_health_ppm=threshold))
    assert watch_tree(book, 1).index(account(0)) == index


@pytest.mark.parametrize(("changed", "is_rebuilt"), [(1, False), (16, True), (31, True)])
def test_a_few_changes_hash_only_their_paths(monkeypatch, changed, is_rebuilt):
    parent = watch_tree(book_of(*[SAVER] * 32), 1)
    book = book_of(*[SAVER] * (32 - changed), *[[collateral(1)]] * changed)
    monkeypatch.setattr(module, "MerkleTree", new_tree := Mock(wraps=MerkleTree))
    assert watch_tree(book, 1, parent).tree.root == root_of(book, 1)
    assert new_tree.called == is_rebuilt
