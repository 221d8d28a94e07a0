"""Encode and verify sealed bids: one commitment per bidder and round, over all its bids (a vector).

Keepers bid for tasks.

    body       = abi.encode(view, bidder, [(subject, bonus · 2¹²⁸ + price)…], salt)  revealed later
    commitment = keccak(body)                                                  gossiped now, signed
    Commitment(uint32 epoch,bytes32 config,uint64 view,address bidder,bytes32 hash)     EIP-712

The commitment is the hash of the reveal, so a reveal needs no signature and a commitment has only
one reveal. Bytes from a peer are accepted only in their canonical encoding.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from struct import Struct

from keeper.common.hashing import keccak, type_hash
from keeper.common.storage.codec import Codec
from p2p.consensus.signing import domain_separator, recover

MAX_BIDS = 32
"""Maximum bids in one vector: 2.2 kB, so that 32 reveals take a quarter of one proposal.

Flood: small unhealthy accounts add tasks. A keeper's least profitable bids wait for a later round.
"""
MAX_PRICE = 2**63
"""Upper bound of a price in µUSD. No bonus is that large."""
MAX_REVEAL_BYTES = 32 * (6 + 2 * MAX_BIDS)
MAX_COMMIT_BYTES = 256
PAYEE_PREFIX = b"order payee:"
"""A vector with bids for orders has one more row, whose subject is these 12 bytes and the address
that receives the input of the orders it fills (the payee). No task has such a subject."""

_HEAD, _ROW = Struct(">24xQ12x20s24xQ32s24xQ"), Struct(">32s16s16s")
"""A body's view, bidder, offset of the bids, salt and number of bids; and one bid. A general ABI
encoder takes a millisecond for a full vector, and a view reads each vector several times."""
_BIDS_OFFSET = 128
_COMMITMENT = type_hash(
    "Commitment(uint32 epoch,bytes32 config,uint64 view,address bidder,bytes32 hash)"
)


@dataclass(frozen=True, slots=True, order=True)
class Bid:
    """A bidder's price for the right to execute one subject, µUSD.

    A bid for a liquidation names the `bonus` for which it was made, and counts as that share of the
    awarded bonus.
    """

    subject: bytes
    price: int
    bonus: int = 0


@dataclass(frozen=True, slots=True)
class BidVector:
    """All bids of one bidder in one round; bids are sorted by subject, one each."""

    view: int
    bidder: bytes
    bids: tuple[Bid, ...]
    salt: bytes

    def encode(self) -> bytes:
        """Return the body that is revealed."""
        rows = [
            _ROW.pack(bid.subject, bid.bonus.to_bytes(16), bid.price.to_bytes(16))
            for bid in self.bids
        ]
        head = _HEAD.pack(self.view, self.bidder, _BIDS_OFFSET, self.salt, len(rows))
        return b"".join((head, *rows))

    @property
    def commitment(self) -> bytes:
        """Return the hash that is committed to."""
        return keccak(self.encode())

    @property
    def payee(self) -> bytes | None:
        """The address that the bidder's fills pay, or None if it bids for no order."""
        named = (bid.subject for bid in self.bids if bid.subject.startswith(PAYEE_PREFIX))
        return next((subject.removeprefix(PAYEE_PREFIX) for subject in named), None)

    @property
    def offers(self) -> tuple[Bid, ...]:
        """The bids without the row that names the payee."""
        return tuple(bid for bid in self.bids if not bid.subject.startswith(PAYEE_PREFIX))

    def bid_for(self, subject: bytes) -> Bid | None:
        """Return the bid for a subject, or None."""
        return next((bid for bid in self.bids if bid.subject == subject), None)


def decode_reveal(raw: bytes) -> BidVector | None:
    """Return the vector of a revealed body, or None when it differs from the output of `encode`."""
    if len(raw) not in range(_HEAD.size, MAX_REVEAL_BYTES + 1, _ROW.size):
        return None
    view, bidder, _, salt, _ = _HEAD.unpack_from(raw)
    rows = _ROW.iter_unpack(raw[_HEAD.size :])
    bids = tuple(
        Bid(subject, int.from_bytes(price), int.from_bytes(bonus)) for subject, bonus, price in rows
    )
    vector = BidVector(view, bidder, bids, salt)
    return vector if vector.encode() == raw and well_formed(vector) else None


def well_formed(vector: BidVector) -> bool:
    """Return whether a vector keeps its bounds."""
    return (
        0 < len(vector.bids) <= MAX_BIDS
        and all(0 <= bid.price < MAX_PRICE and 0 <= bid.bonus < MAX_PRICE for bid in vector.bids)
        and all(a.subject < b.subject for a, b in pairwise(vector.bids))
    )


@dataclass(frozen=True, slots=True)
class Commit:
    """A signed commitment as it is gossiped; `signature` is 64 bytes, EIP-2098."""

    epoch: int
    config: bytes
    view: int
    bidder: bytes
    commitment: bytes
    signature: bytes

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _COMMIT.encode(self)


_COMMIT = Codec[Commit](Commit)


def decode_commit(raw: bytes) -> Commit | None:
    """Return the commitment of canonical bytes, or None; its signature is not checked here."""
    if len(raw) > MAX_COMMIT_BYTES:
        return None
    try:
        commit = _COMMIT.decode(raw)
    except ValueError:
        return None
    sizes = ((commit.config, 32), (commit.bidder, 20), (commit.commitment, 32))
    fits = all(len(value) == size for value, size in (*sizes, (commit.signature, 64)))
    return commit if fits and min(commit.epoch, commit.view) >= 0 else None


def commit_hash(
    network: bytes, epoch: int, config: bytes, view: int, bidder: bytes, commitment: bytes
) -> bytes:
    """Return the 32 bytes that a bidder signs."""
    struct = keccak(
        _COMMITMENT
        + epoch.to_bytes(32, "big")
        + config
        + view.to_bytes(32, "big")
        + bidder.rjust(32, b"\0")
        + commitment
    )
    return keccak(b"\x19\x01" + domain_separator(network) + struct)


def verify_commit(network: bytes, epoch: int, config: bytes, commit: Commit) -> bool:
    """Return whether the bidder itself signed the commitment for this committee."""
    if (commit.epoch, commit.config) != (epoch, config):
        return False
    digest = commit_hash(network, epoch, config, commit.view, commit.bidder, commit.commitment)
    return recover(digest, commit.signature) == commit.bidder


def make_vector(view: int, bidder: bytes, bids: Sequence[Bid], salt: bytes) -> BidVector:
    """Return a vector of the highest bids, sorted by subject.

    Raises:
        ValueError: there is no bid, or one is out of bounds, or the salt is not 32 bytes.
    """
    best = sorted(bids, key=lambda bid: (-bid.price, bid.subject))[:MAX_BIDS]
    vector = BidVector(view, bidder, tuple(sorted(best)), salt)
    if len(salt) != 32 or any(len(bid.subject) > 32 for bid in best) or not well_formed(vector):
        raise ValueError(
            f"a vector needs 1 to {MAX_BIDS} bids on distinct subjects and a 32-byte salt"
        )
    return vector
