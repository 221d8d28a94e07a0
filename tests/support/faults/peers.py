"""The connections between several nodes, in memory, and the faults of their requests.

The tests' simulated network takes the place of libp2p. Votes and gossip always arrive.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgpack
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p.port import StreamProtocol
from tests.support.faults.catalog import OLD_ANSWER, SLOW_S, Fault
from tests.support.faults.services import Service
from tests.support.faults.transport import HANG_S, LATENCY_S, HttpReply
from tests.support.faults.world import Sent, World
from tests.support.peers.simulated import LinkFaults, SimulatedNetwork, SimulatedWire

_ANSWERS: dict[str, bytes] = {
    "null": msgpack.packb(None),
    "empty-list": msgpack.packb([]),
    "garbage": b"\xc1 is no message",
}
PEER_FAULTS = ("no-answer", "answer-lost", "slow", "unknown-error", OLD_ANSWER, *_ANSWERS)
SEEN_AT = "127.0.0.1"
"""The address at which every dial-back reaches a node."""


class Peers(Service):
    """All nodes as one service. A request's kind is its protocol, such as `reveals/1`.

    A node may ask several peers the same at once. A fault then strikes all of these requests,
    because the other answers would hide it. `old_answers` has an outdated answer of each kind.
    """

    def __init__(self, world: World, old_answers: Mapping[str, bytes]) -> None:
        super().__init__("peers", lambda _: HttpReply(b"", 405))
        self._world, world.services[self.name] = world, self
        self._old_answers = old_answers
        self.reset()

    def reset(self) -> None:
        """Drop all connections. The caller runs the new `wire`."""
        self.wire = SimulatedWire(0, LinkFaults((LATENCY_S / 2, LATENCY_S / 2)))
        self._struck: dict[tuple[Sent, bytes], Sequence[Fault]] = {}

    async def request(self, kind: str, frame: bytes, ask: Callable[[], Awaitable[bytes]]) -> bytes:
        """Record a request, and return its answer as the case's faults change it."""
        world = self._world
        world.sent.append(sent := Sent(world.elapsed(), self.name, (kind,)))
        if (sent, frame) not in self._struck:
            self._struck[sent, frame] = world.strike(self.name, sent.kinds)
        name = next((fault.name for fault in self._struck[sent, frame]), "")
        world.log(f"{self.name} {kind} {name}")
        answer = b"" if name == "no-answer" else await ask()
        if name in ("no-answer", "answer-lost"):
            await trio.sleep(HANG_S)
            raise RemoteFault(self.name, Reason.UNREACHABLE)
        if name == "unknown-error":
            raise RemoteFault(self.name, Reason.REFUSED)
        if name == "slow":
            await trio.sleep(SLOW_S)
        if name == OLD_ANSWER:
            return self._old_answers.get(kind, answer)
        return _ANSWERS.get(name, answer)


class PeerHost(SimulatedNetwork):
    """Takes the arguments of `Libp2pNetwork`, and passes its requests through `Peers`."""

    addresses: tuple[str, ...] = ()

    def __init__(self, peers: Peers, seed: bytes, *_: Any, **options: Any) -> None:
        super().__init__(peers.wire, seed, None, options["metrics"], options["score_store"])
        self._peers = peers
        self.serve(StreamProtocol.DIAL_BACK, lambda *_: b"\x01" + SEEN_AT.encode())

    def announce(self, addresses: tuple[str, ...]) -> None:
        """Keep the addresses. Nobody dials them."""
        self.addresses = addresses

    async def request(self, peer: bytes, protocol: StreamProtocol, frame: bytes) -> bytes:
        """Return a peer's response."""
        ask = partial(super().request, peer, protocol, frame)
        return await self._peers.request(protocol.removeprefix("/flowkeeper/"), frame, ask)
