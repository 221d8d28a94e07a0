"""Call Hyperliquid's HTTP API within its rate limit.

Each request has a weight, and one IP address may use 1,200 per minute.

Source: "Rate limits and user limits" and "Info endpoint" in the venue's documentation.
"""

from collections import deque
from collections.abc import Mapping
from typing import Any

import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.web.remote import Remote, Service
from keeper.web.transport import Transport

MAINNET_URL = "https://api.hyperliquid.xyz"
TESTNET_URL = "https://api.hyperliquid-testnet.xyz"
WEIGHT_LIMIT, WINDOW_S = 1_200, 61.0
"""The window is a second longer than the venue's, because requests take time to arrive."""
READ_LIMIT, BACKGROUND_LIMIT = 1_150, 950
"""Reads leave weight for actions, and background reads leave weight for account states."""
SERVICE = Service(timeout_s=8)
_WEIGHTS = {
    "clearinghouseState": 2, "spotClearinghouseState": 2, "orderStatus": 2, "allMids": 2,
    "l2Book": 2, "exchangeStatus": 2, "userRole": 60,
}  # fmt: skip


def weight_of(kind: str) -> int:
    """Return the weight of an info request."""
    return _WEIGHTS.get(kind, 20)


class HyperliquidClient:
    """Sends requests, and delays those that would exceed the rate limit.

    Args:
        url: the API's base URL.
        transport: replaces HTTP.
    """

    def __init__(self, url: str = MAINNET_URL, transport: Transport | None = None) -> None:
        self._remote = Remote(url, SERVICE, transport=transport)
        self._spent: deque[tuple[float, int]] = deque()

    def _used(self) -> int:
        while self._spent and self._spent[0][0] + WINDOW_S <= trio.current_time():
            self._spent.popleft()
        return sum(weight for _, weight in self._spent)

    def has_headroom(self, kind: str) -> bool:
        """Return whether a read that can wait fits into the rate limit now."""
        return self._used() + weight_of(kind) <= BACKGROUND_LIMIT

    async def _send(self, path: str, body: Mapping[str, Any], weight: int, limit: int) -> Any:
        self._remote.admit()  # a request that is not sent has no weight
        while self._used() + weight > limit:  # noqa: ASYNC110 it waits for a known time
            await trio.sleep_until(self._spent[0][0] + WINDOW_S)
        self._spent.append((trio.current_time(), weight))
        response = await self._remote.request("POST", path, json=body, repeatable=path == "/info")
        if response.status != 200:
            detail = printable(response.body[:120].decode(errors="replace"))
            if response.status == 429:
                detail = (
                    "the rate limit of this IP address is used up; another program may share it"
                )
            raise response.fault(f"HTTP {response.status}: {detail}")
        return response.json()

    async def info(self, kind: str, **fields: object) -> Any:
        """Return the answer to an info request.

        Raises:
            RemoteFault: there is no usable answer.
        """
        answer = await self._send("/info", {"type": kind, **fields}, weight_of(kind), READ_LIMIT)
        if kind == "userFillsByTime" and isinstance(answer, list):  # 20 rows weigh 1 more
            self._spent.append((trio.current_time(), len(answer) // 20))
        return answer

    async def exchange(self, signed: Mapping[str, Any]) -> str:
        """Send a signed action; return the venue's refusal, or an empty string.

        Raises:
            RemoteFault: there is no usable answer. It says whether the action may have executed.
        """
        answer = await self._send("/exchange", signed, 1, WEIGHT_LIMIT)
        match answer:
            # A refused order has the status "ok" too.
            case {"status": "ok", "response": {"data": {"statuses": [{"error": refusal}]}}}:
                return printable(str(refusal)[:200])
            case {"status": "ok"}:
                return ""
            case {"status": "err", "response": refusal}:
                return printable(str(refusal)[:200]) or "refused"
            case _:
                raise RemoteFault("Hyperliquid", Reason.MALFORMED, "an action got no status")
