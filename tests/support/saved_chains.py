"""Deploy contracts once in a process, and load the resulting state into later chains.

A loaded chain has the blocks, logs and receipts of the deployment, but only its last state.
"""

import copy
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar, cast

from keeper.devnet.contract_harness import ContractHarness
from tests.support.anvil import chain_of

T = TypeVar("T")
FEE_BLOCKS = 5
"""A keeper asks for the fees of so many blocks, and anvil has none for loaded ones."""


@dataclass(frozen=True, slots=True)
class _Saved:
    state: str
    harness: ContractHarness
    result: Any


_SAVED: dict[tuple[int, object], _Saved] = {}


@asynccontextmanager
async def deployed_chain(
    binary: Path, chain: int, deploy: Callable[[ContractHarness], Awaitable[T]]
) -> AsyncIterator[T]:
    """Run a chain with the state that `deploy` leaves, and yield its result for that chain.

    The first caller gets a loaded chain too, so that no test depends on the order of the tests.
    """
    if (chain, deploy) not in _SAVED:
        async with chain_of(binary, chain) as anvil:
            result = await deploy(harness := ContractHarness(anvil))
            _SAVED[chain, deploy] = _Saved(await anvil.rpc.call("anvil_dumpState"), harness, result)
    saved = _SAVED[chain, deploy]
    async with chain_of(binary, chain) as anvil:
        await anvil.rpc.call("anvil_loadState", [saved.state])
        await anvil.rpc.call("evm_setTime", [int(time.time())])  # the load has set the clock back
        await anvil.mine(FEE_BLOCKS)
        yield cast(T, copy.deepcopy(saved.result, {id(saved.harness): ContractHarness(anvil)}))
