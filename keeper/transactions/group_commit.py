"""The ledger's only writer, which commits all queued changes in one durable transaction.

    write(changes) ─┐
    write(changes) ─┼─▶ queue ─▶ ledger.apply, one thread ─▶ on disk ─▶ each writer resumes
    write(changes) ─┘                                               └─▶ waiters are woken

`write` returns only after its changes are on disk. A rejected change fails only its own writer.
The thread that commits also reads the changed tasks, so that neither writers nor waiters need a
thread switch for each task.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import trio

from keeper.common.errors import LocalError
from keeper.common.timing.clock import CLOCK
from keeper.transactions.ledger import (
    LOOKUP_INTERVAL_S,
    Change,
    LedgerTask,
    NewTask,
    NonceReleased,
    StateChange,
    TransactionLedger,
)


@dataclass(slots=True)
class _Write:
    changes: Sequence[Change]
    done: trio.Event = field(default_factory=trio.Event)
    error: LocalError | None = None
    changed_tasks: list[LedgerTask] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class _TaskWaiter:
    predicate: Callable[[LedgerTask], bool]
    done: trio.Event = field(default_factory=trio.Event)
    task: LedgerTask | None = None


class GroupCommit:
    """Commits changes in groups and notifies waiters.

    Args:
        ledger: the ledger to write.
        clock: returns unix seconds, for each task's history.
    """

    def __init__(self, ledger: TransactionLedger, clock: Callable[[], float] = CLOCK.unix) -> None:
        self._ledger, self._clock = ledger, clock
        self._queue: list[_Write] = []
        self._work = trio.Event()
        self._limit = trio.CapacityLimiter(1)
        self._waiters: dict[bytes, list[_TaskWaiter]] = {}

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            await self._work.wait()
            self._work = trio.Event()
            batch, self._queue = self._queue, []
            await trio.to_thread.run_sync(self._commit, batch, limiter=self._limit)
            for write in batch:
                write.done.set()
                for task in write.changed_tasks:
                    self._wake_waiters(task)

    def _commit(self, batch: Sequence[_Write]) -> None:
        now = int(self._clock())
        try:
            self._ledger.apply([change for write in batch for change in write.changes], now)
        except LocalError:
            for write in batch:
                try:
                    self._ledger.apply(write.changes, now)
                except LocalError as error:
                    write.error = error
        for write in batch:
            for change in write.changes:
                if isinstance(change, StateChange | NonceReleased):
                    task = self._ledger.task(change.key)
                    write.changed_tasks += [task] if task else []

    async def write(self, *changes: Change) -> list[LedgerTask]:
        """Write changes to disk, and return the tasks whose state changed or nonce was released.

        Raises:
            LocalError: the ledger refuses them.
        """
        write = _Write(changes)
        self._queue.append(write)
        self._work.set()
        await write.done.wait()
        if write.error is not None:
            raise write.error
        return write.changed_tasks

    async def task(self, key: bytes) -> LedgerTask | None:
        """Return a task as it is on disk."""
        return await trio.to_thread.run_sync(self._ledger.task, key)

    async def find_task(self, key: bytes) -> LedgerTask | None:
        """Return a task as it is on disk, and postpone its pruning."""
        task = await self.task(key)
        if (
            task is not None
            and not task.open
            and self._clock() - task.updated_at >= LOOKUP_INTERVAL_S
        ):
            await self.write(NewTask(task.request))  # for a known key, this only records the lookup
        return task

    async def until(self, key: bytes, predicate: Callable[[LedgerTask], bool]) -> LedgerTask:
        """Return a task once it satisfies a predicate, which is checked after every change.

        Raises:
            LocalError: there is no such task.
        """
        waiter = _TaskWaiter(predicate)
        self._waiters.setdefault(key, []).append(waiter)
        try:
            task = await self.task(key)
            if task is None:
                raise LocalError(
                    "the transaction ledger has no task with this key", where=key.hex()
                )
            if not predicate(task):
                await waiter.done.wait()
            return waiter.task or task
        finally:
            self._waiters[key].remove(waiter)
            if not self._waiters[key]:
                del self._waiters[key]

    def _wake_waiters(self, task: LedgerTask) -> None:
        for waiter in self._waiters.get(task.request.key, ()):
            if waiter.predicate(task):
                waiter.task = task
                waiter.done.set()
