"""Check at startup that the endpoints respond and serve the configured chains.

    every endpoint ─▶ eth_chainId ─┬▶ a quorum responds: start; the others join later
                                   ├▶ fewer: wait, and report it in /readyz
                                   └▶ another chain: fail, because the operator must fix it

After a reboot, keepers and chains start in any order. The check therefore never gives up, and a
chain that is down does not delay the others. An endpoint that names another chain only after the
start counts as failing, because the keeper must go on with its other work.
"""

from collections.abc import Callable, Mapping, Sequence

import structlog
import trio

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm.client import connect
from keeper.chain.identity import WrongChain, served_chain
from keeper.chain.rpc import Rpc
from keeper.common.errors import ConfigError
from keeper.common.schedule import Backoff, Schedule
from keeper.common.units import ChainId

log = structlog.get_logger(__name__)

RETRY = Backoff(0.5, 5, share=0.5)
"""The pause between two checks is half of the time waited so far, within these limits."""
TIMEOUT_S = 3.0
"""Startup waits this long for all chains, to reject a wrong endpoint before any work is done."""


async def wait_for_endpoints(
    endpoints: Mapping[ChainId, Sequence[str]],
    report_wait: Mapping[ChainId, Callable[[str], None]],
    nursery: trio.Nursery,
    *,
    failover: bool = False,
) -> None:
    """Return when all chains respond or after a timeout, and keep trying the rest in the nursery.

    Only the chains in `report_wait` are checked. See `until_reached` for the arguments.

    Raises:
        ConfigError: an endpoint serves another chain.
    """
    waiting, done = set(report_wait), trio.Event()

    async def wait_for(chain: ChainId) -> None:
        await until_reached(chain, endpoints[chain], report_wait[chain], failover=failover)
        waiting.discard(chain)
        if not waiting:
            done.set()

    for chain in report_wait:
        nursery.start_soon(wait_for, chain)
    with trio.move_on_after(TIMEOUT_S if report_wait else 0):
        await done.wait()


async def until_reached(
    chain: ChainId,
    urls: Sequence[str],
    report_wait: Callable[[str], None],
    *,
    failover: bool = False,
) -> None:
    """Return once a quorum of a chain's endpoints responds.

    Args:
        chain: the expected chain id.
        urls: the endpoints.
        report_wait: receives the reason for waiting, and an empty text at the end.
        failover: one endpoint is enough.

    Raises:
        ConfigError: an endpoint names another chain in the first check.
    """
    has_checked = False

    async def identify(rpc: Rpc) -> None:
        if (served := await served_chain(rpc)) != chain:
            if has_checked:
                raise WrongChain(rpc.name, served, chain)
            raise ConfigError(
                f"the endpoint serves chain {served}, not {chain}",
                where=rpc.name,
                remedy="correct [chains] in keeper.toml",
            )

    endpoints, last_error = Endpoints([connect(url) for url in urls]), ""
    checks, needed = Schedule(RETRY), 1 if failover else endpoints.quorum
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(endpoints.run)
            while True:
                # Endpoints whose circuit breaker is open after failures are asked too.
                # Only the first check waits for all, because a silent endpoint's timeout grows.
                enough = needed if last_error else None
                answers = await endpoints.poll(identify, enough, skip_open=False)
                answered, has_checked = [endpoint for endpoint, _ in answers], True
                errors = [
                    endpoint.last_error for endpoint in endpoints.health if endpoint not in answered
                ]
                if errors and last_error != errors[0]:
                    last_error = errors[0]
                    log.warning(
                        "endpoint_silent", chain=chain, answer=len(answers), error=last_error
                    )
                if len(answers) >= needed:
                    break
                checks.fail(f"{len(answers)} of {len(urls)} endpoints answer: {last_error}")
                report_wait(checks.failure)
                await trio.sleep(checks.retry_s)
            nursery.cancel_scope.cancel()
    finally:
        await endpoints.aclose()
    report_wait("")
