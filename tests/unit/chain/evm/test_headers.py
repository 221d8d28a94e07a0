"""Headers are kept for an hour, so a keeper's memory does not grow with its uptime."""

from collections.abc import Sequence
from typing import Any

import pytest

from keeper.chain.endpoints import Endpoints, TooFewAnswers
from keeper.chain.evm import codec
from keeper.chain.evm.headers import HeaderCache
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Request
from keeper.common.units import ChainId
from tests.support.chains.light_client import execution_block, from_hex

CHAIN, SPACING_S, HOUR = ChainId(7), 10, 360


class Provider:
    name = "provider"

    def __init__(self) -> None:
        self.blocks: list[dict[str, Any]] = []
        self.asked: list[str] = []
        parent = bytes(32)
        for number in range(2 * HOUR + 1):
            self.blocks.append(execution_block(number, parent, SPACING_S * number))
            parent = from_hex(self.blocks[-1]["hash"])

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        self.asked.append(params[0])
        return next(block for block in self.blocks if block["hash"] == params[0])


async def test_a_header_is_held_for_an_hour() -> None:
    provider = Provider()
    headers = HeaderCache(CHAIN, Endpoints([provider], quorum=1))
    for block in provider.blocks:
        headers.read(provider, block)
    for number in (HOUR, HOUR - 1):
        expected = codec.header(CHAIN, provider.blocks[number])
        assert await headers.block(expected.ref.hash) == expected
    assert provider.asked == [provider.blocks[HOUR - 1]["hash"]]


@pytest.mark.slow
async def test_a_block_is_missing_only_where_no_endpoint_has_it() -> None:
    """After a reorganisation, a stalled node's answer must not override the others."""

    class Still(Provider):
        async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
            return None

    provider = Provider()
    expected = codec.header(CHAIN, provider.blocks[1])
    headers = HeaderCache(CHAIN, Endpoints([Still(), provider], quorum=1))
    assert await headers.block(expected.ref.hash) == expected
    assert await HeaderCache(CHAIN, Endpoints([Still(), Still()])).block(bytes(32)) is None


async def test_a_node_that_lags_is_not_broken() -> None:
    """Behind a load balancer, one node may lack a block that another has announced."""

    class Lagging(Provider):
        async def batch(self, requests: Sequence[Request]) -> list[Any]:
            return [None for _ in requests]

    endpoints = Endpoints([Lagging()], quorum=1)
    for _ in range(3):
        with pytest.raises(TooFewAnswers) as caught:
            await HeaderCache(CHAIN, endpoints).at_heights([1])
        assert caught.value.refusals == {EndpointRefusal.NO_BLOCK}
    assert endpoints.health[0].failed == 0
