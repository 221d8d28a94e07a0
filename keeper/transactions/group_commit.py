"""The ledger's only writer, which commits all queued changes in one durable transaction.

    write(changes) ─┐
    write(changes) ─┼─▶ queue ─▶ Ledger.apply, one thread ─▶ on disk ─▶ each writer resumes
    write(changes) ─┘                                               └─▶ waiters are woken

`write` returns only after its changes are on disk. A rejected change fails only its own writer.
"""

import time
from collections.abc import Callable, Sequence

import trio

from keeper.common.errors import LocalError
from keeper.transactions.ledger import (
    LOOKUP_INTERVAL_S,
    Change,
    LedgerTask,
    NonceReleased,
    Planned,
    StateChange,
    TransactionLedger,
)

_Write = tuple[Sequence[Change], trio.Event, list[LocalError]]


class GroupCommit:
    """Commits changes in groups and notifies waiters.

    Args:
        ledger: the ledger to write.
        clock: returns unix seconds, for each task's history.
    """

    def __init__(self, ledger: TransactionLedger, clock: Callable[[], float] = time.time) -> None:
        self._ledger, self._clock = ledger, clock
        self._gathered: list[_Write] = []
        self._work = trio.Event()
        self._limit = trio.CapacityLimiter(1)
        self._waiters: dict[bytes, trio.Event] = {}

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            await self._work.wait()
            self._work = trio.Event()
            batch, self._gathered = self._gathered, []
            await trio.to_thread.run_sync(self._commit, batch, limiter=self._limit)
            for changes, done, _ in batch:
                done.set()
                for change in changes:
                    if isinstance(change, StateChange | NonceReleased):
                        self._wake_waiters(change.key)

    def _commit(self, batch: Sequence[_Write]) -> None:
        now = int(self._clock())
        try:
            self._ledger.apply([change for changes, _, _ in batch for change in changes], now)
        except LocalError:
            for changes, _, errors in batch:
                try:
                    self._ledger.apply(changes, now)
                except LocalError as error:
                    errors.append(error)

    async def write(self, *changes: Change) -> None:
        """Return when the changes are on disk.

        Raises:
            LocalError: the ledger refuses them.
        """
        done, errors = trio.Event(), list[LocalError]()
        self._gathered.append((changes, done, errors))
        self._work.set()
        await done.wait()
        if errors:
            raise errors[0]

    async def task(self, key: bytes) -> LedgerTask | None:
        """Return a task as it is on disk."""
        return await trio.to_thread.run_sync(self._ledger.task, key)

    async def look(self, key: bytes) -> LedgerTask | None:
        """Return a task as it is on disk, and postpone its pruning."""
        task = await self.task(key)
        if (
            task is not None
            and not task.open
            and self._clock() - task.updated_at >= LOOKUP_INTERVAL_S
        ):
            await self.write(Planned(task.intent))
        return task

    async def until(self, key: bytes, holds: Callable[[LedgerTask], bool]) -> LedgerTask:
        """Return a task once it satisfies a predicate, which is checked after every change.

        Raises:
            LocalError: there is no such task.
        """
        while True:
            moved = self._waiters.setdefault(key, trio.Event())
            task = await self.task(key)
            if task is None or holds(task):
                self._wake_waiters(key)
                if task is None:
                    raise LocalError("no such task", where=key.hex())
                return task
            await moved.wait()

    def _wake_waiters(self, key: bytes) -> None:
        """Wake all waiters of a task, so that each checks its own predicate."""
        event = self._waiters.pop(key, None)
        if event is not None:
            event.set()
