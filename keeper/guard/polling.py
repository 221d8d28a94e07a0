"""Choose when the guard reads a venue next."""

import math
from collections.abc import Collection, Mapping, Sequence

import trio

from keeper.common.schedule import Backoff
from keeper.common.units import PPM, USD
from keeper.guard.port import Phase, RescueProgress, Reserve, VenueReading
from keeper.guard.protection import ProtectionState
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.status import AccountStatus

IDLE_S = 4.8
"""The time between two readings while no rescue is pending: 18,000 readings a day."""
BACKGROUND_IDLE_S = 12.0
"""The same for other people's accounts."""
AFTER_FAILURE = Backoff(2, IDLE_S, share=1 / 3)
"""A failed reading is billed too, so a long outage slows the readings of safe accounts."""
NEAR_PPM = 1_020_000
"""Below this multiple of its trigger, an account's reserves and quotes are refreshed more often."""
MIN_WOKEN_S = 1.0
"""The least time between two readings that `wake` causes."""
EARLY_READ_S, EARLY_READ_BURST = 6.0, 3
"""A token bucket for the readings that directly follow an order. They add about half to an
exchange's requests at most, which fits into Hyperliquid's rate limit."""
BLOCKED_S = 2.0
"""The least time between two readings while a rescue only waits for a transaction that is stuck.
The end of that wait starts a reading."""


class ReadTimer:
    """The wait between two readings of one venue, and the events that shorten it."""

    def __init__(self) -> None:
        self._started = self._bucket_full_at = -math.inf
        self._woken, self._waiting = trio.Event(), trio.CancelScope()

    def restart(self) -> None:
        """Record that a reading begins."""
        self._started = trio.current_time()
        self._woken, self._waiting = trio.Event(), trio.CancelScope()

    async def wait(self, interval_s: float) -> None:
        """Wait until the next reading. The interval counts from the start of the last one."""
        with self._waiting, trio.move_on_at(self._started + interval_s):
            await trio.sleep_until(self._started + MIN_WOKEN_S)
            await self._woken.wait()

    def wake(self, *, at_once: bool = False) -> None:
        """End the wait after `MIN_WOKEN_S`, or at once."""
        self._woken.set()
        if at_once:
            self._waiting.cancel()

    def note_sent(self, rescue: Rescue, progress: Mapping[bytes, RescueProgress]) -> None:
        """Shorten the wait if something waits for the reading after a rescue was sent."""
        if rescue.venue and rescue.method is RescueMethod.UNWIND:
            self._read_early()  # the hedge is open until a reading shows the fill
        elif is_blocked(rescue, progress):
            self.wake()

    def _read_early(self) -> None:
        """End the wait at once because of an order, unless that was done too often."""
        now = trio.current_time()
        if self._bucket_full_at - now <= (EARLY_READ_BURST - 1) * EARLY_READ_S:
            self._bucket_full_at = max(self._bucket_full_at, now) + EARLY_READ_S
            self._waiting.cancel()


def busy_interval_s(
    reading: VenueReading,
    busy: Sequence[AccountStatus],
    blocked: Collection[bytes],
    reserves: Mapping[str, Reserve],
) -> float:
    """Return the time until the next reading while some accounts need frequent ones.

    `blocked` are the keys of the accounts that have a stuck rescue.
    """
    funded = {key for key, reserve in reserves.items() if reserve.value >= USD}
    only_waits = all(
        status.account.key in blocked
        and status.planned is not None
        and not any(
            one.method is RescueMethod.TRANSFER and not one.unusable and one.reserve in funded
            for one in status.planned.sources
        )
        for status in busy
    )
    return reading.pause_s or min(max(reading.interval_s, BLOCKED_S * only_waits), IDLE_S)


def is_blocked(rescue: Rescue, progress: Mapping[bytes, RescueProgress]) -> bool:
    """Return whether a rescue's transaction on its loan's chain is stuck."""
    current = progress.get(rescue.id)
    is_local = bool(rescue.sends) and rescue.crossing is None
    return bool(is_local and current and current.blocked and current.phase is Phase.SENDING)


def shows_fill(reading: VenueReading) -> bool:
    """Return whether a reading reports an order as done, which happens once for each order."""
    return any(
        progress.phase is Phase.DONE and progress.rescue.method is RescueMethod.UNWIND
        for progress in reading.progress.values()
    )


def is_near_trigger(status: AccountStatus) -> bool:
    """Return whether an account may soon need a rescue."""
    planned, decision = status.planned, status.decision
    return bool(
        planned and decision and planned.state.health_ppm * PPM < decision.trigger_ppm * NEAR_PPM
    )


def is_rescuing(status: AccountStatus) -> bool:
    """Return whether a rescue is pending."""
    return status.protection.state is ProtectionState.RESCUING


def needs_every_block(status: AccountStatus) -> bool:
    """Return whether a rescue is pending, or an unwind (the last resort) may soon be due."""
    planned = status.planned
    if is_rescuing(status):
        return True
    # An account is endangered while its health factor is below its trigger.
    if planned is None or not status.protection.endangered:
        return False
    # An unwind starts below the health factor `unwind_below_ppm`, and restores `unwind_to_ppm`.
    health, rule = planned.state.health_ppm, planned.state.rule
    return any(
        health < (rule.unwind_below_ppm if source.unusable else rule.unwind_to_ppm)
        for source in planned.sources
        if source.method is RescueMethod.UNWIND
    )
