"""The account root depends only on the logs, however they were batched, stored or folded."""

import random
from dataclasses import replace
from itertools import count, islice, pairwise

import pytest
import trio
import trio.testing

from keeper.chain.finality import DepthFinality
from keeper.chain.index.accounts import AccountIndex
from keeper.chain.index.observation import SeenHead
from keeper.chain.index.store import FOLD_INTERVAL_BLOCKS, IndexStore
from keeper.chain.index.table import FOLDING, IndexedLog, Table, initial_table
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Log
from keeper.chain.port import Log as ChainLog
from keeper.chain.simulated import SimulatedChain
from keeper.common.hashing import keccak, type_hash
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts.records.escrow import PAID_TOPIC, PREPARED_TOPIC
from keeper.contracts.records.events import LEAF_USED_TOPIC
from keeper.contracts.records.intents import CLOSED_TOPIC, OPEN_TOPIC
from keeper.contracts.records.terminal_events import ENDED_TOPICS, HEADER_TOPICS
from keeper.settings.network import ChainSpec
from keeper.snapshot.derive import derive
from keeper.snapshot.types import MissingInputs, Snapshot
from tests.properties import clearing_histories
from tests.support.models.clearing import ClearingEnv, trader
from tests.unit.chain.index.brief_start import start_briefly

CONTRACT, FIRST_LEG = b"\xaa" * 20, bytes(32)
CHAIN, VAULT = ChainId(7), b"\xaa" * 20
SPEC = ChainSpec(CHAIN, (("Vault", VAULT),), folds=True)
BALANCE = type_hash("Balance(bytes32,address,uint256)")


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


@pytest.mark.slow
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


def used(number: int, block: int = 0) -> IndexedLog:
    return IndexedLog(VAULT, (LEAF_USED_TOPIC, keccak(number.to_bytes(8, "big"))), b"", block)


def balance(number: int, amount: int) -> IndexedLog:
    return IndexedLog(VAULT, (BALANCE, number.to_bytes(32, "big")), amount.to_bytes(32, "big"))


class FoldingEnv(ClearingEnv):
    """A simulator that prunes finished records up to each view's cut."""

    def __post_init__(self) -> None:
        super().__post_init__()
        for chain in self.chains.values():
            chain.table, chain.number = FOLDING, chain.number - 1
            chain.mine()

    def view(self, mine: bool = True, skip: int = 0) -> Snapshot:
        snapshot = super().view(mine, skip)
        for chain in self.chains.values():
            chain.table = chain.table.prune(snapshot.cut[chain.id].number)
        return snapshot


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_keepers_that_prune_make_the_same_decisions(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    plain = clearing_histories.Run(seed, still=False)
    monkeypatch.setattr(clearing_histories, "ClearingEnv", FoldingEnv)
    folding = clearing_histories.Run(seed, still=False)
    for _ in range(100):
        plain.step()
        folding.step()
        folding.check()
        assert folding.env.snapshot.decisions == plain.env.snapshot.decisions
        assert folding.env.snapshot.state == plain.env.snapshot.state
    assert plain.counts["Transfer"] + plain.counts["Credit"] > 2


def test_a_view_is_not_derived_from_a_parent_older_than_the_pruned_records() -> None:
    env = FoldingEnv()
    env.deposit(trader(1), clearing_histories.A, 10)
    before = env.view()
    env.chains[clearing_histories.A].use("Vault", keccak(b"leaf"))
    env.view()
    env.view()
    number = env.number + 1
    observed = env.observed(number)
    assert isinstance(derive(env.setting, env, before, number, number, observed, {}), MissingInputs)


def test_the_root_commits_to_folded_events_and_is_unaffected_by_pruning() -> None:
    table = FOLDING.apply([balance(1, 5), used(1), used(2)])
    assert table.root != FOLDING.apply([balance(1, 5), used(1)]).root
    assert table.root != FOLDING.apply([balance(1, 5), used(2), used(1)]).root
    assert table.get(VAULT, *used(1).topics) is not None
    forgetful = table.prune(1)
    assert forgetful.get(VAULT, *used(1).topics) is None
    assert forgetful.root == table.root
    assert forgetful.apply([used(3)]).root == table.apply([used(3)]).root


@pytest.mark.slow
def test_an_index_does_not_grow_with_finished_records() -> None:
    index = AccountIndex(CHAIN, folds=True)
    heads = sorted(HEADER_TOPICS)
    for number in range(3_000):
        posted = IndexedLog(VAULT, (heads[number % 2], number.to_bytes(32, "big")), bytes(64))
        index.append(number, keccak(bytes([number % 256])), 0, [posted, used(number, number)])
        index.mark_agreed(number - 2)
    assert index.newest is not None
    assert len(index.newest.table) == 0
    assert sum(map(len, index.newest.table.finished.values())) <= 3


class Chain(SimulatedChain):
    """A chain with one record a block, which counts the blocks whose logs are asked for."""

    def __init__(self) -> None:
        self.asked = 0
        super().__init__(CHAIN, DepthFinality(0))

    async def history(self, addresses, first, last, topics=()) -> tuple[ChainLog, ...]:
        self.asked += max(0, last.number - first + 1)
        await super().history(addresses, first, last, topics)
        return tuple(
            ChainLog(replace(last, number=number), at, b"", log.address, log.topics, log.data)
            for number in range(first, last.number + 1)
            for at, log in enumerate((balance(number % 50, number), used(number)))
        )


async def started(chain: Chain, store: IndexStore, cut: SeenHead | None = None) -> Table:
    """Start a watcher, let a state agree on its newest block, and return that table."""
    watcher = Watcher(SPEC, chain, cut, store)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        while watcher.index.newest is None:
            await watcher.moved.wait()
        newest = watcher.index.newest
        watcher.mark_agreed(newest.number)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()  # a running write still completes
    return newest.table


@pytest.mark.slow
async def test_a_restart_reads_only_new_blocks() -> None:
    store, chain = Store(":memory:"), Chain()
    chain.mine(2 * FOLD_INTERVAL_BLOCKS)
    first = await started(chain, IndexStore(store, SPEC))
    assert chain.asked > 2 * FOLD_INTERVAL_BLOCKS
    chain.mine(10)
    chain.asked = 0
    again = await started(chain, IndexStore(store, SPEC))
    assert chain.asked == 10
    logs = await chain.history((), 0, (await chain.head()).ref)
    whole = FOLDING.apply(IndexedLog(log.address, log.topics, log.data) for log in logs)
    assert again.root == whole.root != first.root
    assert list(again.records(VAULT, BALANCE)) == list(whole.records(VAULT, BALANCE))


@pytest.mark.slow
async def test_stored_events_of_an_orphaned_block_are_not_used() -> None:
    store, chain, other = Store(":memory:"), Chain(), Chain()
    chain.mine(2 * FOLD_INTERVAL_BLOCKS)
    await started(chain, IndexStore(store, SPEC))
    other.mine(FOLD_INTERVAL_BLOCKS)
    other.reorg(5)
    other.mine(FOLD_INTERVAL_BLOCKS + 20)
    assert (await started(other, IndexStore(store, SPEC))).complete_after == -1
    assert IndexStore(store, replace(SPEC, start_block=3)).until == 2


async def test_a_restart_after_empty_blocks_needs_no_endpoint() -> None:
    store, chain = Store(":memory:"), SimulatedChain(CHAIN, DepthFinality(0))
    chain.mine(5)
    kept, ref, log = IndexStore(store, SPEC), (await chain.head()).ref, balance(1, 5)
    kept.add(2, [ChainLog(replace(ref, number=2), 0, b"", VAULT, log.topics, log.data)])
    kept.add(5, [])
    table = kept.table(5)
    cut = SeenHead(CHAIN, 5, ref.hash, table.root, 0)
    assert IndexStore(store, SPEC).until == 2, "quiet blocks are not written"
    again = Watcher(SPEC, chain, cut, IndexStore(store, SPEC))
    await start_briefly(again)
    assert again.index.newest is not None
    assert again.index.newest.number == 5
    other = Watcher(SPEC, chain, replace(cut, account_root=bytes(32)), IndexStore(store, SPEC))
    await start_briefly(other)
    assert other.index.newest is None


async def test_a_keeper_continues_from_a_stored_view_whose_root_it_cannot_reproduce() -> None:
    """Release 0.1.0 could agree on the root of a table with an unsorted bucket."""
    database, chain = Store(":memory:"), Chain()
    ref, store = chain.mine(20), IndexStore(database, SPEC)
    store.add(ref.number, await chain.history((), 0, ref), ref.hash)
    root, cut = store.table(20).root, SeenHead(CHAIN, 20, ref.hash, keccak(b"unsorted"), 0)
    assert (await started(chain, IndexStore(database, SPEC), cut)).root == root

    env = FoldingEnv()
    env.deposit(trader(1), clearing_histories.A, 10)
    stored = env.view()
    blocks = tuple(replace(block, account_root=cut.account_root) for block in stored.header.cut)
    env.snapshot = replace(stored, header=replace(stored.header, cut=blocks))
    assert all(block.account_root != cut.account_root for block in env.view().header.cut)


def test_the_work_of_a_fold_grows_no_faster_than_its_events() -> None:
    def instructions(events: int) -> int:
        database, ticks = Store(":memory:"), count()
        store, block = IndexStore(database, SPEC), BlockRef(SPEC.id, 1, bytes(32))
        topics = ((OPEN_TOPIC, at.to_bytes(32)) for at in range(events))
        store.add(1, [Log(block, at, b"", bytes(20), t, b"") for at, t in enumerate(topics)])
        with database.cached() as connection:
            connection.set_progress_handler(lambda: next(ticks) < 0, 100)
        store.fold(1)
        assert store.folded_to == 1
        return next(ticks)

    assert instructions(1_000) < 12 * instructions(100)


@pytest.mark.parametrize("deleted_from", [0, 5])
@pytest.mark.parametrize("during_the_fold", [True, False])
async def test_a_fold_does_not_undo_a_deletion(deleted_from, during_the_fold, monkeypatch) -> None:
    database, chain = Store(":memory:"), Chain()
    logs = await chain.history((), 0, chain.mine(10))
    store, read = IndexStore(database, SPEC), database.read
    store.add(10, logs)
    root = store.table(10).root

    def read_then_delete(*query):
        monkeypatch.undo()
        rows = read(*query)
        store.delete_from(deleted_from)
        store.add(10, logs[2 * deleted_from : -1])  # the last block is different now
        return rows

    if during_the_fold:
        monkeypatch.setattr(database, "read", read_then_delete)
    else:
        store.delete_from(deleted_from)
    store.fold(10)
    assert store.folded_to == -1
    store.add(10, logs[2 * deleted_from :])
    assert IndexStore(database, SPEC).table(10).root == root
