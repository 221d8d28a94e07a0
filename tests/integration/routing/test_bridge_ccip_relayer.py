"""Keepers relay a token over CCIP's real contracts, as bare relayers and as complete nodes."""

from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from keeper.bridges.ccip.calls import send as ccip_send
from keeper.bridges.ccip.committee import CCIP_FRAME
from keeper.bridges.hyperlane.multisig import HYPERLANE_FRAME
from keeper.bridges.message import ccip_extra_args
from keeper.bridges.port import BridgeCall, Stage, Transfer
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.network.duties.bridges import BridgeRelayers
from keeper.transactions.request import TransactionRequest
from p2p.port import Topic
from p2p.scoring import ACCEPT, Ignore
from tests.support.anvil import anvil_binary
from tests.support.bridges.ccip_contracts import (
    AWAY,
    DECIMALS,
    HOME,
    KEYS,
    Pooled,
    pooled,
    section,
)
from tests.support.bridges.hyperlane import Site
from tests.support.bridges.node import composed
from tests.support.bridges.relayers import running
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]
ALICE = 5
ONE = 10**DECIMALS


async def mint(env: Pooled, amount: int) -> str:
    home = env.ends[HOME]
    alice = home.site.harness.accounts[ALICE]
    await home.parts["token"].tx("mint", amount, sender=alice)
    return alice


async def send(env: Pooled, place: int, amount: int) -> Transfer:
    """Move what Alice has to herself on the other chain."""
    crossing = env.route.crossings()[place]
    site = env.ends[crossing.origin].site
    alice = site.harness.accounts[ALICE]
    raw = bytes.fromhex(alice[2:])
    order = env.route.sends(crossing, amount, raw, raw, await env.terms(place))
    receipts = await site.run(order, alice)
    (transfer,) = env.route.sent(crossing, receipts[-1].logs)
    return transfer


async def stage(env: Pooled, transfer: Transfer) -> Stage:
    return env.route.stage(transfer, await env.answers(env.route.arrival_reads(transfer)))


async def arrival(env: Pooled, transfer: Transfer) -> None:
    with fail_after(30):
        while await stage(env, transfer) is not Stage.ARRIVED:
            await trio.lowlevel.checkpoint()


def sites_of(env: Pooled) -> dict[ChainId, Site]:
    return {chain: end.site for chain, end in env.ends.items()}


def bridge_relayers(
    env: Pooled, silent: frozenset[int] = frozenset()
) -> AbstractAsyncContextManager[list[bytes]]:
    """Run four connected relayers, except the silent ones. Yields the published frames."""
    return running(env.route, KEYS, sites_of(env), silent)


async def test_keepers_relay_a_token_in_both_directions(anvil_binary: Path) -> None:
    async with pooled(anvil_binary) as env, bridge_relayers(env, frozenset({1})):
        alice = await mint(env, 900 * ONE)
        await arrival(env, await send(env, 0, 700 * ONE))
        assert await env.balance(AWAY, alice) == 700 * ONE
        await arrival(env, await send(env, 1, 200 * ONE))
        assert await env.balance(AWAY, alice) == 500 * ONE
        assert await env.balance(HOME, alice) == 400 * ONE


async def test_delivery_needs_the_threshold_and_foreign_messages_are_not_signed(
    anvil_binary: Path,
) -> None:
    async with pooled(anvil_binary) as env:
        alice = await mint(env, 100 * ONE)
        home = env.ends[HOME]
        transfer = await send(env, 0, 60 * ONE)
        # the same route with data in it: its receiver is called, and may refuse
        crossing, raw = env.route.crossings()[0], bytes.fromhex(alice[2:])
        terms = await env.terms(0)
        allow, token_only = env.route.sends(crossing, 40 * ONE, raw, raw, terms)
        called = _with_data(env, raw, 40 * ONE, token_only.value * 3)
        await home.site.run([allow, called], alice)
        async with bridge_relayers(env, frozenset({0, 3})) as frames:
            with fail_after(30):
                while len({frame[40:] for frame in frames}) < 2:
                    await trio.lowlevel.checkpoint()
            assert {frame[8:40] for frame in frames} == {transfer.id}
            assert await stage(env, transfer) is Stage.SENT
        async with bridge_relayers(env, frozenset({0})):  # one more keeper comes
            await arrival(env, transfer)
        assert await env.balance(AWAY, alice) == 60 * ONE


def _with_data(env: Pooled, recipient: bytes, amount: int, value: int) -> BridgeCall:
    here, there = env.route.deployments
    message = (
        recipient.rjust(32, b"\0"), b"hello", [(here.token, amount)], bytes(20),
        ccip_extra_args(100_000, True),
    )  # fmt: skip
    return ccip_send(here.chain, here.router, there.selector, message, value)


async def test_a_rate_limited_transfer_arrives_when_the_limit_refills(
    anvil_binary: Path,
) -> None:
    async with pooled(anvil_binary) as env:
        alice = await mint(env, 100 * ONE)
        transfer = await send(env, 0, 60 * ONE)
        await env.limit(AWAY, into=(True, 59 * ONE, 0))
        async with bridge_relayers(env):
            with fail_after(30):
                while not await _failed(env, transfer):
                    await trio.lowlevel.checkpoint()
            assert await env.balance(AWAY, alice) == 0
            await env.limit(AWAY)
            await arrival(env, transfer)
        assert await env.balance(AWAY, alice) == 60 * ONE


async def _failed(env: Pooled, transfer: Transfer) -> bool:
    (reply,) = await env.answers(env.route.arrival_reads(transfer))
    return int.from_bytes(reply, "big") == 3


class ImmediateExecutor:
    """An executor that sends at once."""

    def __init__(self, env: Pooled, me: int) -> None:
        self._env, self._me = env, me
        self.paid: list[TransactionRequest] = []

    async def submit(
        self, request: TransactionRequest, *, wait_for_finality: bool
    ) -> SimpleNamespace:
        assert not wait_for_finality
        self.paid.append(request)
        site = self._env.ends[request.chain].site
        call = BridgeCall(request.chain, request.to, request.data, request.value)
        done = await site.attempt(call, site.harness.accounts[self._me])
        return SimpleNamespace(succeeded=done.succeeded, reason=None)


class Gossip:
    """Publishes to all other nodes."""

    def __init__(self, me: int, nodes: dict[int, BridgeRelayers]) -> None:
        self._me, self._nodes = me, nodes

    def publish(self, topic: Topic, frame: bytes) -> None:
        assert topic is Topic.MESSAGES
        for place, node in self._nodes.items():
            if place != self._me:
                assert node.on_frame(b"peer", frame) in (ACCEPT, Ignore(Reason.DUPLICATE))


def node_of(env: Pooled, key: bytes, executor: object, network: object) -> BridgeRelayers:
    sections = {"usdc": section(env.route)}
    return composed(sites_of(env), sections, executor, network, key)


async def test_nodes_deliver_a_transfer_once(anvil_binary: Path) -> None:
    async with pooled(anvil_binary) as env:
        alice = await mint(env, 100 * ONE)
        nodes: dict[int, BridgeRelayers] = {}
        executors = [ImmediateExecutor(env, me) for me in range(len(KEYS))]
        for me, key in enumerate(KEYS):
            nodes[me] = node_of(env, key, executors[me], Gossip(me, nodes))
        transfer = await send(env, 0, 60 * ONE)
        async with trio.open_nursery() as nursery:
            for node in nodes.values():
                nursery.start_soon(node.run)
            await arrival(env, transfer)
            nursery.cancel_scope.cancel()
        assert await env.balance(AWAY, alice) == 60 * ONE
        (paid,) = [request for executor in executors for request in executor.paid]
        assert (paid.chain, paid.to) == (AWAY, env.route.deployments[1].off_ramp)


async def test_a_node_takes_frames_of_either_kind_and_refuses_a_chain_it_does_not_have(
    anvil_binary: Path,
) -> None:
    async with pooled(anvil_binary) as env:
        outsider = node_of(env, keccak(b"outsider"), None, None)
        assert outsider.on_frame(b"peer", bytes(CCIP_FRAME)) == ACCEPT, (
            "another operator's business"
        )
        with fail_after(5):
            await outsider.run()
        node = node_of(env, KEYS[0], None, None)
        odd = env.route.deployments[0].selector.to_bytes(8, "big") + bytes(CCIP_FRAME - 8)
        assert node.on_frame(b"peer", odd) == Ignore(Reason.BAD_SIGNATURE)
        assert node.on_frame(b"peer", bytes(HYPERLANE_FRAME)) == ACCEPT
        crippled = replace(env, ends={HOME: env.ends[HOME]})
        with pytest.raises(ConfigError, match=f"names chain {AWAY}, which the network"):
            node_of(crippled, KEYS[0], None, None)
