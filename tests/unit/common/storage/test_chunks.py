"""Chunks depend on the bytes alone, and the table holds exactly those that are in use."""

from contextlib import suppress
from random import Random

import pytest

from keeper.common.storage.chunk_store import CREATE_CHUNKS, ChunkWriter, read_chunks
from keeper.common.storage.chunks import MAX_CHUNK_BYTES, Chunked, split
from keeper.common.storage.store import Store

PREFIX = b"\xc4\x20"


def accounts(random: Random, count: int) -> bytes:
    return b"".join(PREFIX + random.randbytes(32) for _ in range(count))


def edited(random: Random, raw: bytes) -> bytes:
    """Insert, delete, repeat or replace some bytes, often at one of the ends."""
    start = random.choice([0, len(raw), *(random.randint(0, len(raw)) for _ in range(3))])
    end = start + random.choice([0, 1, 34, 5_000, 60_000])
    new = random.choice(
        [b"", b"x", accounts(random, 1), accounts(random, 3_000), bytes(40_000), raw[:50_000]]
    )
    return raw[:start] + new + raw[end:]


def ids(value: Chunked) -> set[bytes]:
    return {value.id} | {part.id for group in value.groups for part in (group, *group.chunks)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_similar_value_does_not_affect_the_result(seed: int) -> None:
    random = Random(seed)
    versions = [(b"", split(b"")), (raw := accounts(random, 6_000), split(raw))]
    for _ in range(40):
        raw = edited(random, random.choice(versions[-3:])[0])
        value = split(raw, random.choice(versions[-3:])[1])
        assert value == split(raw)
        chunks = [chunk.raw for group in value.groups for chunk in group.chunks]
        assert b"".join(chunks) == raw
        assert all(0 < len(chunk) <= MAX_CHUNK_BYTES for chunk in chunks)
        versions.append((raw, value))


@pytest.mark.parametrize("seed", range(20))
def test_an_insertion_changes_few_chunks_even_if_every_row_repeats_a_field(seed: int) -> None:
    random = Random(seed)
    market = accounts(random, 1)
    rows = [market + accounts(random, 1) for _ in range(3_000)]
    before = split(b"".join(rows))
    rows.insert(100, market + accounts(random, 1))
    assert len(ids(split(b"".join(rows))) - ids(before)) <= 8


def test_the_id_of_a_value_never_changes() -> None:
    raw = accounts(Random(1), 20_000) + bytes(5_000_000)
    assert split(raw).id.hex() == "8e8a2f88a1811c9f8a53bfd285680e4d77f9fb65be6f024d07d3cbff310c97f7"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_the_table_holds_exactly_the_chunks_in_use(seed: int) -> None:
    random, store = Random(seed), Store(":memory:")
    store.table("test", 1, CREATE_CHUNKS, "CREATE TABLE kept (name PRIMARY KEY, root)")
    writer = ChunkWriter("SELECT root FROM kept")
    kept: dict[int, tuple[bytes, Chunked]] = {}
    raw = accounts(random, 3_000)
    for _ in range(30):
        raw, name = edited(random, raw), random.randrange(4)
        value = split(raw)
        fault = random.choice(["", "", "", "restart", "in the change", "at the commit"])
        if fault == "restart":
            writer = ChunkWriter("SELECT root FROM kept")
        with suppress(OSError):
            with store.cached() as rows:
                with writer.change(rows) as add:
                    rows.execute("INSERT OR REPLACE INTO kept VALUES (?, ?)", (name, add(value)))
                    if fault == "in the change":
                        raise OSError
                if fault == "at the commit":
                    raise OSError
            kept[name] = raw, value
        stored = sorted(row_id for (row_id,) in store.read("SELECT id FROM chunks"))
        assert stored == sorted(set().union(*(ids(value) for _, value in kept.values())))
        with store.reading() as rows:
            for name, root in rows.execute("SELECT name, root FROM kept").fetchall():
                start, end = sorted(random.randrange(len(raw) + 9) for _ in range(2))
                assert read_chunks(rows, root) == kept[name][0]
                assert read_chunks(rows, root, start, end) == kept[name][0][start:end]
