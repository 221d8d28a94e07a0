"""Check that a keeper's RPC endpoints serve the chains for which they are configured."""

from collections.abc import Mapping
from contextlib import suppress

import trio

from keeper.bridges.known import chain_name
from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Rpc
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId

TIMEOUT_S = 5.0


async def check_chain_ids(chains: Mapping[ChainId, EvmChain]) -> None:
    """Ask every endpoint for its chain ID. A later read reports one that does not answer.

    Raises:
        ConfigError: an endpoint serves another chain.
    """
    wrong: list[tuple[ChainId, str, ChainId]] = []

    async def check(chain: ChainId) -> None:
        async def identify(rpc: Rpc) -> None:
            with suppress(TypeError, ValueError):
                if (served := int(await rpc.call("eth_chainId"), 16)) != chain:
                    wrong.append((chain, rpc.name, ChainId(served)))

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
            where=f"{' and '.join(sections)} of keeper.toml",
            remedy="set rpc in each section to an endpoint of that chain",
        )
