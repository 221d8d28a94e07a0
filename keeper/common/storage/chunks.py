"""Split bytes into chunks whose boundaries depend on their content.

    root ─▶ groups of about 32 chunks ─▶ chunks of 1 to 2 KiB

Each of the three is named by a SHA-256 hash. An insertion, a deletion or a change affects only the
chunks around it, their groups and the root, so two versions of a large value share all others.

A chunk ends after msgpack's prefix of a 32-byte value, such as an account, if the checksum of the
bytes before it is a multiple of 32. Other data is cut at the maximum size.

The root's id is a function of the bytes alone. It is the agreed state's hash, so no constant of
this module may change.
"""

from collections.abc import Iterable, Sequence
from hashlib import sha256
from typing import NamedTuple
from zlib import crc32

CHUNK, GROUP, ROOT = range(3)
"""The levels. A hash begins with its level, so that ids of different levels never coincide."""
MIN_CHUNK_BYTES, MAX_CHUNK_BYTES = 256, 16_384
MAX_GROUP_CHUNKS = 256
_MARKER = b"\xc4\x20"
_WINDOW_BYTES = 96
"""The bytes under the checksum: more than one row, so that a repeated field does not decide."""
_ONE_IN = 32
_KEY_BYTES = 128
"""The first bytes of a chunk or a group, by which `split` looks up an earlier one."""


class Chunk(NamedTuple):
    """Some consecutive bytes."""

    id: bytes
    raw: bytes


class ChunkGroup(NamedTuple):
    """Some consecutive chunks, and their joined bytes."""

    id: bytes
    raw: bytes
    chunks: tuple[Chunk, ...]


class Chunked(NamedTuple):
    """A whole value."""

    id: bytes
    groups: tuple[ChunkGroup, ...]


def split(raw: bytes, similar: Chunked | None = None) -> Chunked:
    """Return the chunks of some bytes.

    `similar` does not affect the result. The parts that are equal to it are only compared, which is
    far faster than searching them for boundaries and hashing them.
    """
    earlier = () if similar is None else similar.groups
    # The last group and its last chunk may have ended only because the bytes did.
    places = {group.raw[:_KEY_BYTES]: place for place, group in enumerate(earlier[:-1])}
    last_chunk = earlier[-1].chunks[-1] if earlier else None
    groups: list[ChunkGroup] = []
    known: dict[bytes, Chunk] = {}
    start = expected = indexed = 0
    while start < len(raw):
        place = places.get(raw[start : start + _KEY_BYTES])
        if place is not None and raw.startswith(earlier[place].raw, start):
            group, expected = earlier[place], place + 1
        else:
            expected = (expected if place is None else place) + 1
            for nearby in earlier[max(indexed, expected - 1) : expected + 1]:
                known |= {c.raw[:_KEY_BYTES]: c for c in nearby.chunks if c is not last_chunk}
            indexed = expected + 1
            group = _group_at(raw, start, known)
        groups.append(group)
        start += len(group.raw)
    return Chunked(_hash(ROOT, (group.id for group in groups)), tuple(groups))


class Splitter:
    """Splits successive versions of one value. Any thread may call it."""

    def __init__(self) -> None:
        self._last: Chunked | None = None

    def split(self, raw: bytes) -> Chunked:
        """Return the chunks of some bytes."""
        chunked = self._last = split(raw, self._last)
        return chunked


def _group_at(raw: bytes, start: int, known: dict[bytes, Chunk]) -> ChunkGroup:
    chunks: list[Chunk] = []
    end = start
    while end < len(raw) and not _is_complete(chunks):
        chunk = known.get(raw[end : end + _KEY_BYTES])
        if chunk is None or not raw.startswith(chunk.raw, end):
            content = raw[end : _end_of_chunk(raw, end)]
            chunk = Chunk(_hash(CHUNK, (content,)), content)
        chunks.append(chunk)
        end += len(chunk.raw)
    return ChunkGroup(_hash(GROUP, (chunk.id for chunk in chunks)), raw[start:end], tuple(chunks))


def _is_complete(chunks: Sequence[Chunk]) -> bool:
    return bool(chunks) and (chunks[-1].id[0] % _ONE_IN == 0 or len(chunks) == MAX_GROUP_CHUNKS)


def _end_of_chunk(raw: bytes, start: int) -> int:
    end, limit = start + MIN_CHUNK_BYTES, start + MAX_CHUNK_BYTES
    while (marker := raw.find(_MARKER, end, limit)) >= 0:
        end = marker + len(_MARKER)
        if crc32(raw[end - _WINDOW_BYTES : end]) % _ONE_IN == 0:
            return end
        end += 32  # markers within the value do not count, so no content makes this loop long
    return limit


def _hash(level: int, parts: Iterable[bytes]) -> bytes:
    return sha256(b"".join((bytes((level,)), *parts))).digest()
