"""A keeper's URL as a client sees it. It passes on the member's answers, refuses, or lies."""

import json
from typing import Any, Literal

import trio

from keeper.common.errors import RemoteFault
from keeper.devnet.chains import free_port
from keeper.web.client import request
from tests.support.faults.transport import Connection, HttpReply, HttpRequest, json_reply

Conduct = Literal["honest", "absent", "understates", "overstates"]
_FACTORS = {"understates": 0.05, "overstates": 20.0}
_SCALED = ("equity_uusd", "health_ppm", "free_collateral_uusd")


class KeeperUrl:
    """A lie scales the account's collateral, and turns that difference into a debt or a gain."""

    def __init__(self, member_port: int) -> None:
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.conduct: Conduct = "honest"
        self._member = f"http://127.0.0.1:{member_port}"

    def connect(self) -> trio.abc.Stream:
        """Return a client's connection."""
        if self.conduct == "absent":
            raise ConnectionRefusedError(f"nothing listens on port {self.port}")
        return _Forwarded(self)

    async def answer(self, asked: HttpRequest) -> HttpReply:
        """Return the reply to a request."""
        if self.conduct == "absent":
            raise trio.BrokenResourceError("the keeper has closed an open connection")
        try:
            response = await request("GET", self._member + asked.target)
        except RemoteFault:
            return json_reply({"error": "the keeper is down"}, 502)
        if self.conduct == "honest" or asked.path != "/account" or response.status != 200:
            return HttpReply(response.body, response.status)
        return json_reply(_falsified(json.loads(response.body), _FACTORS[self.conduct]))


def _falsified(account: dict[str, Any], factor: float) -> dict[str, Any]:
    """Change only what no chain contradicts: bitcoin, and the results that are not settled."""
    legs, change = account["legs"], int(account.get("equity_uusd", 0) * (factor - 1))
    coins = [leg for leg in legs if leg["market"] == "BTC"]
    for leg in coins:
        leg["size"] = int(leg["size"] * factor)
    positions = [leg for leg in legs if leg["kind"] == "perp"]
    if positions and not coins:
        unsettled = next((leg for leg in positions if not leg["size"]), None)
        if unsettled is None:
            vault = next(leg["venue"] for leg in legs if leg["kind"] == "collateral")
            unsettled = positions[0] | {"venue": vault, "size": 0, "quote_uusd": 0, "funding": 0}
            legs.append(unsettled)
        unsettled["quote_uusd"] += change
    return account | {key: int(account[key] * factor) for key in _SCALED if key in account}


class _Forwarded(Connection):
    """A connection on which each reply needs a request to the member."""

    def __init__(self, url: KeeperUrl) -> None:
        super().__init__(lambda _: lambda: self._reply)
        self._url, self._head = url, b""
        self._reply: HttpReply | None = None

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        self._head += data
        await super().send_all(data)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if self._head:
            method, target, _ = self._head.decode().split(" ", 2)
            self._head = b""
            self._reply = await self._url.answer(HttpRequest(method, target))
        return await super().receive_some(max_bytes)
