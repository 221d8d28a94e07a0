"""Do the daemons of a ledger of coins answer, is it the right ledger, and are they up to date?"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from keeper.chain.bitcoin.client import network_of
from keeper.common.endpoint_url import shown
from keeper.common.errors import RemoteFault
from keeper.node.doctor.finding import Finding, bad, fine
from keeper.settings.network import ChainSpec

Ask = Callable[[str, str, Sequence[Any]], Awaitable[Any]]


async def daemons(chain: ChainSpec, urls: Sequence[str], ask: Ask) -> list[Finding]:
    """Judge every daemon of a ledger."""
    network, found = network_of(chain), []
    for at, url in enumerate(urls):
        check, name = f"chain_{chain.id}_daemon_{at}", shown(url)
        try:
            first = await ask(url, "getblockhash", (0,))
            state = await ask(url, "getblockchaininfo", ())
            behind = state["headers"] - state["blocks"]
        except (RemoteFault, KeyError, TypeError) as error:
            remedy = f"start it, or mend [chains.{chain.id}] in keeper.toml"
            found.append(bad(check, f"{name} does not answer as a daemon: {error}", remedy))
            continue
        if first != network.genesis_id[::-1].hex():
            said = f"{name} serves another ledger than {network.name}"
            found.append(bad(check, said, "give the address of a daemon of this ledger"))
        elif behind > 1:
            said = f"{name} is still reading {behind} blocks"
            found.append(bad(check, said, "wait until it has them"))
        else:
            found.append(fine(check, f"{name}: {network.name}, block {state['blocks']}"))
    return found
