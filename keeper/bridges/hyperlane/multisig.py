"""Sign one chain's Hyperlane bridge messages, and collect the signatures that deliver them. No I/O.

    final Dispatch(message), served   ─▶ waiting
    final InsertedIntoTree(id, index) ─▶ own Merkle tree ─▶ root ─▶ checkpoint ─▶ sign ─▶ frame
    peers' frames ─▶ recover the signer ─▶ t of them ─▶ metadata in the multisig's order

The validator signs only final messages, over a root that it computed itself, because a false
checkpoint can be proven against its signer on the origin chain. Source: CheckpointLib, MerkleLib
and AbstractMessageIdMultisigIsm of @hyperlane-xyz/core 5.11.5.

t is the signature threshold. A checkpoint is the root and index of the origin's message tree after
a message was inserted. The hook is the contract that keeps this tree, and a domain is Hyperlane's
number for a chain. The metadata is the proof that the destination's multisig checks. An early frame
arrives before its message is final here.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from keeper.bridges.message import checkpoint_digest, decode_hyperlane
from keeper.bridges.origin import MAX_EARLY_FRAMES
from keeper.common.crypto.ecdsa import sign, signer_of
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.settings.keys import address_of

TREE_DEPTH = 32
HYPERLANE_FRAME = 4 + 4 + 32 + 32 + 65
"""Bytes of a frame: domain, index, message ID, root and signature."""
MAX_UNINSERTED = 256
"""The messages that wait for their leaf. A served route inserts it in the same transaction."""
_EMPTY_SUBTREE_ROOTS = [bytes(32)]
for _ in range(TREE_DEPTH):
    _EMPTY_SUBTREE_ROOTS.append(keccak(_EMPTY_SUBTREE_ROOTS[-1] * 2))


class MessageTree:
    """The append-only tree of the MerkleTreeHook."""

    def __init__(self, encoded: bytes = b"") -> None:
        """Continue a tree from `encode`, or begin an empty one."""
        encoded = encoded.ljust(8 + 32 * TREE_DEPTH, b"\0")
        self.count = int.from_bytes(encoded[:8])
        self._branch = [encoded[at : at + 32] for at in range(8, len(encoded), 32)]

    def encode(self) -> bytes:
        """Return the number of leaves and the newest branch."""
        return self.count.to_bytes(8) + b"".join(self._branch)

    def insert(self, leaf: bytes) -> bytes:
        """Add a leaf and return the root."""
        self.count += 1
        size, node = self.count, leaf
        for level in range(TREE_DEPTH):
            if size & 1:
                self._branch[level] = node
                return self.root
            node = keccak(self._branch[level] + node)
            size >>= 1
        raise ValueError("the tree is full")

    @property
    def root(self) -> bytes:
        """Return the root over all leaves."""
        node = bytes(32)
        for level in range(TREE_DEPTH):
            left = self.count >> level & 1
            pair = self._branch[level] + node if left else node + _EMPTY_SUBTREE_ROOTS[level]
            node = keccak(pair)
        return node


class Checkpoint(NamedTuple):
    """A message, the number of its leaf, and the tree's root after that leaf."""

    message: bytes
    leaf: int
    root: bytes


@dataclass(slots=True)
class _PendingCheckpoint:
    message: bytes
    index: int
    root: bytes
    signatures: dict[bytes, bytes] = field(default_factory=dict)


class Validator:
    """One keeper's validator state for the messages of one origin.

    Invariants: at most `MAX_EARLY_FRAMES` early frames per validator are kept; a message is signed
    once, and only when its dispatch and its leaf are both final.

    Args:
        domain, hook: of the origin.
        validators, threshold: of the multisig, in its order.
        key: this keeper's private key, whose address is one of the validators.
        is_served: returns whether an encoded message is one that this keeper signs.
    """

    def __init__(
        self,
        domain: int,
        hook: bytes,
        validators: tuple[bytes, ...],
        threshold: int,
        key: bytes,
        is_served: Callable[[bytes], bool],
    ) -> None:
        self.tree = MessageTree()
        self._domain, self._hook = domain, hook.rjust(32, b"\0")
        self._validators, self._threshold = validators, threshold
        self._key, self._is_served = key, is_served
        self._own_address = address_of(key)
        if self._own_address not in validators or not 0 < threshold <= len(validators):
            raise ValueError("this keeper is not a validator, or the threshold is out of range")
        self._dispatched: dict[bytes, bytes] = {}
        self._waiting: dict[bytes, _PendingCheckpoint] = {}
        self._early: dict[bytes, list[tuple[bytes, bytes]]] = {
            validator: [] for validator in validators
        }

    def on_dispatch(self, raw: bytes) -> None:
        """Record a message from a final block. Its leaf is inserted afterwards."""
        try:
            message = decode_hyperlane(raw)
        except ValueError:
            return
        if message.origin != self._domain or not self._is_served(raw):
            return
        if len(self._dispatched) >= MAX_UNINSERTED:
            del self._dispatched[next(iter(self._dispatched))]
        self._dispatched[message.id] = raw

    def resume(self, tree: MessageTree) -> None:
        """Continue after an earlier tree."""
        self.tree, self._dispatched = tree, {}

    def on_insert(self, message_id: bytes, index: int) -> Checkpoint | None:
        """Insert a leaf from a final block; return its checkpoint if the message is served.

        Raises:
            ValueError: a leaf is missing before this one.
        """
        if index != self.tree.count:
            raise ValueError(f"received leaf {index}, but expected leaf {self.tree.count}")
        root = self.tree.insert(message_id)
        raw = self._dispatched.pop(message_id, None)
        # Any account may insert the newest message once more.
        return None if raw is None else Checkpoint(raw, index, root)

    def sign(self, checkpoint: Checkpoint) -> bytes:
        """Sign a checkpoint of this tree; return the frame to send to all other keepers."""
        message_id = keccak(checkpoint.message)
        waiting = self._waiting[message_id] = _PendingCheckpoint(*checkpoint)
        digest = self._digest(message_id, waiting)
        waiting.signatures[self._own_address] = sign(self._key, digest)
        for validator, frames in self._early.items():
            for signature in [
                early_signature for early_id, early_signature in frames if early_id == message_id
            ]:
                if signer_of(digest, signature) == validator:  # else it is over another root
                    waiting.signatures[validator] = signature
            self._early[validator] = [frame for frame in frames if frame[0] != message_id]
        return self._frame(message_id, waiting)

    def receive(self, frame: bytes) -> Reason | None:
        """Process a peer's frame; return the reason if it is rejected."""
        if len(frame) != HYPERLANE_FRAME:
            return Reason.MALFORMED
        domain, index = int.from_bytes(frame[:4], "big"), int.from_bytes(frame[4:8], "big")
        message_id, root, signature = frame[8:40], frame[40:72], frame[72:]
        if domain != self._domain:
            return Reason.WRONG_CONFIG
        digest = checkpoint_digest(domain, self._hook, root, index, message_id)
        validator = signer_of(digest, signature)
        if validator is None or validator not in self._early:
            return Reason.BAD_SIGNATURE
        waiting = self._waiting.get(message_id)
        if waiting is not None:
            if (waiting.index, waiting.root) != (index, root):
                return Reason.OTHER_ROOT
            if validator in waiting.signatures:
                return Reason.DUPLICATE
            waiting.signatures[validator] = signature
            return None
        if index < self.tree.count:
            return Reason.STALE
        early = self._early[validator]
        if (message_id, signature) in early:
            return Reason.DUPLICATE
        self._early[validator] = [*early, (message_id, signature)][-MAX_EARLY_FRAMES:]
        return None

    def turn(self, message_id: bytes) -> int | None:
        """Return this keeper's place in the delivery order, or None without enough signatures."""
        waiting = self._waiting.get(message_id)
        if waiting is None or len(waiting.signatures) < self._threshold:
            return None
        return (self._validators.index(self._own_address) - waiting.index) % len(self._validators)

    def proven(self, message_id: bytes) -> tuple[bytes, bytes]:
        """Return a message that has enough signatures, and its metadata."""
        waiting = self._waiting[message_id]
        ordered = [validator for validator in self._validators if validator in waiting.signatures]
        chosen = [waiting.signatures[validator] for validator in ordered[: self._threshold]]
        return waiting.message, metadata_of(self._hook, waiting.root, waiting.index, chosen)

    def forget(self, message_id: bytes) -> None:
        """Forget a message's signatures."""
        self._waiting.pop(message_id, None)

    def _digest(self, message_id: bytes, waiting: _PendingCheckpoint) -> bytes:
        return checkpoint_digest(self._domain, self._hook, waiting.root, waiting.index, message_id)

    def _frame(self, message_id: bytes, waiting: _PendingCheckpoint) -> bytes:
        head = self._domain.to_bytes(4, "big") + waiting.index.to_bytes(4, "big")
        return head + message_id + waiting.root + waiting.signatures[self._own_address]


def metadata_of(hook: bytes, root: bytes, index: int, signatures: list[bytes]) -> bytes:
    """Return the multisig's metadata; the signatures are in its validators' order."""
    return hook.rjust(32, b"\0") + root + index.to_bytes(4, "big") + b"".join(signatures)
