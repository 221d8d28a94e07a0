"""The stand-in Hyperliquid without sockets, on trio's clock."""

import json
from collections.abc import Callable
from typing import Any

import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.web.transport import HttpRequest, HttpResponse
from tests.support.servers.transport import json_response

EPOCH = 1_800_000_000
LATENCY_S = 0.1


def now() -> float:
    return EPOCH + trio.current_time()


class Wire:
    """`lose` decides for each request whether "request" or "answer" gets lost."""

    def __init__(self) -> None:
        self.exchange = StandInExchange(now)
        self.lose: Callable[[str, Any], str] = lambda path, body: ""

    async def transport(self, request: HttpRequest) -> HttpResponse:
        path, body = request.target, json.loads(request.body)
        await trio.sleep(LATENCY_S / 2)
        lost = self.lose(path, body)
        if lost != "request":
            status, answer = self.exchange.handle(path, body)
            await trio.sleep(LATENCY_S / 2)
            if not lost:
                return json_response(answer, status)
        raise RemoteFault("stand-in", Reason.ENDPOINT_DOWN, "no answer")

    def client(self) -> HyperliquidClient:
        return HyperliquidClient(transport=self.transport)
