"""A go-libp2p node exchanges gossip and requests with ours, and neither side loses score."""

from base64 import b64decode
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from random import Random
from typing import Any

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from p2p.identity import peer_id_text
from p2p.port import Limits, StreamProtocol, Topic
from p2p.transport.gossip_router import MIN_IDONTWANT_BYTES
from p2p.transport.host import Libp2pNetwork
from p2p.transport.yamux import IDLE_S, STREAMS_INBOUND, WINDOW_BYTES
from tests.support.peers import go as p2p_go
from tests.support.peers.built_peer import MissingTool
from tests.support.peers.go import GoNode
from tests.support.peers.port_contract import TIMEOUT_S, eventually, id_of, ids, seed_of, take
from tests.support.peers.ports import free_ports
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.long, pytest.mark.libp2p]
OURS, OTHER, GO = 0, 1, 7
LARGEST = Limits().gossip_bytes
IWANT_FOLLOWUP_S = 3
"""go-libp2p penalizes a peer that has not delivered an offered message after this long."""


@pytest.fixture(autouse=True)
def _built() -> None:
    try:
        p2p_go.program()
    except MissingTool as error:
        pytest.skip(str(error))


@dataclass
class Pair:
    """Our node and a connected Go node. `other` is a member that only ours is connected to."""

    ours: Libp2pNetwork
    other: Libp2pNetwork
    go: GoNode
    heard: list[dict[str, Any]] = field(default_factory=list)

    async def ask(self, command: str, data: bytes = b"", **fields: Any) -> Any:
        with fail_after(TIMEOUT_S):
            return await self.go.ask(command, self.ours.me, data, topic=Topic.BIDS, **fields)

    async def until(self, fact: Callable[[Any], Any], command: str = "gossip") -> Any:
        """Return the Go node's answer once it shows a fact."""
        with fail_after(TIMEOUT_S):
            while True:
                state = await self.ask(command)
                self.heard += state.get("messages", ())
                if fact(state):
                    return state
                await trio.sleep(0.05)

    async def hears(self, source: Libp2pNetwork, frames: list[bytes]) -> None:
        self.heard.clear()
        for frame in frames:
            source.publish(Topic.BIDS, frame)
        await self.until(lambda _: len(self.heard) >= len(frames))
        assert Counter(b64decode(message["data"]) for message in self.heard) == Counter(frames)
        assert {message["from"] for message in self.heard} == {peer_id_text(source.me)}

    async def is_heard(self, frames: list[bytes]) -> None:
        for frame in frames:
            await self.ask("publish", frame)
        items = await take(self.ours, len(frames))
        assert Counter(item.frame for item in items) == Counter(frames)
        assert {(item.peer, item.protocol) for item in items} == {(self.go.me, Topic.BIDS)}

    async def lost_no_score(self) -> None:
        state = await self.until(lambda state: "score" in state)
        assert state["score"] == 0
        assert "REJECT_MESSAGE" not in state["events"]
        (row,) = (row for row in self.ours.peers() if row.peer == self.go.me)
        assert (row.score, row.drops) == (0, ())


@asynccontextmanager
async def connected(
    *, go_dials: bool = True, is_bonded: bool = True, **settings: Any
) -> AsyncIterator[Pair]:
    port, other_port, go_port = free_ports(3)
    with closing(GoNode(GO, go_port, observed=True, **settings)) as go:
        listen = f"/ip4/127.0.0.1/tcp/{port}"
        ours = Libp2pNetwork(seed_of(OURS), listen, () if go_dials else (go.address,))
        known = (f"{listen}/p2p/{peer_id_text(ours.me)}",)
        other = Libp2pNetwork(seed_of(OTHER), f"/ip4/127.0.0.1/tcp/{other_port}", known)
        pair = Pair(ours, other, go)
        async with trio.open_nursery() as nursery:
            for node in ours, other:
                node.set_roles(ids(OURS, OTHER), ids(GO) if is_bonded else ids())
                await nursery.start(node.run)
            if go_dials:
                await pair.ask("dial", port=port)
            await pair.until(lambda state: state["subscribers"] and state["protocol"])
            if settings.get("degree") != 0:
                await pair.until(lambda state: state["events"].get("GRAFT", 0) >= len(Topic))
            elif go_dials:  # it accepts the grafts of a peer that it has dialed, until a heartbeat
                await pair.until(lambda state: state["events"].get("PRUNE", 0) >= len(Topic))
            await eventually(lambda: other.is_linked(id_of(OURS)))
            yield pair
            await pair.lost_no_score()
            nursery.cancel_scope.cancel()


def frames(count: int, size: int, seed: object = 0) -> list[bytes]:
    rng = Random(f"{seed} {size}")
    return [rng.randbytes(size) for _ in range(count)]


@pytest.mark.parametrize("go_dials", [True, False])
async def test_either_side_dials_and_gossip_passes_both_ways(go_dials: bool) -> None:
    async with connected(go_dials=go_dials) as pair:
        assert (await pair.ask("ping"))["seconds"] > 0
        identified = await pair.until(lambda state: state["protocols"], "peer")
        assert {*StreamProtocol, "/ipfs/ping/1.0.0"} <= set(identified["protocols"])
        assert (await pair.ask("gossip"))["protocol"] == "/meshsub/1.2.0"  # it proposes 1.3 first
        for count, size in (100, 200), (8, LARGEST):
            await pair.hears(pair.ours, frames(count, size))
            await pair.is_heard(frames(count, size, "go"))


async def test_an_idle_connection_stays() -> None:
    async with connected() as pair:
        before = (await pair.ask("peer"))["connections"]
        await trio.sleep(4.5 * IDLE_S)  # beyond our timeout, and go-yamux's keep-alive of 30 s
        assert (await pair.ask("peer"))["connections"] == before
        await pair.hears(pair.ours, [b"after a pause"])
        await pair.is_heard([b"after a pause"])


@pytest.mark.parametrize("half_close", [False, True])
async def test_go_gets_responses_larger_than_a_window(half_close: bool) -> None:
    async with connected() as pair:
        pair.ours.serve(StreamProtocol.STATE, lambda _peer, request: 16 * request)
        for request in b"", b"small", *frames(2, WINDOW_BYTES // 4):
            answer = await pair.ask(
                "request", request, protocol=StreamProtocol.STATE, halfclose=half_close
            )
            size = (16 * len(request)).to_bytes(4, "big")
            assert b64decode(answer["response"]) == b"\0" + size + 16 * request


@pytest.mark.parametrize("protocol", [StreamProtocol.SYNC, StreamProtocol.STATE])
async def test_go_serves_and_resets_our_requests(protocol: StreamProtocol) -> None:
    async with connected(go_dials=False) as pair:
        with fail_after(TIMEOUT_S):
            with pytest.raises(RemoteFault) as reset:
                await pair.ours.request(pair.go.me, protocol, b"")
            assert reset.value.reason is Reason.UNREACHABLE
            with pytest.raises(RemoteFault):
                await pair.ours.request(pair.go.me, StreamProtocol.NEED, b"not served")
            for request in b"small", *frames(2, WINDOW_BYTES // 4):
                assert await pair.ours.request(pair.go.me, protocol, request) == 16 * request
        assert pair.ours.is_linked(pair.go.me)


async def test_streams_beyond_the_limit_are_reset_and_the_rest_are_released() -> None:
    async with connected() as pair:
        await pair.until(lambda state: state["protocols"], "peer")
        for _ in range(2):
            answer = await pair.ask("hold_streams", count=STREAMS_INBOUND + 3)
            assert answer["accepted"] == STREAMS_INBOUND - 1  # gossip has one
        await pair.is_heard([b"still connected"])


async def test_both_sides_derive_the_same_message_id_and_decline_by_it() -> None:
    async with connected(is_bonded=False) as pair:
        await pair.hears(pair.other, frames(1, MIN_IDONTWANT_BYTES))
        (message,) = pair.heard
        assert bytes.fromhex(message["id"])[:-8] == pair.other.me
        await pair.until(lambda state: state["declined"] == [message["id"]])


async def test_go_declines_a_message_that_it_got_from_its_origin() -> None:
    async with connected(is_bonded=False) as pair:
        await pair.go.ask("dial", pair.other.me, port=int(pair.other.addresses[0].split("/")[-1]))
        await pair.until(lambda state: state["events"]["GRAFT"] >= 2 * len(Topic))
        await pair.hears(pair.other, frames(20, MIN_IDONTWANT_BYTES))
        await pair.until(lambda state: state["events"]["SEND_IDONTWANT"] >= 20)


async def test_a_follower_outside_the_mesh_gets_all_that_it_asks_for() -> None:
    async with connected(is_bonded=False, degree=0) as pair:
        await pair.hears(pair.other, [b"we have been pruned once this is offered"])
        await pair.hears(pair.other, frames(100, 200))
        assert (await pair.ask("gossip"))["events"]["SEND_IWANT"]
        await trio.sleep(IWANT_FOLLOWUP_S + 1.5)


async def test_we_ask_for_the_messages_that_go_only_offers() -> None:
    async with connected(degree=0) as pair:
        await pair.is_heard(frames(4, LARGEST) + frames(40, 200))
        assert (await pair.ask("gossip"))["events"]["RECV_IWANT"]


@pytest.mark.parametrize("inbound", [False, True], ids=["its_stream", "our_stream"])
async def test_gossip_resumes_after_go_resets_a_stream(inbound: bool) -> None:
    async with connected() as pair:
        await pair.hears(pair.ours, [b"before"])
        grafts = (await pair.ask("gossip"))["events"]["GRAFT"]
        assert (await pair.ask("reset_gossip", inbound=inbound))["streams"] == 1
        await pair.hears(pair.ours, [b"after"])
        await pair.until(lambda state: state["subscribers"])
        if not inbound:
            await pair.until(lambda state: state["events"]["GRAFT"] >= grafts + len(Topic))
        await pair.is_heard([b"after"])
