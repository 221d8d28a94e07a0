"""Measure whole members on virtual time, and print one JSON object.

    python -m scripts.benches._whole_members JOB MEMBERS

Blocks and ticks take 1 s. Computing takes no virtual time.
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import gc
import json
import select
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio

from keeper.chain.batching import AdaptiveBatcher
from keeper.devnet import launch
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, first_prices
from keeper.devnet.scenarios import liquidation
from keeper.devnet.traders import TraderActions, make_traders
from keeper.network.node import Node
from p2p.transport.noise_io import Socket
from tests.support.scenarios.clusters import devnet
from tests.support.virtual_devnet import keepers as tasks
from tests.support.virtual_devnet.distance import distant_nodes
from tests.support.virtual_devnet.rig import scratch_folder, virtual_keepers

MARKET = "ETH-USD"
DELAY_S = 0.05
_SPREADS = Random(2)
Figures = dict[str, Any]


def _written_bytes() -> int:
    rows = (line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(dict(rows)["write_bytes"])


class Meter(trio.abc.Instrument):
    """Counts the nodes' bytes, CPU time and seals."""

    def __init__(self) -> None:
        self.nodes: dict[Path | None, Node] = {}
        self.tcp_bytes, self.cpu_s = 0, 0.0
        self.rpc_calls = 0
        self._began = self._reset_at = 0.0
        self._written = 0

    def reset(self) -> None:
        """Begin a measurement, with the collector's settings of `keeper run`."""
        gc.collect()
        gc.freeze()
        gc.set_threshold(20_000)
        self.tcp_bytes, self.cpu_s, self.rpc_calls = 0, 0.0, 0
        self._reset_at, self._written = trio.current_time(), _written_bytes()

    def costs(self, cluster: Cluster) -> Figures:
        """Return a member's costs in each second since the last `reset`."""
        each = (trio.current_time() - self._reset_at) * len(cluster.keepers)
        return {
            "bytes": self.tcp_bytes / each,
            "disk_bytes": (_written_bytes() - self._written) / each,
            "cpu_ms": 1_000 * self.cpu_s / each,
            "rpc_calls": self.rpc_calls / each,
        }

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        """Note the CPU time."""
        self._began = time.process_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        """Add the step's CPU time if a node took it."""
        if tasks._log in task.context and self._began:
            self.cpu_s += time.process_time() - self._began

    def on_write(self, _: object, data: bytes) -> None:
        """Count the bytes of a write to a peer."""
        self.tcp_bytes += len(data)

    def on_calls(self, _: object, requests: Sequence[object], send: object) -> None:
        """Count the RPC calls of a node."""
        if tasks.running_home() is not None:
            self.rpc_calls += len(requests)


METER = Meter()


async def idle(cluster: Cluster, feeds: Feeds) -> Figures:
    """Return a member's costs in each second in which nothing happens."""
    await trio.sleep(30)
    METER.reset()
    await trio.sleep(140 if len(cluster.keepers) < 16 else 70)
    return METER.costs(cluster)


async def busy(cluster: Cluster, feeds: Feeds) -> Figures:
    """Return a member's costs in each second, while the price moves and 20 traders trade."""
    actions = await _funded(cluster, feeds, 20)

    async def move() -> None:
        for step in range(10**6):
            await feeds.move(MARKET, 100 if step % 2 else -100)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(move)
        await trio.sleep(3)
        METER.reset()
        ends_at = trio.current_time() + (120 if len(cluster.keepers) < 16 else 20)
        await actions.open()
        await actions.close(actions.traders)
        await trio.sleep_until(ends_at)
        nursery.cancel_scope.cancel()
    return METER.costs(cluster)


async def _funded(cluster: Cluster, feeds: Feeds, count: int) -> TraderActions:
    actions = TraderActions(cluster, make_traders(cluster, 1, count, feeds.prices[MARKET]))
    await feeds.publish()
    await actions.fund()
    await actions.deposit_and_request_credit()
    await liquidation.until("credits", lambda: liquidation.all_credited(actions), 90)
    return actions


JOBS: dict[str, Callable[[Cluster, Feeds], Awaitable[Figures]]] = {
    "idle": idle,
    "busy": busy,
}


def _spy(stack: ExitStack, owner: type, name: str, before: Callable[..., object]) -> None:
    inner = getattr(owner, name)

    def outer(*arguments: Any, **options: Any) -> Any:
        before(*arguments)
        return inner(*arguments, **options)

    stack.enter_context(patch.object(owner, name, outer))


def _readable(descriptors: Sequence[Any], _: object, __: object, seconds: float) -> tuple[Any]:
    """Replace `select`, which fails above 1,024 descriptors."""
    poller = select.poll()
    poller.register(descriptors[0], select.POLLIN)
    return (poller.poll(1_000 * seconds),)


def _instrument(stack: ExitStack) -> None:
    _spy(stack, Socket, "write", METER.on_write)
    _spy(stack, AdaptiveBatcher, "_send", METER.on_calls)
    _spy(stack, Node, "run", lambda node: METER.nodes.update({tasks.running_home(): node}))
    for target, replacement in (
        # Each node's monitor would see the tasks of all nodes.
        ("keeper.node.monitoring.loop_lag.LoopLagMonitor.__enter__", lambda monitor: monitor),
        ("keeper.node.monitoring.loop_lag.LoopLagMonitor.__exit__", lambda *_: None),
        ("tests.support.faults.inline_policy.select", SimpleNamespace(select=_readable)),
    ):
        stack.enter_context(patch(target, replacement))
    # Bytes and CPU time exclude the reading of exchanges.
    stack.enter_context(patch.object(launch, "books_section", lambda _: ""))
    stack.enter_context(patch("keeper.network.books.service.Books.prices", _exchange_prices))


def _exchange_prices(_: object) -> tuple[tuple[bytes, int, int], ...]:
    """Return a bid and an ask that differ between members and ticks, as real ones do."""
    watchers = METER.nodes[tasks.running_home()].watchers.values()
    seen = (it for watcher in watchers for it in watcher.prices if it.market.startswith(b"ETH"))
    spread = _SPREADS.randrange(10**7)
    return tuple(
        {it.market: (it.market, it.price_e8 - spread, it.price_e8 + spread) for it in seen}.values()
    )


async def _run(folder: Path, job: str, members: int) -> Figures:
    trio.lowlevel.add_instrument(METER)
    async with devnet(folder, members) as cluster:
        await cluster.wait("a sealed view", liquidation.all_sealed, 90)
        return await JOBS[job](cluster, Feeds(cluster, first_prices(cluster)))


def main(job: str, members: int) -> None:
    """Run one job."""
    with ExitStack() as stack, scratch_folder() as folder, virtual_keepers() as virtual:
        _instrument(stack)
        stack.enter_context(distant_nodes(DELAY_S))
        print(json.dumps(trio.run(_run, folder, job, members, clock=virtual)))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
