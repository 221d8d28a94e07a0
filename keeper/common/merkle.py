"""Merkle trees over given leaves, compatible with OpenZeppelin's SimpleMerkleTree.

    root = h(h(l0 l1) h(l2 l3))      h hashes a sorted pair, so a proof needs no left or right

The tree is the complete binary tree in an array that OpenZeppelin builds: leaves fill it from the
back. Leaves are already hashed (twice, see `keeper.common.hashing.leaf_hash`), so an inner node can
never pass as a leaf. An empty list has the zero root.
"""

from collections.abc import Collection, Mapping, Sequence
from heapq import heapify, heappop, heappush

from keeper.common.hashing import keccak

EMPTY_ROOT = bytes(32)


def hash_pair(a: bytes, b: bytes) -> bytes:
    """Return keccak of the two nodes, smaller first."""
    return keccak(a + b if a < b else b + a)


def _tree(leaves: Sequence[bytes]) -> list[bytes]:
    size = 2 * len(leaves) - 1
    nodes = [b""] * size
    for index, leaf in enumerate(leaves):
        nodes[size - 1 - index] = leaf
    for index in range(size - 1 - len(leaves), -1, -1):
        nodes[index] = hash_pair(nodes[2 * index + 1], nodes[2 * index + 2])
    return nodes


class IncrementalTree:
    """A Merkle tree that supports updates by rehashing only the paths of changed leaves."""

    def __init__(self, leaves: Sequence[bytes]) -> None:
        self._nodes = _tree(leaves) if leaves else [EMPTY_ROOT]

    @property
    def root(self) -> bytes:
        """The root, equal to `merkle_root` of the leaves."""
        return self._nodes[0]

    def with_leaves(self, leaves: Mapping[int, bytes]) -> "IncrementalTree":
        """Return a copy of the tree with the leaves at the given indices replaced."""
        tree = IncrementalTree(())
        tree._nodes = nodes = list(self._nodes)
        # Negated, so that the min-heap returns the deepest node first.
        dirty = [index + 1 - len(nodes) for index in leaves]
        for index, leaf in leaves.items():
            nodes[len(nodes) - 1 - index] = leaf
        heapify(dirty)
        while dirty and dirty[0] < 0:
            at = (-heappop(dirty) - 1) // 2
            if nodes[at] != (node := hash_pair(nodes[2 * at + 1], nodes[2 * at + 2])):
                nodes[at] = node
                heappush(dirty, -at)
        return tree


def merkle_root(leaves: Sequence[bytes]) -> bytes:
    """Return the root of the leaves in their order; 32 zero bytes for none."""
    return _tree(leaves)[0] if leaves else EMPTY_ROOT


def merkle_proof(leaves: Sequence[bytes], index: int) -> tuple[bytes, ...]:
    """Return the siblings from leaf `index` up to the root."""
    return Proofs(leaves).of(index)


class Proofs:
    """Proofs of many leaves of one tree, which is hashed once."""

    def __init__(self, leaves: Sequence[bytes]) -> None:
        self._nodes = _tree(leaves)

    def of(self, index: int) -> tuple[bytes, ...]:
        """Return the siblings from leaf `index` up to the root."""
        at = len(self._nodes) - 1 - index
        proof = []
        while at > 0:
            proof.append(self._nodes[at + 1 if at % 2 else at - 1])
            at = (at - 1) // 2
        return tuple(proof)


def verify_proof(root: bytes, leaf: bytes, proof: Sequence[bytes]) -> bool:
    """Return whether the leaf belongs to the root."""
    node = leaf
    for sibling in proof:
        node = hash_pair(node, sibling)
    return node == root


def multiproof(leaves: Sequence[bytes], indices: Collection[int]) -> tuple[bytes, ...]:
    """Return a multiproof: the nodes needed to verify several leaves, without duplicates."""
    nodes, needed = _tree(leaves), []
    known = {len(nodes) - 1 - index for index in indices}
    for at in range(len(nodes) - 1, 0, -1):
        if at in known:
            if _sibling(at) in known:
                known.remove(_sibling(at))
            else:
                needed.append(nodes[_sibling(at)])
            known.add((at - 1) // 2)
    return tuple(needed)


def multiproof_root(count: int, leaves: Mapping[int, bytes], proof: Sequence[bytes]) -> bytes:
    """Compute the root of `count` leaves from some of them, by index, and their multiproof.

    Raises:
        ValueError: an index is outside the tree, or the proof has too few or too many nodes.
    """
    if not leaves or not all(0 <= index < count for index in leaves):
        raise ValueError("a leaf is outside the tree")
    known = {2 * count - 2 - index: leaf for index, leaf in leaves.items()}
    missing = iter(proof)
    for at in range(2 * count - 2, 0, -1):
        if at in known:
            other = known.pop(_sibling(at), None) or next(missing, None)
            if other is None:
                raise ValueError("the multiproof lacks a node")
            known[(at - 1) // 2] = hash_pair(known[at], other)
    if next(missing, None) is not None:
        raise ValueError("the multiproof has a node too many")
    return known[0]


def _sibling(at: int) -> int:
    """Return the index of a node's sibling."""
    return at + 1 if at % 2 else at - 1
