"""Trees: incremental equals rebuilt, every proof verifies, tampering and gaps are refused."""

import random

import pytest

from keeper.common.crypto.merkle import hash_pair as node
from keeper.common.crypto.merkle import merkle_proof, merkle_root, verify_proof
from keeper.common.crypto.merkle import verify_proof as verify
from keeper.common.hashing import keccak
from keeper.common.units import symbol
from keeper.margin.audit.proof import Struct
from keeper.margin.tree import (
    PRICE_TYPE,
    STATE_TYPE,
    WATCH_TYPE,
    ZERO,
    Tree,
    price_leaf,
    state_leaf,
    watch_leaf,
)

LEAVES = [keccak(bytes([number])) for number in range(11)]


def leaves(count: int, salt: int = 0) -> list[bytes]:
    return [keccak(f"{salt}:{i}".encode()) for i in range(count)]


@pytest.mark.parametrize("count", [1, 2, 3, 5, 8, 13, 64, 100])
def test_every_proof_verifies_in_both_shapes(count: int) -> None:
    hashes = leaves(count)
    tree = Tree(hashes)
    for i, leaf in enumerate(hashes):
        assert verify(tree.root, leaf, tree.proof(i))
        assert verify(merkle_root(hashes), leaf, merkle_proof(hashes, i))
        assert not verify(tree.root, keccak(leaf), tree.proof(i))
        if count > 1:
            wrong = [keccak(b"x"), *tree.proof(i)[1:]]
            assert not verify(tree.root, leaf, wrong)


def test_a_tree_is_the_padded_standard_tree() -> None:
    hashes = leaves(5)
    level = hashes + [ZERO] * 3
    while len(level) > 1:
        level = [node(level[i], level[i + 1]) for i in range(0, len(level), 2)]
    assert Tree(hashes).root == level[0]


def test_growth_and_updates_equal_a_rebuilt_tree() -> None:
    draw = random.Random(7)
    now = leaves(3)
    tree = Tree(now)
    for step in range(60):
        changes = {
            draw.randrange(len(now)): keccak(f"{step}/{i}".encode())
            for i in range(draw.randrange(5))
        }
        for i in range(draw.randrange(4)):
            changes[len(now) + i] = keccak(f"{step}+{i}".encode())
        for index in sorted(changes):
            now[index : index + 1] = [changes[index]]
        assert tree.update(changes) == Tree(now).root
        assert tree.depth == max(2, (len(now) - 1).bit_length())
        index = draw.randrange(len(now))
        assert verify(tree.root, now[index], tree.proof(index))


def test_depth_is_kept_and_an_empty_tree_has_the_root_of_zeros() -> None:
    assert Tree().root == ZERO
    deep = Tree(leaves(3), depth=6)
    assert len(deep.proof(0)) == 6
    assert verify(deep.root, leaves(3)[2], deep.proof(2))
    assert Tree(depth=2).root == node(node(ZERO, ZERO), node(ZERO, ZERO))


def test_gaps_are_refused_and_change_nothing() -> None:
    hashes = leaves(4)
    tree = Tree(hashes)
    root = tree.root
    with pytest.raises(ValueError, match="gap"):
        tree.update({5: keccak(b"far")})
    with pytest.raises(IndexError):
        tree.proof(4)
    assert tree.root == root
    swapped = tree.update({0: hashes[1], 1: hashes[0]})
    assert swapped == root  # sorted pairs: only the index inside a state leaf tells them apart


def test_leaves_bind_every_field() -> None:
    account, legs = keccak(b"a"), keccak(b"l")
    base = state_leaf(1, account, 2, legs, 0)
    others = {
        state_leaf(2, account, 2, legs, 0),
        state_leaf(1, legs, 2, legs, 0),
        state_leaf(1, account, 3, legs, 0),
        state_leaf(1, account, 2, account, 0),
        state_leaf(1, account, 2, legs, 1),
    }
    assert len(others | {base}) == 6
    assert watch_leaf(account, -1, 2, 3, -4, 5) == watch_leaf(account, -1, 2, 3, 0, 5)
    assert watch_leaf(account, 1, 2, 3, 0, 5) != watch_leaf(account, -1, 2, 3, 0, 5)
    assert price_leaf(symbol("ETH"), 1) != price_leaf(symbol("BTC"), 1)


@pytest.mark.parametrize(
    ("count", "depth"),
    [(0, 0), (1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (6, 3), (8, 3), (9, 4), (11, 4)],
)
def test_a_truncated_tree_has_the_least_depth_and_can_grow_again(count, depth):
    whole = Tree(LEAVES)
    tree = whole.copy()
    tree.truncate(count)
    root = merkle_root(LEAVES[:count] + [bytes(32)] * (2**depth - count))
    for built in (tree, Tree(LEAVES[:count])):
        assert (len(built), built.depth, built.root) == (count, depth, root)
        assert all(verify_proof(root, LEAVES[index], built.proof(index)) for index in range(count))
        assert built.update(dict(enumerate(LEAVES[count:], count))) == whole.root


@pytest.mark.parametrize("indices", [[-1, 0], [4], [3, 5]])
def test_an_index_outside_the_tree_is_refused(indices):
    with pytest.raises(ValueError, match="gap after 3"):
        Tree(LEAVES[:3]).update(dict.fromkeys(indices, LEAVES[9]))


@pytest.mark.parametrize(("health", "written"), [(-1, 0), (0, 0), (1, 1)])
def test_a_watch_leaf_has_a_signed_equity_and_no_negative_health(health, written):
    assert (
        watch_leaf(LEAVES[0], -5, 6, 7, health, 8)
        == Struct(WATCH_TYPE, (LEAVES[0], -5, 6, 7, written, 8)).leaf()
    )


def test_state_and_price_leaves_follow_their_types():
    name, legs_hash = LEAVES[:2]
    assert (
        state_leaf(3, name, 4, legs_hash) == Struct(STATE_TYPE, (3, name, 4, legs_hash, 0)).leaf()
    )
    assert price_leaf(name, 9) == Struct(PRICE_TYPE, (name, 9)).leaf()
