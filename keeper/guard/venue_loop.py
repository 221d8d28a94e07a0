"""Read one venue, plan, and store and send the rescues of its accounts, round after round.

If the mode does not let it send an account's rescues (permits.py), the guard records what it would
have done, once each time the account passes its trigger.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

import structlog
import trio

from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule, keep_running
from keeper.guard import polling
from keeper.guard.account_record import READ_TIMEOUT_S, AccountRecord, VenueFeed
from keeper.guard.drafts import draft_of, in_batches
from keeper.guard.history import reversible
from keeper.guard.planner import Action, has_reached
from keeper.guard.port import GuardedVenue, Phase, RescueProgress, VenueDirectory, VenueReading
from keeper.guard.rescue import Rescue, RescueState
from keeper.guard.state import GuardState
from keeper.guard.status import AccountStatus, GuardMetrics
from keeper.transactions.request import Mode

log = structlog.get_logger(__name__)

EMPTY_S = 1.0
"""The time between two rounds of a venue without accounts and rescues. They make no request."""


class VenueLoop:
    """One venue and its accounts.

    Args:
        venue, venues: the venue, and the directory that assigns rescues to it.
        state, metrics, mode: the guard's.
        wake: makes the guard read the venue with a name, at once or soon.
        background: the accounts are other people's, so they are read less often.
    """

    def __init__(
        self,
        venue: GuardedVenue,
        venues: VenueDirectory,
        state: GuardState,
        metrics: GuardMetrics,
        mode: Mode,
        wake: Callable[..., None],
        *,
        background: bool,
    ) -> None:
        self.venue, self._venues, self._state, self._metrics = venue, venues, state, metrics
        self._mode, self._wake_other, self._background = mode, wake, background
        self._journal, self._clock = state.journal, state.clock
        self.feed, self.is_running, self._is_urgent = VenueFeed(), False, False
        self.records: list[AccountRecord] = []
        self.rounds = Schedule(polling.AFTER_FAILURE, self._clock)
        self._timer, self._executing = polling.ReadTimer(), dict[bytes, trio.CancelScope]()
        self._lock = trio.Lock()
        """Held from the start of a reading until the guard has acted on it, because a venue keeps
        state between the requests of one reading, and between a reading and `prepare`."""

    def wake(self, *, at_once: bool) -> None:
        """Read soon. `at_once` waives the least time between two readings, unless one runs."""
        self._timer.wake(at_once=at_once and not self._lock.locked())

    async def run(self) -> None:
        """Repeat the round until cancelled. A failure affects only this venue's accounts."""
        rounds = self.rounds

        async def wait(pause_s: float) -> None:
            is_hurried = rounds.failures and (self._is_urgent or self._has_dependents())
            await self._timer.wait(polling.AFTER_FAILURE.first_s if is_hurried else pause_s)

        async with trio.open_nursery() as nursery:
            step = partial(self._round, nursery)
            await keep_running("reading", step, rounds, wait, event="guard_waits")

    def _has_dependents(self) -> bool:
        return any(self._state.planner.has_dependents(one.account.key) for one in self.records)

    async def inspect(self) -> None:
        """Read once, and send nothing. Only a running guard stores progress."""
        with suppress(RemoteFault, ValueError, trio.TooSlowError), self._reporting_failure():
            async with self._lock:
                reading = await self._read(self._open_rescues())
                if self.is_running:  # a venue reports the end of a rescue only once
                    await self._record(reading)

    @contextmanager
    def _reporting_failure(self) -> Iterator[None]:
        """Make an error the cause that the accounts' statuses show."""
        try:
            yield
        except Exception as error:
            self.feed.failure = error
            self._metrics.update(self._statuses())
            raise

    def _statuses(self) -> list[AccountStatus]:
        return [self._state.status(record) for record in self.records]

    def _open_rescues(self) -> list[Rescue]:
        return [one for one in self._journal.open() if self._venues.for_rescue(one) is self.venue]

    async def _round(self, nursery: trio.Nursery) -> float:
        """Read the venue and act on it; return the time until its next reading."""
        self._timer.restart()
        with self._reporting_failure():
            async with self._lock:
                rescues = self._open_rescues()
                if not self.records and not rescues:
                    return EMPTY_S
                for rescue in rescues:
                    self._execute(rescue, nursery)
                reading = await self._read(rescues)
                try:
                    await self._record(reading)
                    await self._act(reading, nursery)
                except Exception as error:
                    self.feed.actions.fail(str(error) or type(error).__name__)
                    raise
                self.feed.actions.succeed()
                statuses = self._statuses()
                await self._end_finished_rescues(statuses)
                self._metrics.update(statuses)
                self._is_urgent = any(map(polling.is_near_trigger, statuses))
                return self._interval_s(reading, statuses)

    async def _read(self, rescues: Sequence[Rescue]) -> VenueReading:
        accounts = [record.account for record in self.records]
        with trio.fail_after(READ_TIMEOUT_S):
            reading = await self.venue.read(accounts, rescues, urgent=self._is_urgent)
        self._state.observe(self.feed, reading)
        return reading

    async def _record(self, reading: VenueReading) -> None:
        """Store what a reading shows about open rescues, and close those that are final."""
        now_s = self._clock.unix_s()
        changed = self._journal.changes(reading.progress, now_s)
        for rescue in changed:
            if rescue.state is not RescueState.OPEN:
                self._close(rescue)
        await self._journal.save(changed, now_s)
        await self._journal.save_fill_prices(reading.fill_prices, now_s)

    def _close(self, rescue: Rescue) -> None:
        self._state.progress.pop(rescue.id, None)
        if (scope := self._executing.pop(rescue.id, None)) is not None:
            scope.cancel()
        self._metrics.rescues.labels(rescue.method.value, rescue.state.value).inc()
        write = log.warning if rescue.state is RescueState.FAILED else log.info
        write(
            "guard_rescue", rescue=rescue.id.hex(), way=rescue.method.value,
            end=rescue.state.value, said=rescue.result,
        )  # fmt: skip

    async def _act(self, reading: VenueReading, nursery: trio.Nursery) -> None:
        self._plan(reading)
        # Another venue's task may plan again at any await, but only these accounts are verified.
        acting = self._accounts_with_actions(reading)
        if await self._finds_reorg(acting):
            self._plan(reading)
        for batch in in_batches(acting):
            await self._start_rescues(batch, nursery)
        await self._state.planner.save()

    def _plan(self, reading: VenueReading) -> None:
        """Plan, and wake the other venues at which this reading has made an action due."""
        for account in self._state.plan(reading):
            if account.key not in reading.accounts:
                self._wake_other(account.venue, at_once=polling.shows_fill(reading))

    def _accounts_with_actions(self, reading: VenueReading) -> list[AccountRecord]:
        acting = []
        for key, entry in reading.accounts.items():
            record = self._state.records.get(key)
            if record is None or record.decision is None or isinstance(entry, str):
                continue
            if record.decision.actions:
                acting.append(record)
            elif entry.state.health_ppm >= record.decision.trigger_ppm:
                record.recorded.clear()
        return acting

    async def _finds_reorg(self, acting: Sequence[AccountRecord]) -> bool:
        """Before an account is rescued again, verify the outcomes of its earlier rescues.

        After a reorg, a transaction is mined again and can succeed, even if it reverted before.
        """
        keys, progress = {record.account.key for record in acting}, self._state.progress
        own = (one for one in (self._journal.open() if keys else ()) if one.account in keys)
        earlier = reversible(own, progress)
        confirmed = await self.venue.confirm(earlier) if earlier else set()
        undone = [rescue for rescue in earlier if rescue.id not in confirmed]
        for rescue in undone:
            progress[rescue.id] = RescueProgress(rescue, Phase.SENDING, detail="undone by a reorg")
        return bool(undone)

    async def _start_rescues(
        self, batch: Sequence[tuple[AccountRecord, Action]], nursery: trio.Nursery
    ) -> None:
        """Prepare rescues, store them, and then send them; the lowest health factor goes first."""
        now_s, drafts = self._clock.unix_s(), []
        for record, action in batch:
            if action.source.method not in record.recorded:
                drafts.append(draft_of(self._state.status(record), action, now_s))
                record.recorded |= set() if self._state.sends(record) else {action.source.method}
        if not drafts:
            return
        drafts.sort(key=lambda draft: draft.health_ppm)
        for rescue in await self._journal.save_new(await self._prepared(drafts, now_s), now_s):
            current = self._state.records.get(rescue.account)
            owner = "0x" + current.account.owner.hex() if current else ""
            log.info("guard", account=owner, mode=self._mode.value, why=rescue.why)
            if rescue.state is RescueState.OPEN:
                self._execute(rescue, nursery)
            elif rescue.state is not RescueState.RECORDED:
                self._close(rescue)
            if rescue.state is RescueState.SUPERSEDED:  # the next reading shows what came first
                self._timer.wake()

    def _sends(self, account: bytes) -> bool:
        record = self._state.records.get(account)
        return record is not None and self._state.sends(record)

    async def _prepared(self, drafts: Sequence[Rescue], now_s: int) -> list[Rescue]:
        sent = [draft for draft in drafts if self._sends(draft.account)]
        unsent = f"mode {self._mode.value}: nothing was sent"
        recorded = [d.ended(RescueState.RECORDED, now_s, unsent) for d in drafts if d not in sent]
        results = await self.venue.prepare(sent) if sent else ()
        return recorded + [
            draft.ended(RescueState.FAILED, now_s, result) if isinstance(result, str) else result
            for draft, result in zip(sent, results, strict=True)
            if result is not None
        ]

    def _execute(self, rescue: Rescue, nursery: trio.Nursery) -> None:
        """Start the trio task that executes an open rescue, unless it has one."""
        if rescue.id in self._executing:
            return
        scope = self._executing[rescue.id] = trio.CancelScope()

        async def drive() -> None:
            with scope:
                try:
                    await self.venue.execute(rescue)
                    self._timer.note_sent(rescue, self._state.progress)
                except Exception as error:  # noqa: BLE001 the next round starts it again
                    log.warning("guard_waits", rescue=rescue.id.hex(), error=str(error))
                    if not isinstance(error, RemoteFault):  # such as a full disk, which lasts
                        await trio.sleep(polling.IDLE_S)
                    self._executing.pop(rescue.id, None)

        nursery.start_soon(drive)

    async def _end_finished_rescues(self, statuses: Sequence[AccountStatus]) -> None:
        """Record that accounts are at their target, so that they wait for the trigger again."""
        finished = [
            self._journal.rescues[last.id].changed(partial=False)
            for status in statuses
            if status.planned
            and status.decision
            and (last := status.planned.usage.unfinished)
            and has_reached(status.planned.state, status.decision.target_ppm)
        ]
        if finished:
            await self._journal.save(finished, self._clock.unix_s())

    def _interval_s(self, reading: VenueReading, statuses: Sequence[AccountStatus]) -> float:
        is_busy = polling.is_rescuing if self._background else polling.needs_every_block
        busy = [
            status for status in statuses if is_busy(status) and self._sends(status.account.key)
        ]
        if not busy:
            idle_s = polling.BACKGROUND_IDLE_S if self._background else polling.IDLE_S
            return reading.pause_s or idle_s
        progress = self._state.progress
        blocked = {one.account for one in self._journal.open() if polling.is_blocked(one, progress)}
        reserves = self._state.reserves() if blocked else {}
        return polling.busy_interval_s(reading, busy, blocked, reserves)
