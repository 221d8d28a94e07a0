"""Measure the peak memory of a watcher that reads all logs, as an auditor's does.

Each length of history runs in a process of its own, which takes the number of events as its
argument. It uses only interfaces that release 0.4.0 has too.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import trio

from keeper.chain.index.store import IndexStore
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Log
from keeper.chain.simulated import SimulatedChain
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.settings.network import ChainSpec
from scripts.benches._figure import at_most, figure
from scripts.benches._resource_usage import peak_mb
from tests.support.aged_network import past_events

VAULT = b"\xaa" * 20
SPEC = ChainSpec(ChainId(7), (("Vault", VAULT),), folds=True)
BLOCK_EVENTS, EMPTY_BLOCKS = 5_000, 1_100
"""Each response is one block with this many events. The newest blocks have none."""


class _OldChain(SimulatedChain):
    def __init__(self, events: int) -> None:
        super().__init__(SPEC.id)
        self._full_blocks = events // BLOCK_EVENTS
        self.mine(self._full_blocks + EMPTY_BLOCKS)

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes] = ()
    ) -> tuple[int, tuple[Log, ...]]:
        if first >= self._full_blocks:
            return last.number, ()
        block = replace(last, number=BlockNumber(first))
        numbers = range(first * BLOCK_EVENTS, (first + 1) * BLOCK_EVENTS)
        events = past_events(VAULT, bytes(20), numbers)
        return first, tuple(Log(block, it.block, b"", VAULT, it.topics, it.data) for it in events)


async def _read(store: Store, events: int) -> None:
    watcher = Watcher(SPEC, _OldChain(events), None, IndexStore(store, SPEC))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        while watcher.index.newest is None:
            await watcher.moved.wait()
        nursery.cancel_scope.cancel()


def run() -> None:
    """Print every figure."""
    peaks = []
    for events in (100_000, 1_000_000):
        output = subprocess.check_output([sys.executable, "-m", __name__, str(events)])
        peaks.append(float(output.splitlines()[-1]))  # the watcher may log before it
        figure(f"recovery.history.memory.{events}", peaks[-1], "MB")
    at_most("recovery.history.memory.growth", peaks[1] / peaks[0], "x of a tenth", 1.2)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        trio.run(_read, Store(Path(folder, "keeper.db")), int(sys.argv[1]))
    sys.stdout.write(f"{peak_mb(os.getpid())}\n")
