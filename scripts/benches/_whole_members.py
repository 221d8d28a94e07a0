"""Measure whole members on virtual time, and print one JSON object.

    python -m scripts.benches._whole_members JOB MEMBERS

`network.py` runs this module on today's code and on that of 0.7.0, so it imports only what both
have. Blocks and ticks take 1 s. Computing takes no virtual time.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import gc
import json
import select
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from statistics import fmean, median
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import trio
from libp2p.io.trio import TrioTCPStream

from keeper.chain.batching import AdaptiveBatcher
from keeper.cli.devnet.lifetime import CACHE
from keeper.devnet import launch
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, first_prices
from keeper.devnet.scenarios import liquidation
from keeper.devnet.traders import TraderActions, make_traders
from keeper.network.epoch.session import ConsensusSession
from keeper.network.node import Node
from p2p.transport.host import Libp2pNetwork
from p2p.transport.noise_io import Socket
from tests.support.faults.inline_policy import instant_policies
from tests.support.virtual_devnet import keepers as tasks
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.socket_clock import SocketClock, instant_exits

MARKET = "ETH-USD"
DELAY_S = 0.05
_SPREADS = Random(2)
UNEVEN_DELAYS_S = (0.01, 0.025, 0.05, 0.1, 0.15)
LOSS, SEGMENT_BYTES, MIN_RETRANSMISSION_S = 0.02, 1_400, 0.2
"""TCP repeats a lost segment after a round trip and at least this long, and later ones wait."""


FRAME_NAMES = {
    (1, 1): "observations",
    (1, 2): "votes",
    (1, 3): "certificates",
    (1, 4): "proposals",
    (1, 8): "heartbeats",
    (2, 0): "sealing",
    (5, 0): "proposals",
}
"""By channel, and on the channel of consensus by the message's tag."""
Figures = dict[str, Any]


def _written_bytes() -> int:
    rows = (line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(dict(rows)["write_bytes"])


class Meter(trio.abc.Instrument):
    """Counts the nodes' bytes, CPU time and seals."""

    def __init__(self) -> None:
        self.nodes: dict[Path | None, Node] = {}
        self.tcp_bytes, self.cpu_s = 0, 0.0
        self.frames = Counter[str]()
        self.ticks: dict[int, int] = {}
        self.seals: dict[int, list[float]] = defaultdict(list)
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
        self.frames.clear()
        self.seals.clear()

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

    def on_frame(self, _: object, peer: bytes, frame: bytes) -> None:
        """Count a frame's bytes by its kind."""
        kind = frame[0], frame[3] if frame[0] == 1 else 0
        self.frames[FRAME_NAMES.get(kind, "others")] += len(frame)

    def seal_delays_s(self, cluster: Cluster) -> list[float]:
        """Return the time from each view's tick until its last member had the seal."""
        genesis_s = cluster.spec.genesis_time_ms / 1000
        whole = (view for view, at in self.seals.items() if len(at) == len(cluster.keepers))
        return [
            max(self.seals[it]) - genesis_s - self.ticks[it] for it in whole if it in self.ticks
        ]


METER = Meter()


async def idle(cluster: Cluster, feeds: Feeds) -> Figures:
    """Return a member's costs in each second in which nothing happens."""
    await trio.sleep(30)
    METER.reset()
    await trio.sleep(140 if len(cluster.keepers) < 16 else 70)
    return METER.costs(cluster)


async def busy(cluster: Cluster, feeds: Feeds) -> Figures:
    """Return a member's bytes for each view, while the price moves and 20 traders trade."""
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
    each, delays_s = len(METER.seals) * len(cluster.keepers), METER.seal_delays_s(cluster)
    frames = {kind: round(size / each) for kind, size in METER.frames.most_common()}
    views = {"view_bytes": METER.tcp_bytes / each, "seal_s": fmean(delays_s), "frames": frames}
    return METER.costs(cluster) | views


async def price(cluster: Cluster, feeds: Feeds) -> Figures:
    """Return the time from a new price's block to its seal, also with a member down."""
    node = METER.nodes[cluster.keepers[0].home]

    def is_sealed(price_e8: int) -> bool:
        sealed = node.epochs.snapshots.sealed if node.epochs.snapshots else None
        return bool(sealed and any(it.price_e8 == price_e8 for it in sealed.state.prices.values()))

    async def seconds() -> float:
        found = []
        for silence_s in range(24, 31):
            await trio.sleep(silence_s)
            price_e8, began = await feeds.move(MARKET, -1_000), trio.current_time()
            while not is_sealed(price_e8):  # noqa: ASYNC110 - a poll
                await trio.sleep(0.02)
            found.append(trio.current_time() - began)
        return median(found)

    all_up_s = await seconds()
    await cluster.keepers[-1].stop()
    return {"all_up_s": all_up_s, "one_down_s": await seconds()}


async def order(cluster: Cluster, feeds: Feeds) -> Figures:
    """Return the time from sending an order after ten idle minutes until its fill is mined."""
    actions = await _funded(cluster, feeds, 1)
    await actions.open()
    await trio.sleep(620)
    await feeds.publish()  # keepers refuse a devnet's prices after two minutes
    await trio.sleep(30)
    began = trio.current_time()
    await actions.close(actions.traders)  # an opening would first wake the network for its credit
    return {"fill_s": trio.current_time() - began}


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
    "lossy": busy,
    "price": price,
    "order": order,
}


async def _forward(
    source: trio.abc.Stream, sink: trio.abc.Stream, delay_s: float, losses: Random | None
) -> None:
    """Pass a link's bytes on in order, each after the delay."""
    sender, in_flight = trio.open_memory_channel[tuple[float, bytes]](10**6)
    closed = trio.BrokenResourceError, trio.ClosedResourceError

    async def read() -> None:
        with sender, suppress(*closed):
            async for data in source:
                segments = 1 + len(data) // SEGMENT_BYTES
                is_lost = losses is not None and losses.random() > (1 - LOSS) ** segments
                late_s = (MIN_RETRANSMISSION_S + 2 * delay_s) * is_lost
                sender.send_nowait((trio.current_time() + delay_s + late_s, bytes(data)))

    async with trio.open_nursery() as nursery, sink:
        nursery.start_soon(read)
        with suppress(*closed):
            async for arrival, data in in_flight:
                await trio.sleep_until(arrival)
                await sink.send_all(data)


def _delay_links(stack: ExitStack, *, is_lossy: bool) -> None:
    """Delay what each node sends. On uneven links, each node has a delay of its own."""
    initialize, losses = TrioTCPStream.__init__, Random(1) if is_lossy else None

    def connect(connection: TrioTCPStream, stream: trio.SocketStream) -> None:
        initialize(connection, stream)
        connection.get_remote_address()  # the connection keeps it
        connection.stream, far = map(trio.SocketStream, trio.socket.socketpair())
        seat = int(str(tasks.running_home()).rpartition("-")[2])
        delay_s = UNEVEN_DELAYS_S[seat % len(UNEVEN_DELAYS_S)] if is_lossy else DELAY_S
        trio.lowlevel.spawn_system_task(_forward, far, stream, delay_s, losses)
        trio.lowlevel.spawn_system_task(_forward, stream, far, 0, None)

    stack.enter_context(patch.object(TrioTCPStream, "__init__", connect))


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
    def on_seal(_: object, sealed: Any) -> None:
        METER.seals[sealed.view].append(time.time())

    def on_offer(_: object, view: int, tick: int, root: bytes) -> None:
        METER.ticks[view] = tick

    _spy(stack, Libp2pNetwork, "send", METER.on_frame)
    _spy(stack, Socket, "write", METER.on_write)
    _spy(stack, AdaptiveBatcher, "_send", METER.on_calls)
    _spy(stack, Node, "run", lambda node: METER.nodes.update({tasks.running_home(): node}))
    _spy(stack, ConsensusSession, "sign", on_offer)
    _spy(stack, ConsensusSession, "_on_sealed", on_seal)
    for target, replacement in (
        # Each node's monitor would see the tasks of all nodes.
        ("keeper.node.monitoring.loop_lag.LoopLagMonitor.__enter__", lambda monitor: monitor),
        ("keeper.node.monitoring.loop_lag.LoopLagMonitor.__exit__", lambda *_: None),
        ("tests.support.faults.inline_policy.select", SimpleNamespace(select=_readable)),
    ):
        stack.enter_context(patch(target, replacement))
    if hasattr(launch, "books_section"):  # bytes and CPU time exclude the reading of exchanges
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
    async with launch.run_cluster(
        folder, CACHE, keepers=members, chains=2, announce=lambda _: None, tick_ms=1_000
    ) as cluster:
        await cluster.wait("a sealed view", liquidation.all_sealed, 90)
        return await JOBS[job](cluster, Feeds(cluster, first_prices(cluster)))


def main(job: str, members: int) -> None:
    """Run one job."""
    with ExitStack() as stack:
        virtual = clock.go_virtual(clock.now(), SocketClock())
        for context in (virtual_anvils, tasks.keepers_as_tasks, instant_policies, instant_exits):
            stack.enter_context(context())
        _instrument(stack)
        _delay_links(stack, is_lossy=job == "lossy")
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        print(json.dumps(trio.run(_run, folder, job, members, clock=virtual)))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
