"""Build the Merkle tree of accounts, with proofs that OpenZeppelin's MerkleProof verifies.

    leaf = keccak(keccak(abi.encode(type hash, fields…)))       node = keccak(min(a, b) ‖ max(a, b))

A snapshot's state tree has one leaf per account, with a hash of its balances and positions (legs).
A watch leaf holds an account's equity, margin requirements and health factor.

`Tree` is the state tree. Its capacity is a power of two and doubles when it is full, and missing
leaves are 32 zero bytes. A change rehashes only its own path. Sorted pairs lose the position, so a
state leaf carries its index. Decisions and watch leaves are in trees of any size
(keeper/common/crypto/merkle.py), whose `verify_proof` serves both kinds. Leaves are double hashed,
so no inner node can pass as one. There are no proofs of absence.
"""

from collections.abc import Iterable, Mapping, Sequence

from keeper.common.crypto.merkle import hash_pair
from keeper.common.hashing import keccak, type_hash

ZERO = bytes(32)

STATE_TYPE = "State(uint256 index,bytes32 account,uint64 seq,bytes32 legsHash,uint32 flags)"
WATCH_TYPE = (
    "Watch(bytes32 account,int256 equity,uint256 imr,uint256 mmr,uint256 healthPpm,uint64 epoch)"
)
PRICE_TYPE = "Price(bytes32 market,uint256 price)"
_STATE, _WATCH, _PRICE = (type_hash(text) for text in (STATE_TYPE, WATCH_TYPE, PRICE_TYPE))


def _word(value: int) -> bytes:
    return value.to_bytes(32, "big")


def state_leaf(index: int, account: bytes, seq: int, legs_hash: bytes, flags: int = 0) -> bytes:
    """Return the price-free leaf of one account.

    Args:
        index: position in the tree, so that a proof shows where the leaf is.
        account: 32 bytes.
        seq: how often the account's legs have changed.
        legs_hash: `keeper.common.legs.legs_hash` of them.
        flags: bit set for the snapshot's own use.
    """
    return keccak(
        keccak(b"".join((_STATE, _word(index), account, _word(seq), legs_hash, _word(flags))))
    )


def watch_leaf(
    account: bytes, equity: int, imr: int, mmr: int, health_ppm: int, epoch: int
) -> bytes:
    """Return the leaf of an account near liquidation; a negative health is written as 0."""
    fields = (
        _WATCH,
        account,
        equity.to_bytes(32, "big", signed=True),
        imr.to_bytes(32, "big"),
        mmr.to_bytes(32, "big"),
        health_ppm.to_bytes(32, "big") if health_ppm > 0 else ZERO,
        epoch.to_bytes(32, "big"),
    )
    return keccak(keccak(b"".join(fields)))


def price_leaf(market: bytes, price: int) -> bytes:
    """Return the leaf of one price, 10**-8 USD."""
    return keccak(keccak(_PRICE + market + _word(price)))


def zero_roots(depth: int) -> list[bytes]:
    """Return the roots of empty trees of depth 0 … depth."""
    roots = [ZERO]
    for _ in range(depth):
        roots.append(keccak(roots[-1] + roots[-1]))
    return roots


class Tree:
    """A tree of capacity 2^depth over leaf hashes, kept up to date.

    Invariants: level 0 holds the leaves without padding; level k + 1 holds the parents of level k;
    a node whose leaves are all missing is not stored.
    """

    def __init__(self, leaves: Iterable[bytes] = (), depth: int = 0) -> None:
        first = list(leaves)
        self.depth = max(depth, (len(first) - 1).bit_length() if first else 0)
        self._zeros = zero_roots(self.depth + 1)
        self._levels = [first]
        for height in range(self.depth):
            self._levels.append(parents_of(self._levels[height], self._zeros[height]))

    def __len__(self) -> int:
        return len(self._levels[0])

    @property
    def root(self) -> bytes:
        """Return the root; of an empty tree, that of zero leaves."""
        top = self._levels[self.depth]
        return top[0] if top else self._zeros[self.depth]

    def leaf(self, index: int) -> bytes:
        """Return the leaf hash at an index."""
        return self._levels[0][index]

    def copy(self) -> Tree:
        """Return an independent copy, without rehashing."""
        clone = Tree()
        clone.depth, clone._zeros = self.depth, self._zeros
        clone._levels = [list(level) for level in self._levels]
        return clone

    def truncate(self, count: int) -> None:
        """Keep the first `count` leaves, in a tree of the least capacity that holds them."""
        if count >= len(self):
            return
        self.depth = max(0, count - 1).bit_length()
        del self._levels[self.depth + 1 :]
        for height, level in enumerate(self._levels):
            del level[-(-count >> height) :]
        if count:
            self.update({count - 1: self.leaf(count - 1)})

    def update(self, changes: Mapping[int, bytes]) -> bytes:
        """Set leaves by index and return the new root; only their paths are hashed again.

        Args:
            changes: an index may be at most the next free one once those before it are set.

        Raises:
            ValueError: an index leaves a gap.
        """
        if not changes:
            return self.root
        indices = sorted(changes)
        base = self._levels[0]
        new = [index for index in indices if index >= len(base)]
        if indices[0] < 0 or new != list(range(len(base), len(base) + len(new))):
            raise ValueError(f"a leaf would leave a gap after {len(base)}")
        while indices[-1] >> self.depth:
            self._grow()
        for index in indices:
            if index == len(base):
                base.append(changes[index])
            else:
                base[index] = changes[index]
        for height in range(self.depth):
            indices = self._rehash_parents(height, indices)
        return self.root

    def _grow(self) -> None:
        self._levels.append(parents_of(self._levels[self.depth], self._zeros[self.depth]))
        self.depth += 1
        self._zeros = zero_roots(self.depth + 1)

    def _rehash_parents(self, height: int, indices: Sequence[int]) -> list[int]:
        """Hash the parents of changed nodes of one level and return their indices."""
        below, above, zero = self._levels[height], self._levels[height + 1], self._zeros[height]
        parents = list(dict.fromkeys([index >> 1 for index in indices]))
        padded = len(below) & 1
        if padded:
            below.append(zero)
        pairs = []
        for parent in parents:
            left = below[2 * parent]
            right = below[2 * parent + 1]
            pairs.append(left + right if left < right else right + left)
        if padded:
            below.pop()
        if parents[-1] >= len(above):
            above.extend([ZERO] * (parents[-1] + 1 - len(above)))
        hashed = keccak
        for parent, pair in zip(parents, pairs, strict=True):
            above[parent] = hashed(pair)
        return parents

    def proof(self, index: int) -> list[bytes]:
        """Return the siblings from the leaf up.

        Raises:
            IndexError: there is no such leaf.
        """
        if not 0 <= index < len(self):
            raise IndexError(f"leaf {index} of {len(self)}")
        path = []
        for height in range(self.depth):
            level, sibling = self._levels[height], index ^ 1
            path.append(level[sibling] if sibling < len(level) else self._zeros[height])
            index >>= 1
        return path


def parents_of(level: Sequence[bytes], zero: bytes) -> list[bytes]:
    """Return the parents of a level, a missing last node being `zero`."""
    hashed = keccak
    paired = len(level) & ~1
    parents = [
        hashed(a + b if a < b else b + a)
        for a, b in zip(level[0:paired:2], level[1:paired:2], strict=True)
    ]
    if len(level) & 1:
        parents.append(hash_pair(level[-1], zero))
    return parents
