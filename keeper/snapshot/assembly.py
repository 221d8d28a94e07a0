"""Assemble a snapshot from the results of a view's rules.

    legs, margins, prices ─▶ their Merkle trees ─┬▶ header ─▶ Header leaf + decisions ─▶ root
    the rules' states ─▶ agreed state ─▶ hash ───┘

`imr` and `mmr` are the initial and the maintenance margin requirement, and a header's `book_hash`
is the hash of the snapshot's state.
"""

from collections.abc import Mapping, Sequence

from keeper.common.crypto.merkle import merkle_root
from keeper.margin.tree import price_leaf
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.governance import governance_in
from keeper.snapshot.decisions import (
    Decision,
)
from keeper.snapshot.header import VERSION, SnapshotHeader, Totals
from keeper.snapshot.preparation import Prepared
from keeper.snapshot.registry import Registry, register
from keeper.snapshot.state import SnapshotState
from keeper.snapshot.types import (
    DerivationCache,
    EpochSetting,
    Snapshot,
    decision_leaves,
)
from keeper.snapshot.watch_tree import watch_tree


def assemble(
    setting: EpochSetting,
    parent: Snapshot,
    prepared: Prepared,
    states: Mapping[str, bytes],
    new_decisions: Sequence[Decision],
) -> Snapshot:
    """Return the snapshot with the rules' new states and decisions."""
    context, book, cache = prepared.context, prepared.context.book, parent.cache
    decisions = tuple(sorted(new_decisions, key=lambda decision: decision.order))
    registry, accounts = register(
        Registry.of(parent.state.registry),
        cache.accounts if cache else None,
        book.legs,
        prepared.changed,
    )
    watched = watch_tree(book, context.epoch, cache.watched if cache else None)
    state = SnapshotState(context.prices, registry, dict(states), context.outstanding)
    equity, imr, mmr = book.cached("totals", (), book.columns.totals)
    header = SnapshotHeader(
        VERSION,
        context.epoch,
        context.view,
        context.tick,
        parent.header.hash(),
        governance.digest_of(setting.digest, governance_in(states)),
        tuple(context.cut[chain] for chain in sorted(context.cut)),
        merkle_root(
            [
                price_leaf(market, context.prices[market].price_e8)
                for market in sorted(context.prices)
            ]
        ),
        accounts.tree.root,
        watched.tree.root,
        state.hash(),
        Totals(equity, imr, mmr, len(context.legs)),
    )
    root = merkle_root(decision_leaves(setting.network.id, header, decisions))
    cache = DerivationCache(prepared.sources, prepared.small, accounts, watched, context)
    return Snapshot(header, state, decisions, root, book, cache)
