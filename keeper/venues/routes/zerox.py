"""Sell collateral through the 0x Swap API, version 2, with its AllowanceHolder contract.

The API is not trusted. Its call data runs in a sandbox contract that holds only the collateral, and
the transaction reverts if the proceeds are too low.
Source: docs.0x.org, "getPrice (Allowance Holder)" and "getQuote (Allowance Holder)".
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec

from keeper.chain.concurrent import gather
from keeper.common import endpoint_url
from keeper.common.units import PPM
from keeper.venues.block_reader import BlockReader
from keeper.venues.kind import address_of
from keeper.venues.routes.port import Route, Swap
from keeper.venues.swaps.uniswap_v3 import Dex
from keeper.web.remote import Remote, Service

SERVICE = Service(timeout_s=5, max_bytes=1 << 18)
SOLD_PPM = 998_000
"""The API's call data sells a fixed amount, so it is kept a little below the expected one."""
SMALL_SIZE_DIVISOR = 16
"""Quoting a list of sizes takes two requests: the largest size, and that size divided by this."""


class ZeroExSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`routes.zerox`: the environment variable that holds the API key, and the API's URL."""

    key_env: str = "ZEROX_API_KEY"
    url: str = "https://api.0x.org"


class _SwapTransaction(msgspec.Struct):
    to: str
    data: str


class _Response(msgspec.Struct, rename="camel"):
    liquidity_available: bool
    buy_amount: str = "0"
    allowance_target: str | None = None
    transaction: _SwapTransaction | None = None


@dataclass(frozen=True, slots=True)
class ZeroExRoute:
    """One pair at the API."""

    settings: ZeroExSettings
    chain: int
    sold: bytes
    bought: bytes
    name: str = field(default="zerox", init=False)

    async def quote(self, sizes: Sequence[int], reader: BlockReader) -> Sequence[int]:
        """Price each size at the rate of the next larger size that was requested."""
        requested_sizes = [max(1, sizes[-1] // SMALL_SIZE_DIVISOR), sizes[-1]]
        responses = await gather([partial(self._get, "price", size) for size in requested_sizes])
        proceeds = [
            int(response.buy_amount) if response.liquidity_available else 0
            for response in responses
        ]
        points = [int(size > requested_sizes[0]) for size in sizes]
        return [
            proceeds[point] * size * SOLD_PPM // (requested_sizes[point] * PPM)
            for size, point in zip(sizes, points, strict=True)
        ]

    async def swaps(self, amount: int, sandbox: bytes, sender: bytes) -> Sequence[Swap]:
        """Return the call of a firm quote."""
        accounts = {"taker": "0x" + sandbox.hex(), "txOrigin": "0x" + sender.hex()}
        quote = await self._get("quote", amount * SOLD_PPM // PPM, **accounts)
        if not quote.liquidity_available or quote.transaction is None:
            raise ValueError("the 0x API has no liquidity for this sale")
        target = address_of(quote.transaction.to)
        spender = address_of(quote.allowance_target) if quote.allowance_target else target
        data = bytes.fromhex(quote.transaction.data.removeprefix("0x"))
        return [Swap(self.sold, target, data, spender=spender)]

    async def _get(self, endpoint: str, amount: int, **more: str) -> _Response:
        key = os.environ.get(self.settings.key_env, "")
        if not key:
            raise ValueError(f"set {self.settings.key_env} to your 0x API key")
        params = {
            "chainId": str(self.chain),
            "sellToken": "0x" + self.sold.hex(),
            "buyToken": "0x" + self.bought.hex(),
            "sellAmount": str(amount),
        }
        return await Remote(self.settings.url, SERVICE, limit=key).ask(
            lambda answer: msgspec.convert(answer, _Response),
            "GET",
            f"/swap/allowance-holder/{endpoint}",
            params=params | more,
            headers={"0x-api-key": key, "0x-version": "v2"},
        )


class ZeroExSource:
    """Offers the API for every pair.

    `dex`, the venue's Uniswap deployment, gives the chain. `row` holds the `routes.zerox` settings.
    """

    def __init__(self, dex: Dex, row: Mapping[str, Any]) -> None:
        self._chain, self._settings = dex.chain, msgspec.convert(row, ZeroExSettings)
        endpoint_url.parse(self._settings.url, ("http", "https"))

    async def find(
        self, sold: bytes, bought: bytes, size: int, reader: BlockReader
    ) -> Sequence[Route]:
        """Return the pair's route; its quote shows whether there is liquidity."""
        return [ZeroExRoute(self._settings, self._chain, sold, bought)]
