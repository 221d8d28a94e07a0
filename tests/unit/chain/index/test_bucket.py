"""A bucket equals a plain mapping, and the tables of many blocks take little memory."""

import tracemalloc
from random import Random

import pytest

from keeper.chain.index.bucket import Bucket
from keeper.common.hashing import keccak


@pytest.mark.parametrize("seed", range(3))
def test_every_version_equals_a_plain_mapping(seed: int) -> None:
    random, versions = Random(seed), [(Bucket(), {})]
    keys = [random.randbytes(random.randint(1, 3)) for _ in range(300)]
    for _ in range(80):
        bucket, plain = random.choice(versions[-3:])
        values = random.choice([[None], [b"", random.randbytes(4)], [None, random.randbytes(4)]])
        changed = random.sample(keys, random.choice([0, 1, 5, 100, 300]))
        changes = {key: random.choice(values) for key in changed}
        plain = {key: value for key, value in (plain | changes).items() if value is not None}
        versions.append((bucket.changed(changes), plain))
    for bucket, plain in versions:
        assert (list(bucket), len(bucket)) == (sorted(plain), len(plain))
        assert [bucket.get(key) for key in keys] == [plain.get(key) for key in keys]
        leaves = [keccak(len(key).to_bytes(2, "big") + key + plain[key]) for key in sorted(plain)]
        assert bucket.root() == (keccak(b"".join(leaves)) if plain else bytes(32))


def test_a_change_to_a_large_bucket_takes_little_memory() -> None:
    keys = [keccak(b"%d" % number) for number in range(1_500)]
    versions = [Bucket().changed(dict.fromkeys(keys, b"old"))]
    tracemalloc.start()
    try:
        for key in keys[:100]:
            versions.append(versions[-1].changed({key: b"new"}))
        added, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert added < 100 * 4_000
