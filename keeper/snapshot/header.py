"""Define the snapshot header, which lets a third party verify one account against one seal.

The seal signs the decision root below.

    decision root ─┬─ Header leaf ─ header hash ─┬─ price root ── market prices
                   ├─ decision leaves            ├─ state root ── legs of every account
                   └─ …                          ├─ watch root ── margins that are near liquidation
                                                 └─ state hash ── rules' states, pending decisions

The hash is the keccak of the ABI encoding, so a contract can verify a header too.

`imr` and `mmr` are the initial and maintenance margin requirements. `book_hash` is the state hash
above, and `tick` numbers the network's fixed time steps. `previous` is the hash of the previous
header, and `parameters` a hash that identifies the network's parameters in force.
"""

from dataclasses import dataclass
from typing import Annotated

from keeper.common.hashing import abi_hash, keccak, type_hash
from keeper.common.storage.codec import BigInt, Codec, Grouped, Inline
from keeper.snapshot.decisions import CutBlock, Decision

VERSION = 1

HEADER_TYPE = (
    "SnapshotHeader(uint16 version,uint32 epoch,uint64 view,uint64 tick,bytes32 previous,"
    "bytes32 parameters,bytes32 cut,bytes32 prices,bytes32 state,bytes32 watch,bytes32 book,"
    "int256 equity,uint256 imr,uint256 mmr,uint64 accounts)"
)
_TYPES = (
    *("bytes32", "uint16", "uint32", "uint64", "uint64"),
    *("bytes32",) * 7,
    *("int256", "uint256", "uint256", "uint64"),
)


_Sum = Annotated[BigInt, Grouped("sums")]


@dataclass(frozen=True, slots=True)
class Totals:
    """Sums over all accounts in µUSD, and their number."""

    equity: _Sum
    imr: _Sum
    mmr: _Sum
    accounts: int


@dataclass(frozen=True, slots=True)
class SnapshotHeader:
    """One agreed snapshot; hashes are 32 bytes, `cut` is sorted by chain."""

    version: int
    epoch: int
    view: int
    tick: int
    previous: bytes
    parameters: bytes
    cut: tuple[CutBlock, ...]
    price_root: bytes
    state_root: bytes
    watch_root: bytes
    book_hash: bytes
    totals: Inline[Totals]

    def hash(self) -> bytes:
        """Return the header hash, the payload of the Header leaf."""
        return abi_hash(_TYPES, (type_hash(HEADER_TYPE), *header_values(self)))


def header_values(header: SnapshotHeader) -> tuple[int | bytes, ...]:
    """Return the values of `HEADER_TYPE` in order."""
    return (
        header.version,
        header.epoch,
        header.view,
        header.tick,
        header.previous,
        header.parameters,
        keccak(cut_bytes(header.cut)),
        header.price_root,
        header.state_root,
        header.watch_root,
        header.book_hash,
        header.totals.equity,
        header.totals.imr,
        header.totals.mmr,
        header.totals.accounts,
    )


def cut_bytes(cut: tuple[CutBlock, ...]) -> bytes:
    """Return the block references in chain order, 88 bytes each, for `Vault.challenge`."""
    return b"".join(
        ref.chain.to_bytes(8, "big")
        + ref.number.to_bytes(8, "big")
        + ref.hash
        + ref.account_root  # the hash of the contract events indexed up to that block
        + ref.timestamp.to_bytes(8, "big")
        for ref in cut
    )


HEADER_CODEC = Codec[SnapshotHeader](SnapshotHeader)
DECISIONS_CODEC = Codec[tuple[Decision, ...]](tuple[Decision, ...])
Payload = tuple[SnapshotHeader, tuple[Decision, ...], tuple[bytes, ...]]
"""Header, decisions in order, and attached data (revealed bids) sorted by hash."""
PAYLOAD_CODEC = Codec[Payload](Payload)
