"""Compare gossip with go-libp2p: each node is a process on loopback, and publishes 1 kB messages.

    own         a keeper's whole host; the origin sends a message to every member
    go_mesh     gossipsub with a full mesh, in which every node forwards a message to all others
    go_direct   flood publishing without a mesh, which sends the same messages as ours

All sign with Ed25519 and verify, run on one thread, and have the same IDONTWANT threshold. Both
committee sizes deliver 600 messages a second. A delay counts from the time at which a message was
due to be published. A message is late after `LATE_S`, and lost if it has not arrived `PATIENCE_S`
after the last one was due.
"""

import os
import struct
import time
from contextlib import ExitStack, closing
from itertools import combinations
from typing import Any

import trio

from keeper.common.formulas.quantile import P99, quantile
from p2p.identity import peer_id_text
from p2p.port import Topic
from scripts.benches import _forked_nodes
from tests.support.figures import at_most, figure
from tests.support.peers import go as p2p_go
from tests.support.peers.ports import free_ports
from tests.support.resource_usage import resident_mb

RATES = {4: 50.0, 16: 2.5}
"""The messages that each node publishes in a second, by the number of nodes."""
SECONDS, BYTES = 8, 1_024
LATE_S, PATIENCE_S = 1.0, 20.0
POLL_S = 0.25
GO_SETTINGS: dict[str, dict[str, Any]] = {"go_mesh": {}, "go_direct": {"degree": 0, "flood": True}}

Result = dict[str, Any]


def _expected(size: int) -> int:
    """Return the number of messages that each node should receive."""
    return (size - 1) * int(RATES[size] * SECONDS)


async def publish(node: _forked_nodes.Node) -> Result:
    """Do one node's part; `measure` in tests/support/peers/go/gossip.go does the same."""
    delays: list[float] = []
    rate = RATES[node.size]
    copies = 0
    admit = node.network.gate.admit_message

    def count_copies(peer: bytes, size: int, limit: int) -> bool:
        nonlocal copies
        copies += size > BYTES
        return admit(peer, size, limit)

    async def listen() -> None:
        while True:
            frame = (await node.network.inbox.receive()).frame
            delays.append(time.monotonic() - struct.unpack_from(">d", frame)[0])

    node.network.gate.admit_message = count_copies  # type: ignore[method-assign]  # only observes
    start_s = time.process_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        for number in range(int(rate * SECONDS)):
            await node.until(number / rate)
            due = struct.pack(">d", node.start + number / rate)
            node.network.publish(Topic.BIDS, due.ljust(BYTES, b"\0"))
        while time.monotonic() < node.start + SECONDS + PATIENCE_S:
            await trio.sleep(POLL_S)
            if len(delays) >= _expected(node.size):
                break
        nursery.cancel_scope.cancel()
    cpu_s = time.process_time() - start_s
    duplicates = copies - len(delays)
    memory_mb = resident_mb(os.getpid())
    return {"delays": delays, "duplicates": duplicates, "cpu": cpu_s, "memory": memory_mb}


def _run_go(size: int, settings: dict[str, Any]) -> list[Result]:
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(closing(p2p_go.GoNode(index, port, **settings)))
            for index, port in enumerate(free_ports(size))
        ]
        for dialler, listener in combinations(nodes, 2):
            dialler.tell(command="dial", peer=peer_id_text(listener.me), port=listener.port)
            dialler.read()
        workload = {
            "start": time.time() + _forked_nodes.MESHED_S,
            "rate": RATES[size],
            "seconds": SECONDS,
            "patience": PATIENCE_S,
            "bytes": BYTES,
            "expected": _expected(size),
        }
        for node in nodes:
            node.tell(command="measure", topic=Topic.BIDS, workload=workload)
        return [node.read() | {"memory": resident_mb(node.pid)} for node in nodes]


def _report(name: str, results: list[Result]) -> float:
    """Print one side's figures, and return its CPU time for each delivery."""
    delays = [delay for result in results for delay in result["delays"]]
    cpu_ms: float = 1_000 * sum(result["cpu"] for result in results) / len(delays)
    duplicates = sum(result["duplicates"] for result in results)
    figure(f"{name}.cpu_per_delivery", cpu_ms, "ms")
    figure(f"{name}.duplicates_per_delivery", duplicates / len(delays), "messages")
    at_most(f"{name}.lost", len(results) * _expected(len(results)) - len(delays), "messages", 0)
    figure(f"{name}.late", sum(delay > LATE_S for delay in delays), "messages")
    figure(f"{name}.delay_p99", 1_000 * quantile(delays, P99), "ms")
    figure(f"{name}.memory_per_node", max(result["memory"] for result in results), "MB")
    return cpu_ms


def gossip() -> None:
    """Print the figures of each side and committee size."""
    p2p_go.program()
    for size in RATES:
        prefix = f"gossip.{size}_nodes"
        own_ms = _report(f"{prefix}.own", _forked_nodes.run(size, publish))
        for side, settings in GO_SETTINGS.items():
            peer_ms = _report(f"{prefix}.{side}", _run_go(size, settings))
            at_most(f"{prefix}.cpu_against_{side}", own_ms / peer_ms, "x", 3)
