"""Hold the running guard's rescues in memory, and write them through to `guard.db`."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from decimal import Decimal
from functools import partial

import structlog
import trio

from keeper.common.errors import StoreBlockedError
from keeper.common.schedule import URGENT, Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK, Clock
from keeper.guard.history import DAY_S
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueState
from keeper.guard.store import GuardStore
from keeper.guard.stored_time import StoredTime

log = structlog.get_logger(__name__)

MAX_CLOSED = 1_000
"""Closed rescues that are kept, in addition to all that still count against a daily limit."""
ROUNDING_S = 2
"""A stored time and its instant may differ by this much without a step of the system clock."""
Blocking = Callable[[Callable[[], None]], Awaitable[None]]
"""Runs a function that waits for the disk."""


class RescueJournal:
    """All rescues by id, oldest first.

    If the disk is full, a rescue is kept in memory and written as soon as that is possible. The
    guard sends it anyway, because a liquidation costs more than a lost record. The exception is a
    withdrawal from an exchange, which `save_new` ends.
    """

    def __init__(
        self, store: GuardStore, blocking: Blocking = trio.to_thread.run_sync, clock: Clock = CLOCK
    ) -> None:
        self._store, self._run_blocking, self._clock = store, blocking, clock
        self.rescues = {rescue.id: rescue for rescue in store.rescues()}
        self._unsaved: dict[bytes, Rescue] = {}
        self._times: dict[bytes, dict[int, StoredTime]] = {}
        """By rescue id and stored time."""
        self._writing = trio.StrictFIFOLock()
        self.writes = Schedule(URGENT, clock)

    def open(self) -> list[Rescue]:
        """Return the rescues whose outcome is not final."""
        return [rescue for rescue in self.rescues.values() if rescue.state is RescueState.OPEN]

    def timeline(self) -> list[Rescue]:
        """Return all rescues, with times from which the present system time gives their ages.

        The ages are those of `StoredTime`. The stored records do not change.
        """
        now = self._clock.unix()
        return [self._on_clock(rescue, now) for rescue in self.rescues.values()]

    def begun_within(self, seconds: float) -> set[bytes]:
        """Return the ids of recent rescues, including those that a jump of the clock has aged."""
        return {
            rescue.id
            for rescue in self.rescues.values()
            if self._times_of(rescue)[0].certain_age_s < seconds
        }

    def _on_clock(self, rescue: Rescue, now: float) -> Rescue:
        began, ended = self._times_of(rescue)
        age_s = began.certain_age_s if rescue.state is RescueState.OPEN else began.age_s
        began_s, ended_s = round(now - age_s), rescue.ended_s and round(now - ended.age_s)
        if max(abs(began_s - rescue.began_s), rescue.ended_s - ended_s) <= ROUNDING_S:
            return rescue
        arrived_s = rescue.arrived_s and rescue.arrived_s + began_s - rescue.began_s
        return rescue.changed(began_s=began_s, arrived_s=arrived_s, ended_s=ended_s)

    def _times_of(self, rescue: Rescue) -> tuple[StoredTime, StoredTime]:
        """Return when a rescue began and ended. An open one has its beginning for both."""
        known, ended_s = self._times.setdefault(rescue.id, {}), rescue.ended_s or rescue.began_s
        for stored_s in (rescue.began_s, ended_s):
            if stored_s not in known:
                known[stored_s] = StoredTime(stored_s, self._clock)
        return known[rescue.began_s], known[ended_s]

    def changes(self, progress: Mapping[bytes, RescueProgress], now_s: int) -> list[Rescue]:
        """Return the rescues that a reading has changed. Those with a final outcome are closed."""
        changed = []
        for entry in progress.values():
            rescue = entry.rescue
            if entry.phase in (Phase.DONE, Phase.FAILED):
                state = RescueState.DONE if entry.phase is Phase.DONE else RescueState.FAILED
                state = RescueState.SUPERSEDED if entry.superseded else state
                rescue = rescue.ended(state, now_s, entry.detail)
            if rescue != self.rescues.get(rescue.id):
                changed.append(rescue)
        return changed

    async def save_fill_prices(self, prices: Mapping[str, Decimal], now_s: int) -> None:
        """Record the average prices of orders at an exchange, which are by client order id."""
        priced = [
            order.changed(fill_price=price)
            for order in (self.rescues.values() if prices else ())
            if (price := prices.get(order.id[:16].hex())) and price != order.fill_price
        ]
        if priced:
            await self.save(priced, now_s)

    async def save(self, rescues: Sequence[Rescue], now_s: int) -> None:
        """Record new or changed rescues, and write everything that is not on disk yet.

        Without any, a failed write is repeated only after its backoff. A reading waits for it.
        """
        for rescue in rescues:
            self.rescues[rescue.id] = self._unsaved[rescue.id] = rescue
            self._times_of(rescue)
        if not (rescues or (self._unsaved and self.writes.is_due())):
            return
        async with self._writing:
            batch, expired = list(self._unsaved.values()), self._expired(now_s)
            try:
                await self._run_blocking(partial(self._store.save, batch, expired))
            except StoreBlockedError as error:
                if not self.writes.failures:
                    log.warning("guard_not_stored", error=str(error))
                self.writes.fail(str(error))
                return
            self.writes.succeed()
            for rescue in batch:
                if self._unsaved.get(rescue.id) is rescue:
                    del self._unsaved[rescue.id]
            for rescue_id in expired:
                del self.rescues[rescue_id]
                self._times.pop(rescue_id, None)

    async def save_new(self, rescues: Sequence[Rescue], now_s: int) -> list[Rescue]:
        """Record rescues before they are sent, and return them with unstored withdrawals ended.

        Only its record limits a withdrawal, so a restart would repeat one that has none.
        """
        await self.save(rescues, now_s)
        result = f"nothing was withdrawn, because it could not be recorded: {self.writes.failure}"
        ended = [
            rescue.ended(RescueState.FAILED, now_s, result)
            for rescue in rescues
            if rescue.outgoing and rescue.id in self._unsaved
        ]
        if ended:
            await self.save(ended, now_s)
        return [self.rescues[rescue.id] for rescue in rescues]

    def store_unsaved(self) -> None:
        """Write the rescues that are only in memory, after the guard has closed its database.

        Raises:
            StoreBlockedError: the database still cannot be written.
        """
        if self._unsaved:
            with closing(Store(self._store.database.path)) as database:
                GuardStore(database).save(self._unsaved.values())
            self._unsaved.clear()

    def _expired(self, now_s: int) -> list[bytes]:
        """Return the oldest closed rescues beyond `MAX_CLOSED` that no daily limit depends on."""
        if len(self.rescues) <= MAX_CLOSED:
            return []
        closed = [
            rescue for rescue in self.rescues.values() if rescue.state is not RescueState.OPEN
        ]
        return [
            rescue.id
            for rescue in closed[:-MAX_CLOSED]
            if now_s - rescue.began_s >= DAY_S
            # A failed rescue matters only if its funds are being refunded or never arrived.
            or (rescue.state is not RescueState.DONE and not (rescue.returned or rescue.missing))
        ]
