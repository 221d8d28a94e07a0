"""A provider without sockets and a chain without an EVM, for tests on virtual time."""

from collections.abc import Sequence
from typing import Any

import trio

from keeper.chain import rpc
from keeper.chain.rpc import Request
from keeper.devnet.flaky_rpc.provider import Provider
from tests.support.chains.light_client import execution_block


class InProcess:
    """A transport that hands requests directly to a `Provider`."""

    def __init__(self, provider: Provider, name: str = "provider") -> None:
        self.provider, self.name = provider, name

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        answer, about = await self._exchange(rpc.frame(0, method, params))
        return rpc.result(self.name, answer, about)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        frames = [rpc.frame(index, *request) for index, request in enumerate(requests)]
        answer, about = await self._exchange(frames)
        return rpc.outcomes(self.name, answer, 0, len(requests), about)

    async def _exchange(self, body: Any) -> tuple[Any, rpc.ResponseContext]:
        status, answer = await self.provider.answer(body)
        if answer is None:
            raise rpc.HttpStatusError(self.name, status)
        return answer, rpc.ResponseContext(status)


class ClockedNode:
    """An empty chain with a block every 2 s of trio's time. Its headers are not linked."""

    name = "node"

    def __init__(self) -> None:
        self.frozen, self.answer = False, "0x1"
        self.speed = 1.0
        """Below 1, the node falls behind while it still shows new blocks."""

    @property
    def height(self) -> int:
        return 40_000_000 + (0 if self.frozen else int(self.speed * trio.current_time() / 2))

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        match method:
            case "eth_blockNumber":
                return hex(self.height)
            case "eth_getBlockByNumber":
                number = int(params[0], 16)
                return execution_block(number, bytes(32), 2 * number)
            case "eth_getLogs":
                return []
            case "eth_call":  # the aggregator's output with an empty result for ArbSys
                words = (self.height, 2 * self.height, 1, 30_000_000)
                return "0x" + "".join(f"{word:064x}" for word in words) + "01" + "00" * 7
            case _:
                return self.answer

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return [await self.call(*request) for request in requests]
