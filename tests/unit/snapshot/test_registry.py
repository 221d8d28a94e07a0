"""An incrementally updated registry and state tree equal those that the definition gives."""

import random

import msgspec
import pytest

from keeper.common.hashing import keccak
from keeper.common.legs import legs_hash
from keeper.snapshot.registry import RegisteredAccount, Registry, build_tree, register
from keeper.snapshot.state import SnapshotState, decode_state
from tests.support.models import margin_books as support


def defined(before, legs):
    """Return the next registry, by a pass over all accounts."""
    after = dict(before)
    for account in sorted(legs.keys() | before.keys()):
        digest = legs_hash(legs.get(account, ()))
        old = before.get(account, RegisteredAccount(len(after), 0, b""))
        after[account] = RegisteredAccount(
            old.index, old.sequence + (digest != old.legs_hash), digest
        )
    after = {account: entry for account, entry in after.items() if account in legs}
    free = sorted(set(range(len(after))) - {entry.index for entry in after.values()})
    last = sorted(account for account, entry in after.items() if entry.index >= len(after))
    for account, index in zip(last, free, strict=True):
        after[account] = RegisteredAccount(index, after[account].sequence, after[account].legs_hash)
    return dict(sorted(after.items()))


@pytest.mark.parametrize("accounts", [5, 40, 300])
def test_the_updated_registry_and_tree_equal_the_defined_ones(accounts):
    draw, names = random.Random(6), [keccak(b"%d" % number) for number in range(accounts)]
    legs, registry, tree = {}, Registry(), None
    for turn in range(60):
        changed = draw.sample(names, draw.choice([0, 1, 2, accounts]))
        legs = legs | {name: tuple(support.account_legs(draw, 1)) for name in changed}
        legs = {name: held for name, held in legs.items() if held}
        if turn % 9 == 8:  # the state came from a peer
            registry, tree, changed = Registry.decode(registry.encode()), None, None
        before, parent = dict(registry), tree
        registry, tree = register(registry, tree, legs, changed)
        expected = defined(before, legs)
        assert list(registry.items()) == list(expected.items())
        assert tree.tree.root == build_tree(expected).tree.root
        rows = [[name, at.index, at.sequence, at.legs_hash] for name, at in expected.items()]
        assert registry.encode() == msgspec.msgpack.encode(rows)
        if parent is not None:  # its other children need it as it was
            assert parent.tree.root == build_tree(before).tree.root


@pytest.mark.parametrize(
    "rows",
    [
        b"\x92\x94\xc4\x01b\x00\x01\xc4\x00\x94\xc4\x01a\x01\x01\xc4\x00",
        b"\x92\x94\xc4\x01a\x00\x01\xc4\x00\x94\xc4\x01a\x01\x01\xc4\x00",
        b"\x91\x94\xc4\x01a\xcc\x00\x01\xc4\x00",
        b"\x91\x93\xc4\x01a\x00\x01",
        b"\xc0",
    ],
    ids=["unsorted", "repeated", "long number", "short row", "no list"],
)
def test_a_state_whose_registry_is_not_canonical_is_refused(rows):
    assert SnapshotState({}, {}, {}, ()).encode() == b"\x94\x90\x90\x90\x90"
    with pytest.raises(ValueError, match="malformed"):
        decode_state(b"\x94\x90" + rows + b"\x90\x90")
