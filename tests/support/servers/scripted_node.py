"""An endpoint that gives some answers in turn, and then good ones."""

from collections.abc import Sequence
from typing import Any

import trio

from keeper.chain.rpc import Request, RpcError
from keeper.common.errors import RemoteFault

SILENT = object()
"""In place of an answer: the request never gets one."""


class ScriptedNode:
    """`times` has the time of each request, except the `id_requests` for the chain id."""

    name = "node"

    def __init__(self, *answers: object, chain_id: object = "0x1") -> None:
        self.answers, self.times, self.chain_id = list(answers), list[float](), chain_id
        self.id_requests = 0

    async def run(self) -> None:
        """Do nothing, because there is no connection."""

    aclose = run

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return the next answer, or raise it if it is a failure of the transport."""
        if requests[0][0] == "eth_chainId":
            answer, self.id_requests = self.chain_id, self.id_requests + 1
        else:
            self.times.append(trio.current_time())
            answer = self.answers.pop(0) if self.answers else "0x1"
        if answer is SILENT:
            await trio.sleep_forever()
        if isinstance(answer, RemoteFault) and not isinstance(answer, RpcError):
            raise answer
        return [answer]

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the next answer, or raise it if it is a failure."""
        (answer,) = await self.batch([(method, params)])
        if isinstance(answer, RpcError):
            raise answer
        return answer
