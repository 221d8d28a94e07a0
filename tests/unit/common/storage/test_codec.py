"""The consensus state codec: the effect of each type marker, and rejection of invalid bytes."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Annotated, Any

import msgpack
import pytest

from keeper.common.storage.codec import (
    BigInt,
    CacheItems,
    Codec,
    Grouped,
    Inline,
    OmitDefault,
    SelfKeyed,
    Word,
)


class Level(IntEnum):
    LOW = 1
    HIGH = 2


@dataclass(frozen=True)
class Place:
    chain: int
    venue: bytes


@dataclass(frozen=True)
class Held:
    place: Place
    at: Inline[Place]
    least: Annotated[int, Grouped("size")]
    most: Annotated[BigInt, Grouped("size")]
    level: Level
    key: Word
    said: tuple[BigInt | bytes | tuple[bytes, ...], ...] = ()
    until: OmitDefault[int] = 0
    names: OmitDefault[Mapping[bytes, BigInt]] = field(default_factory=dict)


HELD = Held(Place(1, b"a"), Place(2, b"b"), 3, 2**70, Level.HIGH, 5, (-(2**70), b"c", (b"d",)))
ROW = [[1, b"a"], 2, b"b", [3, str(2**70)], 2, bytes(31) + b"\5", [str(-(2**70)), b"c", [b"d"]]]


@pytest.mark.parametrize(
    ("kind", "value", "row"),
    [
        (Held, HELD, ROW),
        (Held, replace(HELD, until=9), [*ROW, 9]),
        (Held, replace(HELD, names={b"n": 1}), [*ROW, 0, [[b"n", "1"]]]),
        (tuple[tuple[int, bytes], ...], ((1, b"a"), (2, b"b")), [[1, b"a"], [2, b"b"]]),
        (Mapping[bytes, tuple[int, ...]], {b"b": (1, 2), b"a": ()}, [[b"a", []], [b"b", [1, 2]]]),
        (Mapping[Inline[tuple[int, bytes]], BigInt], {(1, b"a"): -5}, [[1, b"a", "-5"]]),
        (Mapping[int, SelfKeyed[Place]], {7: Place(7, b"a")}, [[7, b"a"]]),
        (tuple[Place | None, ...], (Place(1, b"a"), None), [[1, b"a"], []]),
    ],
)
def test_a_value_encodes_to_the_expected_msgpack_row(kind: Any, value: Any, row: Any) -> None:
    codec = Codec[Any](kind)
    raw = codec.encode(value)
    assert raw == msgpack.packb(row)
    assert codec.decode(raw) == value


@pytest.mark.parametrize(
    "row",
    [
        [*ROW, 0],  # includes a default that must be omitted
        [*ROW, 9, [], 1],
        ROW[:-2],
        [*ROW[:4], 3, *ROW[5:]],  # no such level
        [[1, "a"], *ROW[1:]],
        [[True, b"a"], *ROW[1:]],
        [*ROW[:3], [3, "05"], *ROW[4:]],
        [*ROW[:3], [3, 5], *ROW[4:]],
        [*ROW[:5], b"\5", ROW[6]],
        [*ROW[:6], [1.5]],
        {},
    ],
)
def test_malformed_rows_are_rejected(row: Any) -> None:
    with pytest.raises(ValueError, match="malformed Held"):
        Codec[Held](Held).decode(msgpack.packb(row))


@pytest.mark.parametrize(
    "raw",
    [
        b"",
        b"\x92\x92\x01\xc4\x01a",  # cut short
        b"\x91\x92\xcc\x01\xc4\x01a",  # 1 in two bytes
        b"\x91\x92\x01\xc4\x01a\0",
        b"\x92\x92\x02\xc4\x01a\x92\x01\xc4\x01a",  # not in the order of keys
        b"\x92\x92\x01\xc4\x01a\x92\x01\xc4\x01b",  # one key twice
        b"\x91" * 100_000,
    ],
)
def test_non_canonical_bytes_are_rejected(raw: bytes) -> None:
    with pytest.raises(ValueError, match="malformed"):
        Codec[Mapping[int, bytes]](Mapping[int, bytes]).decode(raw)


def test_the_blank_value_encodes_to_zero_bytes() -> None:
    codec = Codec[tuple[int, ...]](tuple[int, ...], blank=())
    assert codec.encode(()) == b""
    assert codec.decode(b"") == ()
    with pytest.raises(ValueError, match="not canonical"):
        codec.decode(b"\x90")


def test_cached_items_give_the_same_bytes_while_a_queue_changes() -> None:
    cached = Codec[tuple[Place, ...]](CacheItems[tuple[Place, ...]])
    plain = Codec[tuple[Place, ...]](tuple[Place, ...])
    queue: tuple[Place, ...] = ()
    for view in range(30):  # the items that leave are freed, so new ones can get their ids
        queue = (*queue[view:], *(Place(view, bytes([at])) for at in range(20)))
        assert cached.encode(queue) == plain.encode(queue)
    assert cached.decode(plain.encode(queue)) == queue
