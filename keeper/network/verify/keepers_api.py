"""Check that traders can reach two keepers. With fewer, their clients cannot confirm a health."""

from collections.abc import Sequence

import trio

from keeper.common.errors import FlowkeeperError
from keeper.common.timing.clock import CLOCK
from keeper.trader.account.keepers.answers import MAX_KEEPERS, STALE_S, TIMEOUT_S, distinct_keepers
from keeper.web.client import request

API_ROW = "keepers for traders"


async def api_rows(network: bytes, listed: Sequence[str], planned: Sequence[str]) -> dict[str, str]:
    """Return the row about the keepers that a description lists. It never fails `--strict`."""
    urls, causes = distinct_keepers(listed), dict[str, str]()

    async def check(url: str) -> None:
        causes[url] = await _fault(network, url)

    async with trio.open_nursery() as nursery:
        for url in urls:
            nursery.start_soon(check, url)
    answering = sum(not cause for cause in causes.values())
    parts = [f"{answering} of {len(urls)} answer" if urls else "the description lists none"]
    parts += [causes[url] for url in urls if causes[url]]
    if len(listed) > MAX_KEEPERS:
        parts.append(f"clients ask only the first {MAX_KEEPERS}")
    if planned and list(planned) != list(listed):
        parts.append("the plan's api differs, so run `keeper network deploy` again")
    if answering < 2:
        parts[0] = f"WARNING: {parts[0]}"
        parts.append(
            "a client needs two to confirm debts, covers, margins and bitcoin. List them as api in"
            " the plan, and run `keeper network deploy` again"
        )
    return {API_ROW: "; ".join(parts)}


async def _fault(network: bytes, url: str) -> str:
    """Return why a client could not use a keeper, or no text."""
    try:
        pools = await request("GET", url, path="/pools", timeout_s=TIMEOUT_S)
        query = {"id": bytes(32).hex(), "full": "1"}
        account = await request("GET", url, path="/account", params=query, timeout_s=TIMEOUT_S)
        if pools.status != 200:
            return f"{pools.origin} has no sealed snapshot, or no /pools (HTTP {pools.status})"
        if account.status != 200:
            return f"{account.origin} does not serve /account (HTTP {account.status})"
        for path in ("/quotes", "/readyz"):
            if (await request("GET", url, path=path, timeout_s=TIMEOUT_S)).status == 404:
                return f"{pools.origin} does not serve {path} (HTTP 404)"
        sealed = pools.json()
    except FlowkeeperError as error:
        return str(error)
    if not isinstance(sealed, dict) or sealed.get("network") != "0x" + network.hex():
        return f"{pools.origin} is no keeper of this network"
    is_fresh = isinstance(time := sealed.get("time"), int) and CLOCK.unix_s() - time <= STALE_S
    return "" if is_fresh else f"the snapshot of {pools.origin} is over {STALE_S} s old"
