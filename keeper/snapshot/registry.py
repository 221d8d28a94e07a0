"""Maintain the accounts of the state tree, their sequence numbers, and the tree itself.

The state tree is a Merkle tree with one leaf per account. The leaf hashes the account's legs, which
are its balances, positions and debts.

legs of this view ─┬─ unchanged ───▶ the same entry, nothing is hashed
                   ├─ changed ─────▶ sequence + 1, new leaf
                   ├─ new account ─▶ next index, in id order
                   └─ none left ───▶ from rule set 2 on, the last entry takes over its index
"""

from collections.abc import Mapping
from dataclasses import replace

from keeper.common.legs import Leg, legs_hash
from keeper.margin.tree import Tree, state_leaf
from keeper.snapshot.state import RegisteredAccount

Registry = Mapping[bytes, RegisteredAccount]
Legs = Mapping[bytes, tuple[Leg, ...]]


def register(before: Registry, known_legs: Legs, legs: Legs) -> Registry:
    """Return the registry after a view.

    Args:
        before: the parent's registry.
        known_legs: the parent's legs; empty if its state was fetched from a peer.
        legs: this view's legs.
    """
    if legs is known_legs and before:
        return before
    after = dict(before)
    previous = known_legs or before  # without known legs, any registered account may have had some
    changed = [
        account
        for account, account_legs in legs.items()
        if known_legs.get(account) is not account_legs
    ]
    for account in sorted({*changed, *(previous.keys() - legs.keys())}):
        account_legs, known = legs.get(account, ()), before.get(account)
        digest = legs_hash(account_legs)
        if known is None:
            after[account] = RegisteredAccount(len(after), 1, digest)
        elif known.legs_hash != digest:
            after[account] = RegisteredAccount(known.index, known.sequence + 1, digest)
    return dict(sorted(after.items())) if len(after) > len(before) else after


def without_empty(registry: Registry, legs: Legs) -> Registry:
    """Return the registry without the accounts that have no legs; its indices stay contiguous."""
    if len(registry) == len(legs):  # every account with legs is registered
        return registry
    after = {account: entry for account, entry in registry.items() if account in legs}
    free = sorted(set(range(len(after))) - {entry.index for entry in after.values()})
    moved = [account for account, entry in after.items() if entry.index >= len(after)]
    for account, index in zip(sorted(moved), free, strict=True):
        after[account] = replace(after[account], index=index)
    return after


def _leaf(account: bytes, entry: RegisteredAccount) -> bytes:
    return state_leaf(entry.index, account, entry.sequence, entry.legs_hash)


def build_tree(registry: Registry) -> Tree:
    """Build the state tree from scratch."""
    ordered = sorted(registry.items(), key=lambda item: item[1].index)
    return Tree(_leaf(account, entry) for account, entry in ordered)


def state_tree(tree: Tree, before: Registry, after: Registry) -> Tree:
    """Return the state tree after a view.

    Args:
        tree: the parent's tree, which is not modified; empty if its state was fetched from a peer.
        before: the parent's registry.
        after: this view's registry, as returned by `register` and `without_empty`.
    """
    if len(tree) != len(before) or len(after) < len(before):
        return build_tree(after)
    if after is before:
        return tree
    next_tree = tree.copy()
    changed = {a: entry for a, entry in after.items() if before.get(a) is not entry}
    next_tree.update({entry.index: _leaf(account, entry) for account, entry in changed.items()})
    return next_tree
