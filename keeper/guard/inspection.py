"""Read a home's guard once from another process, for commands. Nothing is stored or sent."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, closing
from typing import TypeVar

from keeper.bridges.settings import bridges_of_home
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import over_all
from keeper.common.errors import StoreError
from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.common.units import ChainId
from keeper.guard.margin.directory import AllVenues
from keeper.guard.margin.store import MarginStore
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Guard
from keeper.guard.venues import LendingVenues
from keeper.guard.wiring import Markets, open_store
from keeper.settings.config import Config
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode

T = TypeVar("T")


async def inspect(
    config: Config,
    funds: bytes,
    work: Callable[[Guard], Awaitable[T]],
    changed: Sequence[GuardedAccount] | None = (),
) -> T:
    """Read and plan for all accounts as the running keeper would, and pass the guard to `work`.

    Args:
        config: the home.
        funds: the address of the guard's account.
        work: extracts a result.
        changed: accounts that are added to the stored ones, or replace them. None reads no account.

    Raises:
        ConfigError: a bridge section is invalid.
    """

    async def read(chains: dict[ChainId, EvmChain]) -> T:
        with ExitStack() as stack:
            store = stack.enter_context(closing(open_store(config)))
            executor = Executor(_ledger(config, stack), chains, Mode.SHADOW, {})
            markets, bridges = Markets(config, chains), bridges_of_home(config)
            lending = LendingVenues(chains, markets.get, bridges, executor, funds, store)
            venues = AllVenues(config, lending, MarginStore(store.database), live=False)
            guard = Guard(store, venues, Mode(config.node.mode), Metrics())
            if changed is not None:
                guard.watch(list({one.key: one for one in (*guard.accounts, *changed)}.values()))
                await guard.inspect()
            return await work(guard)

    found: T = await over_all(config.endpoints, read)
    return found


def _ledger(config: Config, stack: ExitStack) -> TransactionLedger:
    """Open the keeper's transactions for reading; they show how far the open rescues are."""
    try:
        store = stack.enter_context(closing(Store(config.store_file, read_only=True)))
        return TransactionLedger(store)
    except StoreError:  # the keeper has never run
        return TransactionLedger(stack.enter_context(closing(Store(":memory:"))))
