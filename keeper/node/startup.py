"""Before a node begins: do its chains answer, and are they the chains they should be?

    every endpoint ─▶ eth_chainId ─┬▶ a quorum answers: begin; the rest joins when it can
                                   ├▶ fewer: wait, and say so in /readyz
                                   └▶ another chain: refuse, for only a person can mend that

After a reboot keepers and chains come back in any order, so nobody gives up here, and a chain that
is down holds up no other.
"""

from collections.abc import Callable, Mapping, Sequence

import structlog
import trio

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm.client import connect
from keeper.chain.rpc import Rpc, malformed
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId

log = structlog.get_logger(__name__)

PAUSE_S = 0.5
PATIENCE_S = 3.0
"""A start waits so long for all chains, to refuse a wrong endpoint before anything is done."""


async def reach(
    endpoints: Mapping[ChainId, Sequence[str]],
    tell: Mapping[ChainId, Callable[[str], None]],
    nursery: trio.Nursery,
    *,
    failover: bool = False,
) -> None:
    """Return when all these chains answer, or after a while; go on with the others behind it.

    Raises:
        ConfigError: an endpoint serves another chain; later, in the nursery.
    """
    waiting, done = set(tell), trio.Event()

    async def one(chain: ChainId) -> None:
        await until_reached(chain, endpoints[chain], tell[chain], failover=failover)
        waiting.discard(chain)
        if not waiting:
            done.set()

    for chain in tell:
        nursery.start_soon(one, chain)
    with trio.move_on_after(PATIENCE_S if tell else 0):
        await done.wait()


async def until_reached(
    chain: ChainId, urls: Sequence[str], tell: Callable[[str], None], *, failover: bool = False
) -> None:
    """Return once enough endpoints of a chain answer to agree on its blocks.

    Args:
        chain: the id they should have.
        urls: the endpoints.
        tell: hears what is waited for; an empty text at the end.
        failover: one endpoint is enough.

    Raises:
        ConfigError: an endpoint serves another chain.
    """

    async def identify(rpc: Rpc) -> None:
        answer = await rpc.call("eth_chainId")
        try:
            found = int(answer, 16)
        except (TypeError, ValueError) as error:
            raise malformed(rpc.name, f"{str(answer)[:80]!r} is no chain id") from error
        if found != chain:
            raise ConfigError(
                f"the endpoint serves chain {found}, not {chain}",
                where=rpc.name,
                remedy="mend [chains] in keeper.toml",
            )

    endpoints, said = Endpoints([connect(url) for url in urls]), ""
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(endpoints.run)
            while True:
                answers = await endpoints.poll(identify, skip_open=False)
                heard = [each for each, _ in answers]
                silent = [
                    endpoint.last_error for endpoint in endpoints.health if endpoint not in heard
                ]
                if silent and said != silent[0]:
                    said = silent[0]
                    log.warning("endpoint_silent", chain=chain, answer=len(answers), error=said)
                if len(answers) >= (1 if failover else endpoints.quorum):
                    break
                tell(f"{len(answers)} of {len(urls)} endpoints answer: {said}")
                await trio.sleep(PAUSE_S)
            nursery.cancel_scope.cancel()
    finally:
        await endpoints.aclose()
    tell("")
