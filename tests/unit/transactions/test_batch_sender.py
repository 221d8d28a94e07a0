"""A deployer's transactions over a provider that has enough of us now and then."""

from collections.abc import Sequence
from typing import Any

import trio
import trio.testing

from keeper.chain.rpc import Request, RpcError
from keeper.transactions.batch_sender import broadcast


class Provider:
    """It mines after twelve seconds, and refuses every third request."""

    name = "provider"

    def __init__(self) -> None:
        self.asked = 0

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        raise AssertionError(method)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        await trio.sleep(0.05)
        if requests[0][0] == "eth_sendRawTransaction":
            return [f"0x{at:064x}" for at, _ in enumerate(requests)]
        self.asked += 1
        if self.asked % 3 == 0:
            raise RpcError(self.name, 429, "Too Many Requests", status=429)
        if trio.current_time() < 12:
            return [None for _ in requests]
        return [{"status": "0x1", "gasUsed": "0x1", "blockNumber": "0x9"} for _ in requests]


async def test_a_deployment_waits_patiently(autojump_clock: trio.testing.MockClock) -> None:
    provider = Provider()
    sent = await broadcast(provider, ["0x01", "0x02"])
    assert [one.succeeded for one in sent] == [True, True]
    assert provider.asked < 50
