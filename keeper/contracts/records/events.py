"""Read contract events as rows of indexed arguments and data words.

    "Balance(bytes32,address,uint256)" ── keccak ──▶ topic 0
    topics[1:] ── indexed arguments           data ── the rest, 32 bytes a word

Events carry absolute values, so the last one per key, its record, is the state. A record whose data
is shorter than its signature requires cannot come from our contracts and reads as absent.
"""

from collections.abc import Iterable, Iterator, Sequence

from keeper.common.hashing import type_hash
from keeper.contracts.port import Records

WORD_BYTES = 32
_SIGN = 1 << 255

LEAF_USED_TOPIC = type_hash("LeafUsed(bytes32)")
GIVEN_TOPIC = type_hash("Given(bytes32,bytes32,uint32,bytes32,address,uint256)")
"""Logged when a sealed decision takes effect; see contracts/proofs.vy."""


Row = tuple[tuple[bytes, ...], bytes]
"""Indexed arguments, and data."""
Piece = Sequence[Row]
"""A part of one event's records. It stays the same object until a record in it changes."""


def unsigned(data: bytes, index: int) -> int:
    """Return word `index` as an unsigned integer."""
    return int.from_bytes(data[WORD_BYTES * index : WORD_BYTES * (index + 1)], "big")


def signed(data: bytes, index: int) -> int:
    """Return word `index` as a two's complement integer."""
    value = unsigned(data, index)
    return value - (1 << 256) if value & _SIGN else value


def address(word: bytes) -> bytes:
    """Return the 20-byte address of a topic or a word."""
    return word[-20:]


def address_at(data: bytes, index: int) -> bytes:
    """Return word `index` as an address."""
    return data[WORD_BYTES * index + 12 : WORD_BYTES * (index + 1)]


def rows(
    records: Records, contract: bytes | None, topic: bytes, topics: int, words: int
) -> Iterator[Row]:
    """Yield (indexed arguments, data) of one event, sorted by the arguments.

    The event has `topics` indexed arguments and at least `words` data words. Nothing is yielded if
    the chain lacks the `contract`.
    """
    if contract is not None:
        yield from well_formed(records.records(contract, topic), topics, words)


def well_formed(candidates: Iterable[Row], topics: int, words: int) -> Iterator[Row]:
    """Yield the records with exactly `topics` indexed arguments and at least `words` data words."""
    for indexed, data in candidates:
        if len(indexed) == topics and len(data) >= words * WORD_BYTES:
            yield indexed, data


def leaf_used(records: Records, contract: bytes, leaf: bytes) -> bool:
    """Return whether a contract has executed the decision with this leaf."""
    return records.get(contract, LEAF_USED_TOPIC, leaf) is not None
