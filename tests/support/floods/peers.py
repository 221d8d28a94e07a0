"""An outsider's floods of the members' ports, all on loopback. Each runs until it is cancelled."""

import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count, cycle
from typing import Any

import trio
from libp2p.pubsub.pb import rpc_pb2

from keeper.devnet.cluster import KeeperProcess
from keeper.settings.keys import Keys
from p2p.port import Limits, StreamProtocol, Topic
from p2p.transport.gossip import read_varint
from p2p.transport.gossip_router import SEEN_PER_ORIGIN
from p2p.transport.hardening import NETWORK_FAULTS
from tests.support.peers.attacker import MESHSUB, Attacker, gossip, rpc

SOURCE = "127.0.0.2"
"""The address of the outsider's plain sockets."""
SOCKETS = 40
RETURN_S = 10
"""A follower that is cut off returns with a new identity after this time."""
_seeds = ((10**6 + number).to_bytes(32) for number in count())

PeerFlood = Callable[[Sequence[KeeperProcess]], Awaitable[None]]


def _keys(member: KeeperProcess) -> Keys:
    assert member.keys is not None
    return member.keys


def _follower(member: KeeperProcess) -> Attacker:
    return Attacker(next(_seeds), f"/ip4/127.0.0.1/tcp/{member.p2p_port}", _keys(member).peer_id)


async def _first_message(member: KeeperProcess) -> Any:
    """Return the next message that a member publishes."""
    messages, heard = list[Any](), trio.Event()

    async def listen(stream: Any) -> None:
        buffer = bytearray()
        with suppress(*NETWORK_FAULTS):
            while chunk := await stream.read(65_536):
                buffer += chunk
                while (head := read_varint(buffer, 0)) and len(buffer) >= sum(head):
                    published = rpc_pb2.RPC.FromString(bytes(buffer[head[1] : sum(head)])).publish
                    messages.extend(it for it in published if it.from_id == _keys(member).peer_id)
                    del buffer[: sum(head)]
                if messages:
                    heard.set()

    async with _follower(member).running() as follower:
        follower.host.set_stream_handler(MESHSUB, listen)
        hello = rpc_pb2.RPC()
        for topic in Topic:
            hello.subscriptions.add(subscribe=True, topicid=topic.value)
        await (await follower.stream(MESHSUB)).write(rpc(hello))
        await heard.wait()
    return messages[0]


async def old_messages(member: KeeperProcess) -> list[bytes]:
    """Return more old messages of a member than its peers remember.

    A follower collects these in 20 minutes. To save that time, the member's key signs one real
    message again with earlier numbers.
    """
    first = await _first_message(member)
    numbers = range(int.from_bytes(first.seqno) - SEEN_PER_ORIGIN - 12, int.from_bytes(first.seqno))
    return [gossip(_keys(member).identity, first.topicIDs[0], first.data, at) for at in numbers]


async def replay(target: KeeperProcess, messages: Iterator[bytes], per_s: float) -> None:
    """Repeat messages as one follower after another."""
    while True:
        async with _follower(target).running() as follower:
            with suppress(*NETWORK_FAULTS):
                stream = await follower.stream(MESHSUB)
                while True:
                    await stream.write(next(messages))
                    await trio.sleep(1 / per_s)
        await trio.sleep(RETURN_S)


async def replay_gossip(members: Sequence[KeeperProcess], followers: int = 2) -> None:
    """Repeat the first member's old messages to each other one, within a follower's rate limit."""
    old, limits = await old_messages(members[0]), Limits()
    per_s = 0.96 * limits.frames_per_s * limits.follower_share
    async with trio.open_nursery() as nursery:
        for target in members[1:]:
            messages = cycle(old)
            for _ in range(followers):
                nursery.start_soon(replay, target, messages, per_s)
                await trio.sleep(1 / per_s / followers)


async def _hold_sockets(port: int) -> None:
    """Open sockets that send nothing, and replace them before they time out."""
    while True:
        with ExitStack() as stack:
            for _ in range(SOCKETS):
                idle = stack.enter_context(trio.socket.socket(socket.AF_INET))
                await idle.bind((SOURCE, 0))
                await idle.connect(("127.0.0.1", port))
            await trio.sleep(20)


async def _hold_place(member: KeeperProcess, *, requests: bool) -> None:
    """Stay connected, and begin requests that are never completed."""
    while True:
        async with _follower(member).running() as follower:
            with suppress(*NETWORK_FAULTS):
                await follower.connect()
                while follower.connections():
                    if requests:
                        with suppress(*NETWORK_FAULTS):
                            await (await follower.stream(StreamProtocol.SYNC)).read()
                    await trio.sleep(0.25 if requests else RETURN_S)
        await trio.sleep(RETURN_S)


async def _at_each(
    work: Callable[[KeeperProcess], Awaitable[None]], times: int, members: Sequence[KeeperProcess]
) -> None:
    async with trio.open_nursery() as nursery:
        for member in list(members) * times:
            nursery.start_soon(work, member)
            await trio.sleep(0.05)


PEER_FLOODS: dict[str, PeerFlood] = {
    "old gossip": replay_gossip,
    "idle followers": partial(_at_each, partial(_hold_place, requests=False), 10),
    "unfinished requests": partial(_at_each, partial(_hold_place, requests=True), 10),
    "unfinished handshakes": partial(_at_each, lambda it: _hold_sockets(it.p2p_port), 1),
    "idle HTTP clients": partial(_at_each, lambda it: _hold_sockets(it.http_port), 1),
}
