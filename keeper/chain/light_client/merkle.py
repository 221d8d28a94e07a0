"""The hashing and Merkle proofs of SimpleSerialize (consensus-specs, ssz/merkle-proofs.md)."""

import hashlib
from collections.abc import Sequence


def sha256(raw: bytes) -> bytes:
    """Return the SHA-256 hash, which SSZ uses."""
    return hashlib.sha256(raw).digest()


def uint(number: int, size: int = 32) -> bytes:
    """Return a little-endian integer, padded to a whole chunk by default."""
    return number.to_bytes(size, "little")


def _zeros() -> list[bytes]:
    roots = [bytes(32)]
    for _ in range(16):
        roots.append(sha256(roots[-1] * 2))
    return roots


ZERO = _zeros()
"""ZERO[d] is the root of a tree of depth d whose leaves are zero."""


def merkleize(chunks: Sequence[bytes], depth: int) -> bytes:
    """Return the root of at most 2**depth chunks, padded with zero chunks."""
    layer = list(chunks)
    for level in range(depth):
        if len(layer) & 1:
            layer.append(ZERO[level])
        layer = [sha256(layer[at] + layer[at + 1]) for at in range(0, len(layer), 2)]
    return layer[0] if layer else ZERO[depth]


def is_valid_branch(leaf: bytes, branch: Sequence[bytes], gindex: int, root: bytes) -> bool:
    """Return whether a branch, lowest sibling first, proves a leaf at a generalized index.

    A container of a later fork pads the shorter branch of an earlier fork with leading zero nodes
    (`is_valid_normalized_merkle_branch` in the specification).
    """
    padding = len(branch) - (gindex.bit_length() - 1)
    if padding < 0 or any(map(any, branch[:padding])):
        return False
    node = leaf
    for level, sibling in enumerate(branch[padding:]):
        node = sha256(sibling + node if gindex >> level & 1 else node + sibling)
    return node == root
