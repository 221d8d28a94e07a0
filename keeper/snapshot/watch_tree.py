"""Build the Merkle tree of the margins that a snapshot seals, from the columns of its book.

Its root is the header's `watch_root`, and its leaves are sorted by account. Hashing is half the
work of a view with a new price, so a leaf whose figures equal the parent's is not hashed again.
"""

from dataclasses import dataclass

import numpy as np

from keeper.common.crypto.merkle import MerkleTree
from keeper.common.hashing import keccak, type_hash
from keeper.margin.book import Book
from keeper.margin.columns import EQUITY, HEALTH, IMR, MMR
from keeper.margin.engine import HEALTH_LIMIT
from keeper.margin.positions import Bools, Ids, Ints, locate
from keeper.margin.tree import WATCH_TYPE, watch_leaf
from keeper.settings.parameters.margin import SEAL_ALL

_CHUNK = 1_024
"""Leaves whose encodings are in memory together: they fit the processor's cache."""
_FEW = 16
"""Below one leaf in this many, hashing the paths of the changed leaves is faster than a new tree,
and hashing the unchanged leaves again is faster than picking them out."""
_TYPE = np.frombuffer(type_hash(WATCH_TYPE), ">i8")


@dataclass(frozen=True, slots=True)
class WatchTree:
    """The sealed margins of one view.

    Args:
        epoch: the epoch that the leaves name.
        ids: the accounts that have a leaf, sorted.
        figures: their equity, IMR, MMR and health factor, clamped as in the book.
        tree: the tree of their leaves.
    """

    epoch: int
    ids: Ids
    figures: Ints
    tree: MerkleTree

    def index(self, account: bytes) -> int | None:
        """Return the index of an account's leaf, or None if it has none."""
        at = int(self.ids.searchsorted(np.bytes_(account)))
        return at if self.ids[at : at + 1].tobytes() == account else None


def watched(book: Book) -> Bools:
    """Return the mask of the accounts near liquidation, or of all if the limit is `SEAL_ALL`."""
    parameters = book.marks.parameters
    if parameters.watch_health_ppm >= SEAL_ALL:
        return book.columns.priced
    return book.columns.near(parameters.near_ppm)


def watch_tree(book: Book, epoch: int, parent: WatchTree | None = None) -> WatchTree:
    """Return the tree of a book. `parent` is any earlier tree, whose leaves are used again."""
    return book.cached(f"watch tree {epoch}", (), lambda: _build(book, epoch, parent))


def _build(book: Book, epoch: int, parent: WatchTree | None) -> WatchTree:
    mask, figures = watched(book), book.columns.values[[EQUITY, IMR, MMR, HEALTH]]
    ids = book.positions.ids
    if not mask.all():
        ids, figures = ids[mask], figures.compress(mask, axis=1)
    np.maximum(figures[3], 0, out=figures[3])
    is_clamped = (np.abs(figures[:3]) == HEALTH_LIMIT).any(axis=0)
    if parent is None or parent.epoch != epoch or not len(parent.ids):
        parent, source, stale = None, None, np.arange(len(ids))
    elif parent.ids is ids or parent.ids.tobytes() == ids.tobytes():
        source, stale = None, ((parent.figures != figures).any(axis=0) | is_clamped).nonzero()[0]
    else:
        source, is_known = locate(ids, parent.ids)
        differs = (parent.figures.take(source, axis=1) != figures).any(axis=0)
        stale = (differs | is_clamped | ~is_known).nonzero()[0]
    if (len(ids) - len(stale)) * _FEW < len(ids):
        parent, stale = None, np.arange(len(ids))
    leaves = _leaves(ids[stale], figures.take(stale, axis=1), epoch)
    for at in is_clamped[stale].nonzero()[0].tolist():
        margin = book.margins[account := ids[stale[at : at + 1]].tobytes()]
        amounts = margin.equity, margin.imr, margin.mmr, margin.health_ppm
        leaves[at] = watch_leaf(account, *amounts, epoch)
    if parent is None:
        return WatchTree(epoch, ids, figures, MerkleTree(leaves))
    changes = zip(stale.tolist(), leaves, strict=True)
    if source is None and len(stale) * _FEW <= len(ids):
        return WatchTree(epoch, ids, figures, parent.tree.with_leaves(dict(changes)))
    merged = parent.tree.leaves
    if source is not None:
        merged = list(map(merged.__getitem__, source.tolist()))
    for at, leaf in changes:
        merged[at] = leaf
    return WatchTree(epoch, ids, figures, MerkleTree(merged))


def _leaves(ids: Ids, figures: Ints, epoch: int) -> list[bytes]:
    """Return `watch_leaf` of each account. An ABI word is four big-endian integers of 64 bits."""
    words = np.zeros((min(_CHUNK, len(ids)), 7, 4), ">i8")
    words[:, 0], words[:, 6, 3] = _TYPE, epoch
    leaves: list[bytes] = []
    for first in range(0, len(ids), _CHUNK):
        amounts = figures[:, first : first + _CHUNK].T
        chunk = words[: len(amounts)]
        chunk[:, 1] = ids[first : first + _CHUNK].view(">i8").reshape(-1, 4)
        chunk[:, 2, :3] = amounts[:, :1] >> 63  # the sign of the equity
        chunk[:, 2:6, 3] = amounts
        leaves += map(keccak, map(keccak, chunk.reshape(-1).view("V224").tolist()))
    return leaves
