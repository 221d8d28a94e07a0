"""Nodes of a bench as forked processes on loopback: real libp2p, one clock, one result each.

    run(size, job) ── fork ──► node 0 … n−1: full mesh, then `job(node)` from a common moment on
                   ◄────────── what each job returned, as JSON

All share this machine, and CLOCK_MONOTONIC.
"""

import json
import os
import signal
import struct
import sys
import time
import traceback
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, TextIO

import structlog
import trio

from keeper.common.formulas.quantile import quantile
from p2p.identity import peer_id_text
from p2p.transport.host import Libp2pNetwork
from tests.support.peers.port_contract import id_of, seed_of
from tests.support.peers.ports import free_ports

LINKED_S = 60.0
"""The timeout for forming a full mesh on a loaded machine; measuring starts afterwards."""
MESHED_S = 2.5
"""Gossip meshes form at a heartbeat of one second."""
LINGER_S = 60.0
"""A node that has finished keeps serving the others until `run` ends it, or for this long."""


@dataclass
class Node:
    """One node of a run, in its own process."""

    index: int
    size: int
    network: Libp2pNetwork
    start: float

    async def until(self, seconds: float) -> None:
        """Wait until so long after the start."""
        await trio.sleep(max(0.0, self.start + seconds - time.monotonic()))


Job = Callable[[Node], Awaitable[dict[str, Any]]]


def percentile_ms(values: Sequence[float], ppm: int) -> float:
    """Return a quantile of seconds in milliseconds. No values give a figure above any goal."""
    return 1000 * quantile(values, ppm) if values else 9e9


def _child(
    index: int, ports: list[int], job: Job, start_reader: int, ready_writer: int, result_writer: int
) -> None:
    size = len(ports)
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    known = tuple(
        f"/ip4/127.0.0.1/tcp/{ports[i]}/p2p/{peer_id_text(id_of(i))}"
        for i in range(size)
        if i != index
    )
    network = Libp2pNetwork(seed_of(index), f"/ip4/127.0.0.1/tcp/{ports[index]}", known)
    members = frozenset(map(id_of, range(size)))
    network.set_roles(members, frozenset())

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(network.run)
            with trio.fail_after(LINKED_S):
                while not all(map(network.is_linked, members - {network.me})):  # noqa: ASYNC110
                    await trio.sleep(0.05)
            os.write(ready_writer, b".")
            os.close(ready_writer)  # at end of file, a node that has not written is dead
            start = await trio.to_thread.run_sync(os.read, start_reader, 8)
            node = Node(index, size, network, struct.unpack(">d", start)[0])
            await node.until(0.0)
            result = json.dumps(await job(node)).encode()
            await trio.to_thread.run_sync(os.write, result_writer, result)
            os.close(result_writer)
            await trio.sleep(LINGER_S)
            nursery.cancel_scope.cancel()

    trio.run(main)


class NodeStartError(Exception):
    """The nodes failed before the measurement began."""


def run(size: int, job: Job) -> list[dict[str, Any]]:
    """Fork `size` nodes, run a job on all from a common moment on, and return their results.

    Raises:
        NodeStartError: a node found no full mesh in time, or ended early.
    """
    ports = free_ports(size)
    ready, ready_writer = os.pipe()
    children, starts, results = [], [], []
    for index in range(size):
        start_reader, start = os.pipe()
        reads, writes = os.pipe()
        child = os.fork()
        if child == 0:
            try:
                _child(index, ports, job, start_reader, ready_writer, writes)
            except BaseException:  # noqa: BLE001  # `os._exit` would discard the traceback
                traceback.print_exc()
            finally:
                os._exit(0)
        os.close(start_reader)
        os.close(writes)
        children.append(child)
        starts.append(start)
        results.append(os.fdopen(reads))
    os.close(ready_writer)
    try:
        for _ in range(size):
            if not os.read(ready, 1):
                raise NodeStartError(f"{size} nodes were not linked within {LINKED_S:g} s")
        moment = struct.pack(">d", time.monotonic() + MESHED_S)
        for start in starts:
            os.write(start, moment)
        return [_result(source) for source in results]
    finally:
        for child in children:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
        for descriptor in (*starts, ready):
            os.close(descriptor)
        for source in results:
            source.close()


def _result(source: TextIO) -> dict[str, Any]:
    text = source.read()
    if not text:
        raise NodeStartError("a node ended early")
    result: dict[str, Any] = json.loads(text)
    return result
