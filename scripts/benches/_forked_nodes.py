"""Nodes of a bench as forked processes on loopback: real libp2p, one clock, one result each.

    run(size, job) ── fork ──► node 0 … n−1: full mesh, then `job(node)` from a common moment on
                   ◄────────── what each job returned

All share this machine, and CLOCK_MONOTONIC.
"""

import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass
from multiprocessing.connection import Connection, Pipe
from multiprocessing.context import ForkProcess
from typing import Any

import structlog
import trio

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

    size: int
    network: Libp2pNetwork
    start: float

    async def until(self, seconds: float) -> None:
        """Wait until so long after the start."""
        await trio.sleep(max(0.0, self.start + seconds - time.monotonic()))


Job = Callable[[Node], Awaitable[dict[str, Any]]]


def _child(index: int, ports: list[int], job: Job, parent: Connection) -> None:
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
            parent.send("linked")
            node = Node(size, network, await trio.to_thread.run_sync(parent.recv))
            await node.until(0.0)
            await trio.to_thread.run_sync(parent.send, await job(node))
            await trio.sleep(LINGER_S)
            nursery.cancel_scope.cancel()

    trio.run(main)


def run(size: int, job: Job) -> list[dict[str, Any]]:
    """Fork `size` nodes, run a job on all from a common moment on, and return their results.

    Raises:
        EOFError: a node found no full mesh in time, or ended early. It has printed the cause.
    """
    ports, pipes = free_ports(size), list[Connection]()
    with ExitStack() as stack:
        for index in range(size):
            here, there = Pipe()
            with there:
                (child := ForkProcess(target=_child, args=(index, ports, job, there))).start()
            stack.callback(child.join)
            stack.callback(child.kill)
            pipes.append(stack.enter_context(here))
        for pipe in pipes:
            pipe.recv()
        start = time.monotonic() + MESHED_S
        for pipe in pipes:
            pipe.send(start)
        return [pipe.recv() for pipe in pipes]
