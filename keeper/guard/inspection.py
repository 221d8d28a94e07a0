"""Run one round of the guard's reading and planning for a command. Nothing is stored or sent.

An executor in shadow mode only records.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from itertools import count

import trio

from keeper.bridges.settings import bridges_of_home
from keeper.chain.port import Chain
from keeper.common.errors import RemoteFault, StoreError
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.margin.directory import AllVenues
from keeper.guard.margin.store import MarginStore
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Guard
from keeper.guard.wiring import open_store
from keeper.settings.config import Config
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import LedgerTask, TransactionLedger
from keeper.transactions.request import Mode, Status, TaskOutcome, TaskState
from keeper.transactions.sessions.session import Session
from keeper.venues.loans.configured import Markets

RECEIPT_TIMEOUT_S = 5.0
"""Bounds the wait for a transfer's origin, so that the position is still read if it is down."""


class ReadOnlyExecutor(Executor):
    """Sends and stores nothing, and looks up the receipts that the ledger lacks.

    A stopped keeper does not record that its transaction was mined. Without the receipt, the amount
    would be subtracted from a balance that no longer includes it.
    """

    def __init__(self, ledger: TransactionLedger, chains: Mapping[ChainId, Chain]) -> None:
        super().__init__(ledger, chains, Mode.SHADOW, {})

    async def find_task(self, key: bytes) -> LedgerTask | None:
        """Return a task as the ledger has it, or as mined if its chain has a receipt."""
        task = self._ledger.task(key)
        if task is None or task.state not in (TaskState.SIGNED, TaskState.SENT):
            return task
        chain = self._chains.get(task.request.chain)
        if chain is None:
            return task
        # An attempt is one signed transaction. One that `cancels` only uses up the task's nonce.
        hashes = [attempt.hash for attempt in task.attempts if not attempt.cancels]
        # The reading of the balances reports a chain that does not answer.
        with trio.move_on_after(RECEIPT_TIMEOUT_S), suppress(RemoteFault):
            for receipt in filter(None, await chain.receipts(hashes)):
                outcome = TaskOutcome(
                    key, Status.SUCCEEDED if receipt.succeeded else Status.REVERTED, None,
                    receipt.transaction, receipt.block.number, receipt.block.hash, receipt.fee,
                )  # fmt: skip
                return replace(task, state=TaskState.MINED, outcome=outcome)
        return task


async def inspect[T](
    session: Session,
    config: Config,
    funds: bytes,
    work: Callable[[Guard], Awaitable[T]],
    changed: Sequence[GuardedAccount] | None = (),
    has_gap: Callable[[T], object] = lambda _: False,
    *,
    once: bool = False,
) -> T:
    """Read and plan for all accounts as the running keeper would, and pass the guard to `work`.

    Args:
        session: has the home's chains.
        config: the keeper's settings.
        funds: the address of the guard's account.
        work: extracts a result. It is part of the step, so it must be safe to repeat.
        changed: accounts that are added to the stored ones, or replace them. None reads no account.
        has_gap: see `Steps.run`.
        once: `work` changes something, so it is not repeated.

    Raises:
        ConfigError: a bridge section is invalid.
    """
    chains = session.chains()

    async def read() -> T:
        with ExitStack() as stack:
            store = stack.enter_context(closing(open_store(config)))
            executor = ReadOnlyExecutor(open_ledger(config, stack), chains)
            markets, bridges = Markets(config, chains), bridges_of_home(config)
            lending = LendingVenues(chains, markets.get, bridges, executor, funds, store)
            # Adds the derivatives exchanges, whose data `MarginStore` keeps in the same database.
            venues = AllVenues(config, lending, MarginStore(store.database), live=False)
            guard = Guard(store, venues, Mode(config.node.mode), Metrics())
            if changed is not None:
                guard.watch(
                    list({account.key: account for account in (*guard.accounts, *changed)}.values())
                )
                await guard.inspect()
            return await work(guard)

    if once:
        return await read()
    # The guard goes on without the parts that it cannot read, so any failed request is a gap once.
    results = count()
    return await session.step(read, lambda result: not next(results) or has_gap(result))


def open_ledger(config: Config, stack: ExitStack) -> TransactionLedger:
    """Open the keeper's transactions for reading; they show the open rescues' progress."""
    try:
        store = stack.enter_context(closing(Store(config.store_file, read_only=True)))
        return TransactionLedger(store)
    except StoreError:  # the keeper has never run
        return TransactionLedger(stack.enter_context(closing(Store(":memory:"))))
