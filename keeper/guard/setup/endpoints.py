"""Check that a keeper's RPC endpoints serve the chains for which they are configured."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

import trio

from keeper.bridges.known import chain_name
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import with_chains
from keeper.chain.rpc import Rpc
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.units import ChainId

TIMEOUT_S = 5.0


def check_endpoints(endpoints: Mapping[ChainId, Sequence[str]], option: str = "") -> list[ChainId]:
    """Connect to the endpoints of EVM chains, and return the result of `check_chain_ids`."""
    unreachable: list[ChainId] = trio.run(
        with_chains, endpoints, partial(check_chain_ids, option=option)
    )
    return unreachable


async def check_chain_ids(chains: Mapping[ChainId, EvmChain], option: str = "") -> list[ChainId]:
    """Ask every endpoint for its chain ID, and return the chains of which none answers.

    Args:
        chains: the clients.
        option: the command-line option that named the endpoints, if keeper.toml did not.

    Raises:
        ConfigError: an endpoint serves another chain.
    """
    wrong: list[tuple[ChainId, str, ChainId]] = []
    answered: set[ChainId] = set()

    async def check(chain: ChainId) -> None:
        async def identify(rpc: Rpc) -> None:
            with suppress(RemoteFault, TypeError, ValueError):
                if (served := int(await rpc.call("eth_chainId"), 16)) != chain:
                    wrong.append((chain, rpc.name, ChainId(served)))
                answered.add(chain)

        await chains[chain].endpoints.poll(identify)

    with trio.move_on_after(TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for chain in chains:
                nursery.start_soon(check, chain)
    if wrong:
        wrong.sort()
        sections = dict.fromkeys(f"[chains.{chain}]" for chain, _, _ in wrong)
        raise ConfigError(
            "; ".join(
                f"the endpoint {name} serves {chain_name(served)}, not {chain_name(chain)}"
                for chain, name, served in wrong
            ),
            where=option or f"{' and '.join(sections)} of keeper.toml",
            remedy="give each chain one of its own endpoints"
            if option
            else "set rpc in each section to an endpoint of that chain",
        )
    return sorted(chains.keys() - answered)


def unread_text(chain: ChainId, cause: str) -> str:
    """Return why a chain was not read, and the remedy."""
    return (
        f"{chain_name(chain)} was not read: {cause};"
        f" check rpc under [chains.{chain}] in keeper.toml, or run `keeper doctor`"
    )
