"""The account root depends only on the logs, and not on how they were batched or stored."""

import random
from itertools import count, islice, pairwise

import pytest

from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import FOLDING, IndexedLog, initial_table
from keeper.chain.port import BlockRef, Log
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.contracts.records.escrow import PAID_TOPIC, PREPARED_TOPIC
from keeper.contracts.records.intents import CLOSED_TOPIC, OPEN_TOPIC
from keeper.contracts.records.terminal_events import ENDED_TOPICS
from keeper.settings.network import ChainSpec

CONTRACT, FIRST_LEG = b"\xaa" * 20, bytes(32)


def keys_in_one_bucket(topic, *suffix):
    """Return six ascending argument lists whose records share a bucket."""
    keys = ((number.to_bytes(32, "big"), *suffix) for number in count())
    return list(islice((key for key in keys if not keccak(CONTRACT + topic + b"".join(key))[0]), 6))


KEYS = {
    topic: keys_in_one_bucket(topic, *([FIRST_LEG] if topic == PREPARED_TOPIC else []))
    for topic in sorted(set().union(*ENDED_TOPICS.values()))
}


def random_logs(rng, blocks):
    """Return one log per block, which creates, updates or finishes a record of one bucket."""
    logs = []
    for block in range(blocks):
        terminal, ended = rng.choice(sorted(ENDED_TOPICS.items()))
        topic = rng.choice(ended)
        key = rng.choice(KEYS[topic])
        if rng.random() < 0.4:
            topic, key = terminal, key if terminal == PAID_TOPIC else key[:1]
        logs.append(IndexedLog(CONTRACT, (topic, *key), rng.randbytes(4), block))
    return logs


def random_batches(rng, logs):
    ends = sorted(rng.sample(range(1, len(logs)), rng.randrange(len(logs) // 2)))
    return [logs[first:end] for first, end in pairwise([0, *ends, len(logs)])]


def test_a_batch_that_finishes_one_record_and_adds_another_keeps_the_bucket_sorted():
    a, b, c = (IndexedLog(CONTRACT, (OPEN_TOPIC, *key), b"order") for key in KEYS[OPEN_TOPIC][:3])
    close_c = IndexedLog(CONTRACT, (CLOSED_TOPIC, c.topics[1]), b"")
    assert FOLDING.apply([b, c]).apply([close_c, a]).root == FOLDING.apply([b, c, close_c, a]).root


@pytest.mark.slow
@pytest.mark.parametrize("folds", [True, False])
def test_every_batching_gives_the_same_root_and_records(folds):
    for seed in range(40):
        rng = random.Random(seed)
        logs, table = random_logs(rng, 60), initial_table(folds=folds)
        for batch in random_batches(rng, logs):
            table = table.apply(batch)
            expected = initial_table(folds=folds).apply(logs[: batch[-1].block + 1])
            assert table.root == expected.root, f"seed {seed}"
        for topic in KEYS:
            unfinished = list(table.starting(CONTRACT, topic, ()))
            assert unfinished == list(expected.starting(CONTRACT, topic, ())), f"seed {seed}"


def test_a_table_from_folded_storage_has_the_root_of_one_built_block_by_block():
    spec = ChainSpec(7, (("Vault", CONTRACT),), folds=True)
    for seed in range(20):
        rng, database, table = random.Random(seed), Store(":memory:"), FOLDING
        store = IndexStore(database, spec)
        for batch in random_batches(rng, random_logs(rng, 60)):
            last, table = batch[-1].block, table.apply(batch)
            rows = [
                Log(BlockRef(7, log.block, bytes(32)), 0, b"", CONTRACT, log.topics, log.data)
                for log in batch
            ]
            store.add(last, rows)
            if rng.random() < 0.3:
                store.fold(rng.randint(batch[0].block, last))
            assert IndexStore(database, spec).table(last).root == table.root, f"seed {seed}"
