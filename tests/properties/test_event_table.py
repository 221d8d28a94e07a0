"""Every version of an event table matches a plain dictionary of the last event per key."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.chain.index.store import IndexStore
from keeper.chain.index.table import EMPTY_TABLE, FOLDING, IndexedLog, Table
from keeper.chain.port import BlockRef, Log
from keeper.common.storage.rows import PIECE, Rows
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts.records import perps
from keeper.contracts.records.compaction import COMPACTED_TOPICS, COMPACTION_TOPIC
from keeper.contracts.records.escrow import PREPARED_TOPIC, SETTLED_TOPIC
from keeper.contracts.records.intents import CLOSED_TOPIC, OPEN_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC, FINISHED_TOPIC, QUEUED_TOPIC
from keeper.settings.network import ChainSpec

ADDRESSES = [bytes([n]) * 20 for n in (1, 2)]
TOPICS = [bytes([n]) * 32 for n in (3, 4)]
word = st.integers(0, 40).map(lambda n: n.to_bytes(32, "big"))
logs = st.builds(
    IndexedLog,
    st.sampled_from(ADDRESSES),
    st.tuples(st.sampled_from(TOPICS), word)
    | st.tuples(st.sampled_from(TOPICS), word, word)
    | st.tuples(st.sampled_from(TOPICS))
    | st.just(()),
    st.binary(max_size=3),
)


def naive(model: dict[bytes, bytes], prefix: bytes) -> list[tuple[tuple[bytes, ...], bytes]]:
    rows = sorted((key[52:], data) for key, data in model.items() if key[:52] == prefix)
    return [(tuple(k[i : i + 32] for i in range(0, len(k), 32)), data) for k, data in rows]


@given(st.lists(st.lists(logs, max_size=30), max_size=8))
@pytest.mark.slow
def test_every_version_reads_as_a_dictionary_would(blocks: list[list[IndexedLog]]) -> None:
    table, model = EMPTY_TABLE, dict[bytes, bytes]()
    versions: list[tuple[Table, dict[bytes, bytes]]] = []
    for block in blocks:
        table = table.apply(block)
        model = model | {log.key: log.data for log in block}
        versions.append((table, model))
    for version, expected in versions:
        assert len(version) == len(expected)
        for address in ADDRESSES:
            for topic in TOPICS:
                read = list(version.records(address, topic))
                assert read == naive(expected, address + topic)
                for topics, data in read:
                    assert version.get(address, topic, *topics) == data
    if versions:
        assert table.root == EMPTY_TABLE.apply(log for block in blocks for log in block).root


@given(st.lists(st.sets(st.integers(0, 2_000), max_size=400), max_size=5))
def test_chunks_stay_small_and_sorted(changes: list[set[int]]) -> None:
    rows, model = Rows(), dict[tuple[bytes, ...], bytes]()
    for turn, numbers in enumerate(changes):
        new = {(n.to_bytes(32, "big"),): bytes([turn]) for n in numbers}
        rows, model = rows.updated(new), model | new
        assert list(rows) == sorted(model.items())
        assert all(0 < len(piece) <= 2 * PIECE for piece in rows.pieces)


def test_an_update_copies_only_the_chunks_it_touches() -> None:
    rows = Rows().updated({(n.to_bytes(32, "big"),): b"" for n in range(100 * PIECE)})
    after = rows.updated({((7 * PIECE).to_bytes(32, "big"),): b"new"})
    shared = {id(piece) for piece in rows.pieces} & {id(piece) for piece in after.pieces}
    assert len(rows.pieces) - len(shared) == 1


ENDED = {FINISHED_TOPIC: QUEUED_TOPIC, CLOSED_TOPIC: OPEN_TOPIC, SETTLED_TOPIC: PREPARED_TOPIC}
begun = st.tuples(st.sampled_from(sorted(ENDED.values())), word, word)
ended = st.tuples(st.sampled_from(sorted(ENDED)), word)
lives = st.builds(IndexedLog, st.sampled_from(ADDRESSES), begun | ended, st.binary(max_size=3))


def in_order(blocks: list[list[IndexedLog]]) -> list[list[IndexedLog]]:
    """Assign block numbers, and drop logs that contracts never emit: repeated or late ones."""
    ended_rows, end_keys = set[tuple[bytes, ...]](), set[bytes]()
    ordered: list[list[IndexedLog]] = []
    for number, block in enumerate(blocks):
        ordered.append([])
        for log in block:
            event = log.topics[0]
            late = (log.address, event, log.topics[1]) in ended_rows or log.key in end_keys
            if not late:
                ordered[-1].append(replace(log, block=number))
            if event in ENDED and not late:
                end_keys.add(log.key)
                ended_rows.add((log.address, ENDED[event], log.topics[1]))
    return ordered


@given(st.lists(st.lists(lives, max_size=30), max_size=8).map(in_order))
@pytest.mark.slow
def test_a_folding_table_matches_a_plain_one_except_for_pruned_rows(
    blocks: list[list[IndexedLog]],
) -> None:
    unfolded, folding, pruned = EMPTY_TABLE, FOLDING, FOLDING
    for number, block in enumerate(blocks):
        unfolded, folding = unfolded.apply(block), folding.apply(block)
        pruned = pruned.apply(block).prune(number - 1)
        old = {
            (log.address, event, log.topics[1])
            for earlier in blocks[:number]
            for log in earlier
            if log.topics[0] in ENDED
            for event in (log.topics[0], ENDED[log.topics[0]])
        }
        for address in ADDRESSES:
            for topic in (*ENDED, *ENDED.values()):
                read = list(unfolded.records(address, topic))
                assert list(folding.records(address, topic)) == read
                assert all(folding.get(address, topic, *row) == data for row, data in read)
                left = [row for row in read if (address, topic, row[0][0]) not in old]
                assert list(pruned.records(address, topic)) == left
        assert pruned.root == folding.root
    assert FOLDING.apply(log for block in blocks for log in block).root == folding.root


ONE, ZERO = b"\1" * 32, bytes(32)
COMPACTION = IndexedLog(ADDRESSES[0], (COMPACTION_TOPIC,), ONE)
compactable = st.just(COMPACTION) | st.builds(
    IndexedLog,
    st.just(ADDRESSES[0]),
    st.tuples(st.sampled_from(sorted({*COMPACTED_TOPICS, perps.FUNDING_TOPIC})), st.just(ONE)),
    st.sampled_from([ZERO, ONE]),
)


def record(topic: bytes, data: bytes = ONE) -> IndexedLog:
    key = (ONE, ONE) if topic in (BALANCE_TOPIC, perps.POSITION_TOPIC) else (ONE,)
    return IndexedLog(ADDRESSES[0], (topic, *key), data)


EMPTIED, CLOSED = record(BALANCE_TOPIC, ZERO), record(perps.POSITION_TOPIC, 2 * ZERO + ONE)
REQUEST, CREDIT = record(perps.CREDIT_REQUESTED_TOPIC), record(perps.CREDIT_SET_TOPIC)
FUNDING = record(perps.FUNDING_TOPIC)


@pytest.mark.parametrize(
    ("first", "between", "left"),
    [
        ([EMPTIED, REQUEST, CREDIT], [], []),
        ([record(BALANCE_TOPIC)], [], [record(BALANCE_TOPIC)]),
        ([EMPTIED], [EMPTIED], [EMPTIED]),
        ([CREDIT], [], [CREDIT]),
        ([REQUEST, CREDIT], [CREDIT], [REQUEST, CREDIT]),
        ([REQUEST, CREDIT], [REQUEST], [REQUEST, CREDIT]),
        ([CLOSED], [], [CLOSED]),
        ([CLOSED, FUNDING], [], [FUNDING]),
    ],
)
def test_a_record_is_removed_after_it_was_finished_at_two_compactions(first, between, left):
    marked = FOLDING.apply([*first, COMPACTION, *between])
    assert marked.root == FOLDING.apply([COMPACTION, *first, *between]).root
    assert marked.apply([COMPACTION]).root == FOLDING.apply([COMPACTION, *left]).root


@given(
    st.lists(st.lists(lives, max_size=30), max_size=6).map(in_order)
    | st.lists(st.lists(compactable, max_size=10), min_size=3, max_size=6),
    st.sets(st.integers(0, 5)),
)
@pytest.mark.slow
def test_the_stored_index_rebuilds_the_same_table(
    blocks: list[list[IndexedLog]], folded: set[int]
) -> None:
    spec = ChainSpec(ChainId(7), (("Vault", ADDRESSES[0]),), folds=True)
    index, table = IndexStore(Store(":memory:"), spec), FOLDING
    for number, block in enumerate(blocks):
        ref = BlockRef(spec.id, BlockNumber(number), bytes(32))
        logs = [
            Log(ref, at, b"", log.address, log.topics, log.data) for at, log in enumerate(block)
        ]
        index.add(number, logs)
        table = table.apply(block)
        if number in folded:
            index.fold(number)
            table = table.prune(number)
        again = index.table(number)
        assert (again.root, again.finished) == (table.root, table.finished)


@settings(max_examples=30)
@given(
    st.lists(
        st.tuples(*2 * [st.lists(compactable, max_size=8)], st.integers(1, 6)),
        min_size=4,
        max_size=8,
    )
)
def test_restarts_late_folds_and_reorgs_change_no_later_compaction(steps) -> None:
    spec, store = ChainSpec(ChainId(7), (("Vault", ADDRESSES[0]),), folds=True), Store(":memory:")
    table = FOLDING
    for number, (abandoned, block, lag) in enumerate(steps):
        index, ref = IndexStore(store, spec), BlockRef(spec.id, BlockNumber(number), bytes(32))
        for branch in (abandoned, [*block, FUNDING]):
            index.delete_from(number)
            rows = [Log(ref, at, b"", x.address, x.topics, x.data) for at, x in enumerate(branch)]
            index.add(number, rows)
        table = table.apply(branch)
        index.fold(number + 1 - lag)
        again = IndexStore(store, spec).table(number)
        assert again.root == table.root
        assert again.apply([COMPACTION]).root == table.apply([COMPACTION]).root
