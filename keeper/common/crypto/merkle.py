"""Merkle trees over given leaves, compatible with OpenZeppelin's SimpleMerkleTree.

    root = h(h(l0 l1) h(l2 l3))      h hashes a sorted pair, so a proof needs no left or right

The tree is the complete binary tree in an array that OpenZeppelin builds: leaves fill it from the
back. Leaves are already hashed (twice, see `keeper.common.hashing.leaf_hash`), so an inner
node can never pass as a leaf. An empty list has the zero root.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import heappop, heappush

from keeper.common.hashing import keccak

EMPTY_ROOT = bytes(32)


def hash_pair(a: bytes, b: bytes) -> bytes:
    """Return keccak of the two nodes, smaller first."""
    return keccak(a + b if a < b else b + a)


class MerkleTree:
    """A tree that is hashed once, for its root, its proofs and copies with other leaves.

    The nodes are in the reverse of OpenZeppelin's order: the n leaves come first, and node n + k is
    the parent of the nodes 2k and 2k + 1.
    """

    def __init__(self, leaves: Iterable[bytes]) -> None:
        self._nodes = nodes = list(leaves)
        self._count, queue = len(nodes), iter(nodes)
        for a, b in zip(queue, queue, strict=False):  # the queue also yields the appended nodes
            nodes.append(keccak(a + b if a < b else b + a))

    @property
    def root(self) -> bytes:
        """The root; 32 zero bytes without leaves."""
        return self._nodes[-1] if self._nodes else EMPTY_ROOT

    @property
    def leaves(self) -> list[bytes]:
        """A copy of the leaves."""
        return self._nodes[: self._count]

    def proof(self, index: int) -> tuple[bytes, ...]:
        """Return the siblings from leaf `index` up to the root."""
        proof = []
        while index < len(self._nodes) - 1:
            proof.append(self._nodes[index ^ 1])
            index = self._count + index // 2
        return tuple(proof)

    def with_leaves(self, leaves: Mapping[int, bytes]) -> MerkleTree:
        """Return a copy with the leaves at some indices replaced. Only their paths are hashed."""
        tree, count = MerkleTree(()), self._count
        tree._count, tree._nodes = count, list(self._nodes)
        nodes, dirty, last = tree._nodes, sorted(leaves), -1  # `dirty` is a heap
        for index, leaf in leaves.items():
            nodes[index] = leaf
        while dirty and dirty[0] < len(nodes) - 1:
            if (pair := heappop(dirty) // 2) != last:
                nodes[count + pair], last = hash_pair(nodes[2 * pair], nodes[2 * pair + 1]), pair
                heappush(dirty, count + pair)
        return tree

    def multiproof(self, indices: Collection[int]) -> tuple[bytes, ...]:
        """Return the nodes needed to verify several leaves, without duplicates."""
        known, needed = set(indices), []
        for at in range(0, len(self._nodes) - 1, 2):
            if at in known or at + 1 in known:
                needed += [self._nodes[node] for node in (at, at + 1) if node not in known]
                known.add(self._count + at // 2)
        return tuple(needed)


def merkle_root(leaves: Sequence[bytes]) -> bytes:
    """Return the root of the leaves in their order; 32 zero bytes for none."""
    return MerkleTree(leaves).root


def merkle_proof(leaves: Sequence[bytes], index: int) -> tuple[bytes, ...]:
    """Return the siblings from leaf `index` up to the root."""
    return MerkleTree(leaves).proof(index)


def verify_proof(root: bytes, leaf: bytes, proof: Sequence[bytes]) -> bool:
    """Return whether the leaf belongs to the root."""
    node = leaf
    for sibling in proof:
        node = hash_pair(node, sibling)
    return node == root


def multiproof(leaves: Sequence[bytes], indices: Collection[int]) -> tuple[bytes, ...]:
    """Return a multiproof: the nodes needed to verify several leaves, without duplicates."""
    return MerkleTree(leaves).multiproof(indices)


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
