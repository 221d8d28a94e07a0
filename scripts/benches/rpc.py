"""The RPC cost of an idle network member, and the throughput of the transaction ledger."""

import tempfile
import time
from pathlib import Path

import trio
from trio.testing import MockClock

from keeper.chain.evm.client import EvmChain
from keeper.chain.index.watcher import Watcher
from keeper.common.store import Store
from keeper.common.units import ChainId, Wei
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.settings.network import ChainSpec, Feed
from keeper.transactions.group_commit import GroupCommit
from keeper.transactions.ledger import Planned, TransactionLedger
from keeper.transactions.request import Intent, SenderRole
from scripts.benches._chain_pace import HOUR_S, Endpoint
from scripts.benches._figure import at_least, at_most, figure

CHAIN = ChainId(7)
CHAINS = {"Ethereum": (12, 780, 32), "Arbitrum": (0.25, 1_080, 1_536)}
"""Block time, time to finality, and the blocks that become final at once: an Ethereum epoch."""
WRITERS, WRITES, RUNS = 128, 4_096, 3


async def member_calls(block_s: float, final_s: int, step: int, sample: bool) -> int:
    """Return the daily calls of a member's index, price feed and gas monitor on one chain."""
    endpoint = Endpoint(block_s, final_s, step)
    feeds = (Feed(bytes(32), b"\xfe" * 20),)
    spec = ChainSpec(CHAIN, (("Vault", b"\xaa" * 20),), feeds=feeds, start_block=endpoint.final)
    chain = EvmChain(CHAIN, [endpoint])
    watcher = Watcher(spec, chain, sample=sample)
    monitor = GasBalanceMonitor({CHAIN: chain}, {"urgent": bytes(20)}, time.time)

    async def observe() -> None:
        while True:
            if not watcher.is_priced:
                await watcher.refresh()
            await trio.sleep(0.5)

    async with trio.open_nursery() as nursery:
        for task in (watcher.run, monitor.run, observe):
            nursery.start_soon(task)
        await trio.sleep(600)
        before = endpoint.calls
        await trio.sleep(HOUR_S)
        newest = watcher.index.newest
        if watcher.trouble or not watcher.prices or not monitor.held or newest is None:
            raise SystemExit(f"the member does not work: {watcher.trouble}")
        if newest.number < endpoint.final - step:
            raise SystemExit(f"the index is at block {newest.number}, not {endpoint.final}")
        nursery.cancel_scope.cancel()
    return 24 * (endpoint.calls - before)


def member() -> None:
    """Print the daily calls with and without sampling."""
    total = 0
    for sample in (False, True):
        how, total = "sampled" if sample else "every block", 0
        for name, timing in CHAINS.items():
            clock = MockClock(autojump_threshold=0)
            calls = trio.run(member_calls, *timing, sample, clock=clock)
            figure(f"idle member, {name}, {how}", calls, "calls a day")
            total += calls
    at_most("idle member, Ethereum and Arbitrum", total, "calls a day", 75_000)


async def writes_per_second(folder: Path, writers: int) -> float:
    """Return the durable writes per second of this many concurrent writers."""
    store = Store(folder / f"{writers}-{time.monotonic_ns()}.sqlite")
    journal = GroupCommit(TransactionLedger(store))
    intents = [
        Intent(n.to_bytes(32), CHAIN, SenderRole.URGENT, bytes(20), bytes(68), 9, Wei(1))
        for n in range(WRITES)
    ]

    async def write(own: list[Intent]) -> None:
        for intent in own:
            await journal.write(Planned(intent))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(journal.run)
        started = time.perf_counter()
        async with trio.open_nursery() as running:
            for index in range(writers):
                running.start_soon(write, intents[index::writers])
        elapsed = time.perf_counter() - started
        nursery.cancel_scope.cancel()
    store.close()
    return WRITES / elapsed


def direct_commits_per_second(folder: Path) -> float:
    """Return the rate of one writer that commits directly and blocks the event loop."""
    store = Store(folder / f"direct-{time.monotonic_ns()}.sqlite")
    ledger, started = TransactionLedger(store), time.perf_counter()
    for n in range(WRITES):
        intent = Intent(n.to_bytes(32), CHAIN, SenderRole.URGENT, bytes(20), bytes(68), 9, Wei(1))
        ledger.apply([Planned(intent)], 0)
    elapsed = time.perf_counter() - started
    store.close()
    return WRITES / elapsed


def ledger() -> None:
    """Print the best of a few runs for one writer and for many."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        direct = max(direct_commits_per_second(folder) for _ in range(RUNS))
        one = max(trio.run(writes_per_second, folder, 1) for _ in range(RUNS))
        many = max(trio.run(writes_per_second, folder, WRITERS) for _ in range(RUNS))
    figure("ledger: durable writes, one writer, direct commits", direct, "1/s")
    figure("ledger: durable writes, one writer, group commit", one, "1/s")
    at_least(f"ledger: durable writes, {WRITERS} writers", many, "1/s", 5_000)
    at_least(f"ledger: {WRITERS} writers against one", many / max(one, direct), "×", 3)


if __name__ == "__main__":
    member()
    ledger()
