"""Choose the node software of a devnet's chains."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from enum import StrEnum
from functools import partial
from pathlib import Path

import trio

from keeper.devnet.chains import Anvil, AnvilSpec, ensure_anvil, run_anvil
from keeper.devnet.nodes.geth import ensure_geth
from keeper.devnet.nodes.geth_chain import run_geth
from keeper.devnet.reaper import RegisterChild

RunChain = Callable[[AnvilSpec, RegisterChild], AbstractAsyncContextManager[Anvil]]


class ChainClient(StrEnum):
    """The program that runs each local chain."""

    ANVIL = "anvil"
    GETH = "geth"

    @property
    def starting(self) -> str:
        """The progress message for its start."""
        first = "anvil is fetched" if self is ChainClient.ANVIL else "geth is built, for minutes"
        return f"starting chains (the first time, {first})"

    async def prepare(self, devnet: Path, cache: Path) -> RunChain:
        """Get the program, and return the function that runs a chain of a devnet's folder."""
        if self is ChainClient.ANVIL:
            return partial(run_anvil, await trio.to_thread.run_sync(ensure_anvil, cache))
        binary = await trio.to_thread.run_sync(ensure_geth, cache)
        return partial(run_geth, binary, devnet)
