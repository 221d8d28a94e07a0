"""Deploy contracts once in a process, and load the resulting state into later chains.

A loaded chain has the blocks, logs and receipts of the deployment, but only its last state.
"""

import copy
import gzip
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Self, cast

from keeper.devnet.chains import Anvil
from keeper.devnet.contract_harness import ContractHarness
from tests.support.anvil import chain_of

FEE_BLOCKS = 5
"""A keeper asks for the fees of so many blocks, and anvil has none for loaded ones."""


@dataclass(frozen=True)
class SavedChain:
    """A chain's id, and its state as anvil dumps it."""

    chain: int
    dump: str

    @classmethod
    async def of(cls, anvil: Anvil) -> Self:
        return cls(anvil.chain, await anvil.rpc.call("anvil_dumpState"))

    @cached_property
    def accounts(self) -> Mapping[str, Any]:
        """The nonce, balance, code and storage of each address."""
        state = json.loads(gzip.decompress(bytes.fromhex(self.dump[2:])))
        return cast(Mapping[str, Any], state["accounts"])

    @asynccontextmanager
    async def loaded(self, binary: Path) -> AsyncIterator[Anvil]:
        """Run a copy of the chain. Its clock starts at the time of the last saved block."""
        async with chain_of(binary, self.chain) as anvil:
            await anvil.rpc.call("anvil_loadState", [self.dump])
            yield anvil


@dataclass(frozen=True, slots=True)
class _Deployed:
    saved: SavedChain
    harness: ContractHarness
    result: Any


_DEPLOYED: dict[tuple[int, object], _Deployed] = {}


@asynccontextmanager
async def deployed_chain[T](
    binary: Path, chain: int, deploy: Callable[[ContractHarness], Awaitable[T]]
) -> AsyncIterator[T]:
    """Run a chain with the state that `deploy` leaves, and yield its result for that chain.

    The first caller gets a loaded chain too, so that no test depends on the order of the tests.
    """
    if (chain, deploy) not in _DEPLOYED:
        async with chain_of(binary, chain) as anvil:
            result = await deploy(harness := ContractHarness(anvil))
            _DEPLOYED[chain, deploy] = _Deployed(await SavedChain.of(anvil), harness, result)
    first = _DEPLOYED[chain, deploy]
    async with first.saved.loaded(binary) as anvil:
        await anvil.rpc.call("evm_setTime", [int(time.time())])  # the load has set the clock back
        await anvil.mine(FEE_BLOCKS)
        yield cast(T, copy.deepcopy(first.result, {id(first.harness): ContractHarness(anvil)}))
