"""The simulated RPC provider enforces its limits, and clients survive its faults."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

import pytest
import trio
import trio.testing

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import ChainEvent, FinalizedBlock, Level, Retract
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.units import ChainId
from keeper.devnet.flaky_rpc.profile import MAINNET, load, load_profiles
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.devnet.flaky_rpc.socket import serve_socket
from tests.support.chains.light_client import execution_block


class Node:
    """A chain of valid headers."""

    name = "node"

    def __init__(self, blocks: int) -> None:
        self.blocks: list[dict[str, Any]] = []
        parent = bytes(32)
        for number in range(blocks):
            self.blocks.append(execution_block(number, parent, 1_700_000_000 + number))
            parent = bytes.fromhex(self.blocks[-1]["hash"][2:])

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Any = ()) -> Any:
        match method:
            case "eth_blockNumber":
                return hex(len(self.blocks) - 1)
            case "eth_getBlockByNumber":
                number = int(params[0], 16)
                return self.blocks[number] if number < len(self.blocks) else None
            case "eth_getBlockByHash":
                return next((block for block in self.blocks if block["hash"] == params[0]), None)
        return []

    async def batch(self, requests: Any) -> list[Any]:
        return [await self.call(*request) for request in requests]


def test_every_profile_is_read_and_scaled() -> None:
    for name in MAINNET:
        assert load(name).final_blocks >= 2
    hub, venue = load_profiles("mainnet", 2, 100)
    assert (hub.mined_s, hub.final_blocks) == (1, 9)
    assert (venue.mined_s, venue.final_blocks) == (1, 11)
    assert load("arbitrum").scaled(1).final_blocks == 1_080, "a local chain has whole seconds"
    with pytest.raises(ConfigError, match="no provider profile"):
        load_profiles("fog", 2, 1)


async def retrying(ask: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat a request until the provider answers without a fault."""
    while True:
        try:
            return await ask()
        except RemoteFault:
            await trio.sleep(0.01)


@pytest.mark.slow
@pytest.mark.parametrize("over", [serve, serve_socket])
async def test_a_chain_is_followed_through_a_bad_provider(over: Any) -> None:
    """The provider refuses, disconnects and lags, and its finality takes 400 blocks."""
    faulty = replace(load("base"), latency_s=0, batch=20, limited_every=0, broken_every=7)
    more = replace(faulty, stale_every=5, calls_per_s=10**6)
    profile = replace(more, final_s=400, block_s=1, final_step=32, drop_s=1)
    node, finals = Node(700), list[int]()
    provider = Provider(profile, node)
    done = trio.Event()

    async def emit(event: ChainEvent) -> None:
        assert not isinstance(event, Retract), "a node that lags takes no block back"
        if isinstance(event, FinalizedBlock):
            finals.append(event.ref.number)
            done.set()

    async with over(provider) as url, trio.open_nursery() as nursery:
        chain = EvmChain(ChainId(7), [url], poll_s=0.01)
        nursery.start_soon(chain.run, emit)
        with trio.fail_after(120):
            await done.wait()
            assert finals == [299 - 299 % 32]
            enough = provider.refused["stale"] + 6
            while provider.refused["stale"] < enough:  # noqa: ASYNC110  the provider has no event
                await trio.sleep(0.01)
            # Between other requests, three polls in a row could lag, which counts as a rollback.
            provider.profile = replace(profile, stale_every=0)
            final = await retrying(lambda: chain.head(Level.FINAL))
            headers = await retrying(lambda: chain.ancestors(final.ref, 100))
            assert len(headers) == final.ref.number - 99
            assert provider.refused["batch"] > 0
            assert chain.endpoints.health[0].rpc.max_batch <= 20
        nursery.cancel_scope.cancel()
