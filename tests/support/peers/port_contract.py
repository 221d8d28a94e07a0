"""What every implementation of `p2p.port.Network` must do; run on virtual and on real time.

A scenario gets a `Cluster` that starts and stops nodes by index. Waiting is polling with an
absolute deadline, so the same text serves both clocks.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

import pytest
import trio

from keeper.common.errors import LocalError, RemoteFault
from keeper.common.reasons import Reason
from keeper.devnet.cluster import scaled_timeout
from p2p.gater import Gate
from p2p.identity import peer_id_of
from p2p.port import Inbound, Limits, Network, Role, StreamProtocol, Topic
from p2p.scoring import PeerStanding, Reject
from tests.support.timeouts import fail_after

POLL_S = 0.01
TIMEOUT_S = 20.0
"""A generous timeout for a loaded machine. Only a failing test waits this long."""
PROBE = b"does gossip reach you?"


def seed_of(index: int) -> bytes:
    """Return the identity seed of a test node."""
    return bytes([index + 1]) * 32


def id_of(index: int) -> bytes:
    return peer_id_of(seed_of(index))


def ids(*indices: int) -> frozenset[bytes]:
    """Return the peer ids of some test nodes."""
    return frozenset(id_of(index) for index in indices)


async def eventually(fact: Callable[[], Any], within: float = TIMEOUT_S) -> None:
    """Return once `fact()` holds.

    Raises:
        AssertionError: it did not in time.
    """
    with trio.move_on_after(scaled_timeout(within)):
        while not fact():  # noqa: ASYNC110  # facts about a network raise no event
            await trio.sleep(POLL_S)
        return
    raise AssertionError(f"not within {within} s: {fact}")


class Node(Network, Protocol):
    """A network that exposes its gate and limits."""

    gate: Gate
    limits: Limits


@dataclass
class Cluster:
    """Nodes of one implementation."""

    make: Callable[[int, Limits], Node]
    nursery: trio.Nursery
    linked: Callable[[Node, bytes], bool]
    scopes: dict[int, trio.CancelScope] = field(default_factory=dict)
    nodes: dict[int, Node] = field(default_factory=dict)
    exits: dict[int, trio.Event] = field(default_factory=dict)

    async def start(
        self, index: int, committee: frozenset[bytes], bonded: frozenset[bytes], limits: Limits
    ) -> Node:
        node, scope = self.make(index, limits), trio.CancelScope()
        node.set_roles(committee, bonded)
        exited = self.exits[index] = trio.Event()

        async def run(*, task_status: Any) -> None:
            with scope:
                await node.run(task_status=task_status)
            exited.set()

        with fail_after(TIMEOUT_S):
            await self.nursery.start(run)
        self.scopes[index], self.nodes[index] = scope, node
        return node

    async def committee(self, size: int, limits: Limits | None = None) -> list[Node]:
        """Start a committee and wait until it is fully connected."""
        everybody = ids(*range(size))
        nodes = [
            await self.start(index, everybody, frozenset(), limits or Limits())
            for index in range(size)
        ]
        await self.meshed(*range(size))
        return nodes

    async def meshed(self, *indices: int, within: float = TIMEOUT_S) -> None:
        """Wait until these nodes are linked with each other."""
        pairs = [(i, j) for i in indices for j in indices if i != j]
        await eventually(
            lambda: all(self.linked(self.nodes[i], id_of(j)) for i, j in pairs), within
        )

    async def stop(self, index: int) -> None:
        """Stop one node, and wait until it has released its port."""
        self.scopes.pop(index).cancel()
        del self.nodes[index]
        with fail_after(TIMEOUT_S):
            await self.exits.pop(index).wait()


async def take(node: Node, count: int, within: float = TIMEOUT_S) -> list[Inbound]:
    """Return the next frames of a node's inbox."""
    items: list[Inbound] = []
    with trio.move_on_after(scaled_timeout(within)):
        while len(items) < count:
            item = await node.inbox.receive()
            if item.frame != PROBE:
                items.append(item)
        return items
    raise AssertionError(f"{len(items)} of {count} frames within {within} s")


def empty(node: Node) -> bool:
    while (item := node.inbox.receive_nowait()) is not None:
        if item.frame != PROBE:
            return False
    return True


async def gossiping(source: Network, *sinks: Network) -> None:
    """Wait until one node's gossip reaches the others; meshes form at a heartbeat."""
    waiting = list(sinks)
    with fail_after(TIMEOUT_S):
        while waiting:
            source.publish(Topic.SEALS, PROBE)
            await trio.sleep(0.1)
            waiting = [sink for sink in waiting if sink.inbox.receive_nowait() is None]


async def broadcast_reaches_every_other_member_once(cluster: Cluster) -> None:
    nodes = await cluster.committee(4)
    nodes[0].broadcast(b"to all")
    for node in nodes[1:]:
        (item,) = await take(node, 1)
        assert (item.peer, item.protocol, item.frame) == (
            id_of(0),
            StreamProtocol.CONSENSUS,
            b"to all",
        )
    await trio.sleep(0.2)
    assert all(empty(node) for node in nodes)


async def send_reaches_only_its_receiver(cluster: Cluster) -> None:
    nodes = await cluster.committee(3)
    for number in range(20):
        nodes[0].send(id_of(1), bytes([number]))
    items = await take(nodes[1], 20)
    assert sorted(item.frame for item in items) == [bytes([n]) for n in range(20)]
    nodes[0].send(id_of(0), b"to myself")
    nodes[0].send(id_of(7), b"to nobody")
    await trio.sleep(0.2)
    assert empty(nodes[0])
    assert empty(nodes[2])


async def publish_reaches_everybody_once_but_not_us(cluster: Cluster) -> None:
    nodes = await cluster.committee(4)
    await gossiping(nodes[2], nodes[0], nodes[1], nodes[3])
    for number in range(30):
        nodes[2].publish(Topic.BIDS, bytes([number]))
    for index in (0, 1, 3):
        items = await take(nodes[index], 30)
        assert {item.peer for item in items} == {id_of(2)}
        assert {item.protocol for item in items} == {Topic.BIDS}
        assert sorted(item.frame for item in items) == [bytes([n]) for n in range(30)]
    await trio.sleep(0.3)
    assert all(empty(node) for node in nodes)


async def request_is_answered_or_refused(cluster: Cluster) -> None:
    nodes = await cluster.committee(2)
    with pytest.raises(RemoteFault) as refused, fail_after(TIMEOUT_S):
        await nodes[0].request(id_of(1), StreamProtocol.SYNC, b"nobody serves this")
    assert refused.value.reason is Reason.REFUSED

    async def later(peer: bytes, frame: bytes) -> bytes:
        await trio.sleep(0.01)
        return peer + frame

    nodes[1].serve(StreamProtocol.SYNC, later)
    nodes[1].serve(StreamProtocol.NEED, lambda _peer, frame: frame * 1000)
    with fail_after(TIMEOUT_S):
        assert await nodes[0].request(id_of(1), StreamProtocol.SYNC, b"?") == id_of(0) + b"?"
        assert len(await nodes[0].request(id_of(1), StreamProtocol.NEED, b"x" * 1000)) == 1_000_000


async def request_to_an_unknown_peer_is_unreachable(cluster: Cluster) -> None:
    nodes = await cluster.committee(2)
    with pytest.raises(RemoteFault) as gone, fail_after(TIMEOUT_S):
        await nodes[0].request(id_of(5), StreamProtocol.SYNC, b"")
    assert gone.value.reason is Reason.UNREACHABLE


async def an_oversize_request_penalises_its_sender(cluster: Cluster) -> None:
    nodes = await cluster.committee(2)
    nodes[1].serve(StreamProtocol.SYNC, lambda _peer, frame: frame)
    with pytest.raises(RemoteFault), fail_after(TIMEOUT_S):
        await nodes[0].request(id_of(1), StreamProtocol.SYNC, bytes(65 * 1024))
    await eventually(lambda: Reason.OVERSIZE in dict(nodes[1].gate.scores.drops(id_of(0))))


async def requests_are_limited_in_rate(cluster: Cluster) -> None:
    # The rate is so low that even a loaded machine exceeds it.
    nodes = await cluster.committee(2, Limits(requests_per_s=0.1, requests_burst=10))
    nodes[1].serve(StreamProtocol.SYNC, lambda _peer, frame: frame)
    refused: list[Reason] = []
    with fail_after(20):
        for _ in range(100):
            try:
                await nodes[0].request(id_of(1), StreamProtocol.SYNC, b"")
            except RemoteFault as fault:
                refused.append(fault.reason)
                break
    assert refused == [Reason.REFUSED]
    assert Reason.RATE_LIMITED in dict(nodes[1].gate.scores.drops(id_of(0)))


async def a_remote_fault_in_a_handler_penalises_the_requester(cluster: Cluster) -> None:
    nodes = await cluster.committee(2)

    def handler(peer: bytes, _frame: bytes) -> bytes:
        raise RemoteFault(peer.hex(), Reason.MALFORMED)

    nodes[1].serve(StreamProtocol.SYNC, handler)
    with pytest.raises(RemoteFault), fail_after(TIMEOUT_S):
        await nodes[0].request(id_of(1), StreamProtocol.SYNC, b"?")
    await eventually(lambda: nodes[1].gate.scores.drops(id_of(0)) == ((Reason.MALFORMED, 1),))


async def a_bonded_peer_may_gossip_but_not_vote(cluster: Cluster) -> None:
    committee, bonded = ids(0, 1), ids(2)
    for index in (0, 1):
        await cluster.start(index, committee, bonded, Limits())
    await cluster.meshed(0, 1)
    await cluster.start(2, committee, bonded, Limits())
    await eventually(lambda: cluster.linked(cluster.nodes[2], id_of(0)))
    await gossiping(cluster.nodes[2], cluster.nodes[0])
    cluster.nodes[2].publish(Topic.BIDS, b"bid")
    (item,) = await take(cluster.nodes[0], 1)
    assert (item.peer, item.frame) == (id_of(2), b"bid")
    cluster.nodes[2].send(id_of(0), b"vote")
    gate = cluster.nodes[0].gate
    await eventually(lambda: dict(gate.scores.drops(id_of(2))).get(Reason.NOT_A_MEMBER))
    assert empty(cluster.nodes[0])


async def an_outsider_may_follow_but_not_publish(cluster: Cluster) -> None:
    nodes = await cluster.committee(2)
    outsider = await cluster.start(5, ids(0, 1), frozenset(), Limits())
    await eventually(lambda: cluster.linked(outsider, id_of(0)))
    await eventually(lambda: cluster.linked(outsider, id_of(1)))
    nodes[0].serve(StreamProtocol.SYNC, lambda _peer, _frame: b"history")
    with fail_after(TIMEOUT_S):
        assert await outsider.request(id_of(0), StreamProtocol.SYNC, b"") == b"history"
    await gossiping(nodes[1], outsider)
    nodes[1].publish(Topic.CERTIFICATES, b"final")
    (item,) = await take(outsider, 1)
    assert (item.peer, item.frame) == (id_of(1), b"final")
    outsider.publish(Topic.CERTIFICATES, b"forged")
    gate = nodes[0].gate
    await eventually(lambda: dict(gate.scores.drops(id_of(5))).get(Reason.NOT_A_MEMBER))
    assert gate.role(id_of(5)) is Role.FOLLOWER


async def a_removed_member_is_disconnected_at_once(cluster: Cluster) -> None:
    limits = Limits(followers=0)
    nodes = await cluster.committee(3, limits)
    nodes[0].set_roles(ids(0, 1), frozenset())
    nodes[1].set_roles(ids(0, 1), frozenset())
    await eventually(lambda: not cluster.linked(nodes[2], id_of(0)))
    nodes[2].broadcast(b"still here?")
    nodes[0].broadcast(b"for members")
    (item,) = await take(nodes[1], 1)
    assert item.frame == b"for members"
    await trio.sleep(0.3)
    assert empty(nodes[0])
    assert empty(nodes[2])


async def a_member_unaware_of_its_removal_is_not_penalised(cluster: Cluster) -> None:
    nodes = await cluster.committee(3)
    nodes[0].set_roles(ids(0, 1), frozenset())
    gate, peer = nodes[0].gate, id_of(2)
    with fail_after(TIMEOUT_S):
        while dict(gate.scores.drops(peer)).get(Reason.NOT_A_MEMBER, 0) < 6:
            nodes[2].publish(Topic.BIDS, b"of a member that was")
            nodes[2].broadcast(b"a vote of a member that was")
            await trio.sleep(0.05)
    assert gate.scores.standing(peer, gate.clock()) is PeerStanding.GOOD
    assert empty(nodes[0])


async def frames_over_the_limit_never_leave(cluster: Cluster) -> None:
    nodes = await cluster.committee(2)
    with pytest.raises(LocalError, match="over the limit"):
        nodes[0].send(id_of(1), bytes(Limits().frame_bytes + 1))
    with pytest.raises(LocalError, match="over the limit"):
        nodes[0].publish(Topic.BIDS, bytes(64 * 1024 + 1))
    nodes[0].send(id_of(1), bytes(Limits().frame_bytes))
    (item,) = await take(nodes[1], 1)
    assert len(item.frame) == Limits().frame_bytes


async def an_oversize_frame_costs_its_sender(cluster: Cluster) -> None:
    everybody = ids(0, 1)
    await cluster.start(0, everybody, frozenset(), Limits(frame_bytes=1 << 20))
    await cluster.start(1, everybody, frozenset(), Limits())
    await cluster.meshed(0, 1)
    cluster.nodes[0].send(id_of(1), bytes(Limits().frame_bytes + 1))
    gate = cluster.nodes[1].gate
    await eventually(lambda: dict(gate.scores.drops(id_of(0))).get(Reason.OVERSIZE))


async def a_member_that_floods_is_slowed_down_and_others_are_heard(cluster: Cluster) -> None:
    limits = Limits(frames_per_s=200, frames_burst=50, queue_frames=256)
    nodes = await cluster.committee(3, limits)
    for _ in range(2000):
        nodes[0].send(id_of(2), b"flood")
    gate = nodes[2].gate
    nodes[1].send(id_of(2), b"honest")
    items: list[Inbound] = []
    with fail_after(TIMEOUT_S):
        while not items or items[-1].peer != id_of(1):
            items.append(await nodes[2].inbox.receive())
    assert len(items) <= limits.frames_burst + 60
    assert gate.scores.score(id_of(0), gate.clock()) == 0
    assert cluster.linked(nodes[0], id_of(2))


async def a_byzantine_member_is_disconnected_and_refused(cluster: Cluster) -> None:
    nodes = await cluster.committee(3)
    for _ in range(3):
        nodes[0].report(id_of(1), Reject(Reason.BAD_SIGNATURE))
    await eventually(lambda: not cluster.linked(nodes[1], id_of(0)))
    row = next(row for row in nodes[0].peers() if row.peer == id_of(1))
    assert row.standing is PeerStanding.BANNED
    assert row.drops[0] == (Reason.BAD_SIGNATURE, 3)
    nodes[2].broadcast(b"go on")
    assert (await take(nodes[0], 1))[0].peer == id_of(2)


async def a_restarted_node_is_back(cluster: Cluster) -> None:
    nodes = await cluster.committee(3)
    await cluster.stop(1)
    await eventually(lambda: not cluster.linked(nodes[0], id_of(1)))
    await cluster.start(1, ids(0, 1, 2), frozenset(), Limits())
    await cluster.meshed(0, 1, 2)
    cluster.nodes[1].broadcast(b"back")
    assert (await take(nodes[0], 1))[0].frame == b"back"


async def peer_rows_list_the_connected_peers(cluster: Cluster) -> None:
    nodes = await cluster.committee(3)
    rows = nodes[0].peers()
    assert [row.peer for row in rows] == sorted([id_of(1), id_of(2)])
    assert all(row.connected and row.role is Role.COMMITTEE for row in rows)
    nodes[0].record_lateness(id_of(1), 0.25)
    assert [r.lateness_s for r in nodes[0].peers() if r.peer == id_of(1)] == [0.25]


Scenario = Callable[[Cluster], Awaitable[None]]
SCENARIOS: tuple[Scenario, ...] = (
    broadcast_reaches_every_other_member_once,
    send_reaches_only_its_receiver,
    publish_reaches_everybody_once_but_not_us,
    request_is_answered_or_refused,
    request_to_an_unknown_peer_is_unreachable,
    an_oversize_request_penalises_its_sender,
    requests_are_limited_in_rate,
    a_remote_fault_in_a_handler_penalises_the_requester,
    a_bonded_peer_may_gossip_but_not_vote,
    an_outsider_may_follow_but_not_publish,
    a_removed_member_is_disconnected_at_once,
    a_member_unaware_of_its_removal_is_not_penalised,
    frames_over_the_limit_never_leave,
    an_oversize_frame_costs_its_sender,
    a_member_that_floods_is_slowed_down_and_others_are_heard,
    a_byzantine_member_is_disconnected_and_refused,
    a_restarted_node_is_back,
    peer_rows_list_the_connected_peers,
)
