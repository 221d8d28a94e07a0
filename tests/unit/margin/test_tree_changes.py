"""A state tree that shrinks and grows equals a new one, and leaves are ABI-encoded structs."""

import pytest

from keeper.common.crypto.merkle import merkle_root, verify_proof
from keeper.common.hashing import keccak
from keeper.margin.audit.proof import Struct
from keeper.margin.tree import (
    PRICE_TYPE,
    STATE_TYPE,
    WATCH_TYPE,
    Tree,
    price_leaf,
    state_leaf,
    watch_leaf,
)

LEAVES = [keccak(bytes([number])) for number in range(11)]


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
