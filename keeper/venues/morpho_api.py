"""Fetch the public lists of Morpho's markets and vaults, because no contract has them.

A request names no owner. What an owner holds in a market or a vault is read from the chain.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from keeper.common.errors import RemoteFault
from keeper.common.hex_input import read_bytes
from keeper.common.reasons import Reason
from keeper.web.remote import Remote

MORPHO_API = "https://api.morpho.org/graphql"
PAGE_SIZE, MAX_SKIP = 1_000, 10_000
"""The most items that the API returns at once, and that it skips."""


async def _list[T](
    url: str, name: str, where: str, fields: str, parse: Callable[[Any], T]
) -> list[T]:
    """Return all items of a list that match a filter."""
    found: list[T] = []
    remote = Remote(url)
    while True:
        page = f"first: {PAGE_SIZE}, skip: {len(found)}, where: {{{where}}}"
        body = {"query": f"{{ {name}({page}) {{ items {{ {fields} }} }} }}"}
        response = await remote.request("POST", json=body, repeatable=True)
        if response.status != 200 and response.retry_after_s:
            raise response.fault()
        with suppress(AttributeError, LookupError, TypeError, ValueError):
            items = list(map(parse, response.json()["data"][name]["items"]))
            found += items
            if len(items) < PAGE_SIZE:
                return found
            if len(found) <= MAX_SKIP:
                continue
        detail = f"no complete list of {name} (HTTP {response.status})"
        remedy = "; name one as VENUE/0xMARKET" if fields == "marketId" else ""
        raise RemoteFault(response.origin, Reason.MALFORMED, detail + remedy)


def _address(item: Any) -> bytes:
    return read_bytes(item["address"], 20)


async def list_markets(url: str, chain: int, *, with_debt: bool = False) -> list[bytes]:
    """Return the ids of a chain's markets, or only of those in which anyone has borrowed.

    Raises:
        RemoteFault: the API gives no complete list.
    """
    where = f"chainId_in: [{chain}]" + (', borrowAssets_gte: "1"' if with_debt else "")
    ids = await _list(
        url, "markets", where, "marketId", lambda one: read_bytes(one["marketId"], 32)
    )
    return list(dict.fromkeys(ids))


async def list_vaults(url: str, chain: int) -> list[bytes]:
    """Return the vaults of either version that Morpho's app shows on a chain.

    Raises:
        RemoteFault: the API gives no complete list.
    """
    where = f"chainId_in: [{chain}], listed: true"
    first_version = await _list(url, "vaults", where, "address", _address)
    return first_version + await _list(url, "vaultV2s", where, "address", _address)


async def list_pre_liquidations(url: str, chain: int, market_id: bytes) -> list[bytes]:
    """Return the PreLiquidation contracts of a market.

    Raises:
        RemoteFault: the API gives no list.
    """

    def contracts(market: Any) -> list[bytes]:
        return list(map(_address, (market["preLiquidations"] or {}).get("items") or ()))

    where = f'chainId_in: [{chain}], uniqueKey_in: ["0x{market_id.hex()}"]'
    markets = await _list(url, "markets", where, "preLiquidations { items { address } }", contracts)
    return [contract for market in markets for contract in market]
