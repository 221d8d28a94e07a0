"""Compute which withdrawals a vault can pay, and split a larger one into parts.

    limit     set by                    a payment above it
    lane      Breaker's token bucket    waits for the bucket; above the capacity, it is never paid
    outflow   Breaker, and the keepers  waits for the next window; above a whole window's share of
                                        the vault, it is never paid
    hourly    Vault                     waits in the vault's queue, and then meets the other two

The Breaker's window begins with the first deposit or payment after the last window. The keepers
measure the same outflow in windows whose start no chain shows, and stop all withdrawals of a token
if one is exceeded. A *part* is therefore sized so that it fits into a window with any start. The
keepers' windows omit the releases that the Breaker limits.

All contract versions have these limits. Amounts are in the token's smallest unit, and times are the
chain's timestamps. Every result assumes that nobody else deposits or withdraws meanwhile.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from keeper.common.units import ceil_div, ppm_ceil
from keeper.settings.waits import Waits

RESERVED_PPM = 100_000
"""The share of each window and of the lane that parts leave to small withdrawals."""
MIN_PART_PPM = 250_000
"""A part waits for more room if it would be smaller than this share of a full part."""
MAX_PARTS = 1_000
"""With the default limits, these take ten days, which is longer than an exit without keepers."""
HOUR_S = 3_600


@dataclass(frozen=True, slots=True)
class TokenBucket:
    """The result of `Breaker.lanes`. It held `tokens` at `paid_at`, the time of its last use."""

    capacity: int
    rate: int
    tokens: int
    paid_at: int

    def holds_at(self, amount: int) -> int:
        """Return the time from which it holds an amount that is within its capacity."""
        return self.paid_at + ceil_div(max(0, amount - self.tokens), self.rate)

    def after(self, amount: int, at: int) -> TokenBucket:
        """Return the bucket after a payment."""
        tokens = min(self.capacity, self.tokens + (at - self.paid_at) * self.rate)
        return replace(self, tokens=tokens - amount, paid_at=at)


@dataclass(frozen=True, slots=True)
class OutflowWindow:
    """The result of `Breaker.outflows`.

    Args:
        length_s, retained_ppm: the share of `before` that must be left throughout a window.
        threshold: a window that begins with a smaller holding has no limit.
        began, before: the start of the last window, and the vault's holding then.
        left: the vault's holding now.
        tripped_until: not 0 if the last window pays nothing more.
    """

    length_s: int
    retained_ppm: int
    threshold: int
    began: int
    before: int
    left: int
    tripped_until: int = 0

    @property
    def ends(self) -> int:
        """The first second after the last window."""
        return self.began + self.length_s

    def allowance(self, before: int) -> int:
        """Return the whole outflow of a window that begins with this holding."""
        return before if before < self.threshold else before - ppm_ceil(before, self.retained_ppm)

    def room(self, before: int) -> int:
        """Return how much can still leave in a window that began with this holding."""
        return max(0, self.left - before + self.allowance(before))

    def room_at(self, at: int) -> int:
        """Return the largest payment that the Breaker's window allows at a time."""
        if at >= self.ends:
            return self.room(self.left)
        return 0 if self.tripped_until else self.room(self.before)

    def after(self, amount: int, at: int) -> OutflowWindow:
        """Return the window after a payment."""
        if at >= self.ends:
            return replace(
                self, began=at, before=self.left, left=self.left - amount, tripped_until=0
            )
        return replace(self, left=self.left - amount)


@dataclass(frozen=True, slots=True)
class VaultLimits:
    """The limits of one token in one vault at the time `now`. None or 0 means no such limit.

    `queue_s` is the time that a payment above the `hourly` limit spends in the vault's queue.
    `is_stopped` means that the keepers or the governor have stopped withdrawals until further
    notice, which no result here counts.
    """

    now: int
    waits: Waits
    lane: TokenBucket | None = None
    outflow: OutflowWindow | None = None
    hourly: int = 0
    queue_s: int = 0
    is_stopped: bool = False


@dataclass(frozen=True, slots=True)
class PaidPart:
    """A payment of the withdrawal that is being split."""

    amount: int
    paid_at: int


@dataclass(frozen=True, slots=True)
class PlannedPart:
    """A request, and the expected time of its payment."""

    amount: int
    request_at: int
    paid_at: int


def largest_payment(limits: VaultLimits, wait_s: int) -> int | None:
    """Return the largest single payment at any time from `wait_s` on, or None without a limit."""
    bounds = [limits.lane.capacity] if limits.lane else []
    if window := limits.outflow:
        at_once = window.room_at(limits.now + wait_s)
        queued = window.room_at(limits.now + wait_s + limits.queue_s)
        unqueued = min(at_once, limits.hourly or at_once)
        bounds.append(max(unqueued, queued, window.room_at(window.ends)))
    return min(bounds, default=None)


def can_queue(limits: VaultLimits) -> bool:
    """Return whether the lane lets enough through for a release to exceed the hourly limit."""
    lane = limits.lane
    return bool(limits.hourly) and (
        lane is None or max(lane.capacity, lane.rate * HOUR_S) > limits.hourly
    )


def payable_at(limits: VaultLimits, amount: int, wait_s: int) -> int | None:
    """Return the first time from `wait_s` on at which the Breaker allows a payment, if any."""
    at = limits.now + wait_s
    if limits.lane:
        if amount > limits.lane.capacity:
            return None
        at = max(at, limits.lane.holds_at(amount))
    if not (window := limits.outflow):
        return at
    times = at, max(at, window.ends)
    return next((time for time in times if amount <= window.room_at(time)), None)


def next_part(limits: VaultLimits, wanted: int, paid: Sequence[PaidPart]) -> PlannedPart | None:
    """Return the next request of a withdrawal that lacks `wanted`, or None if nothing can leave."""
    rooms = _rooms(limits, wanted, paid)
    enough = max(1, min(wanted, ppm_ceil(rooms[-1][1], MIN_PART_PPM)))
    found = next(((at, min(wanted, room)) for at, room in rooms if room >= enough), None)
    if found is None:
        return None
    request_at, amount = found
    if lane := limits.lane:  # the bucket also fills while the request becomes final
        needed = amount + _reserve(lane.capacity, wanted, paid)
        request_at = max(request_at, lane.holds_at(needed) - limits.waits.early_deadline_s)
    paid_at = request_at + limits.waits.decision_s
    if limits.hourly and amount + _hourly_level(limits.hourly, paid, paid_at) > limits.hourly:
        paid_at += limits.queue_s
    return PlannedPart(amount, request_at, paid_at)


def schedule(limits: VaultLimits, amount: int, paid: Sequence[PaidPart] = ()) -> list[PlannedPart]:
    """Return the parts of an amount. Their sum is smaller if the limits never let all of it out."""
    parts, paid = list[PlannedPart](), list(paid)
    while amount and len(parts) < MAX_PARTS and (part := next_part(limits, amount, paid)):
        parts.append(part)
        paid.append(PaidPart(part.amount, part.paid_at))
        amount -= part.amount
        limits = replace(
            limits,
            now=part.paid_at,
            lane=limits.lane and limits.lane.after(part.amount, part.paid_at),
            outflow=limits.outflow and limits.outflow.after(part.amount, part.paid_at),
        )
    return parts


def _reserve(allowance: int, wanted: int, paid: Sequence[PaidPart]) -> int:
    """Return the share of an allowance that a withdrawal leaves, unless it fits into that share."""
    reserve = min(allowance - 1, ppm_ceil(allowance, RESERVED_PPM))
    return 0 if wanted <= reserve and not paid else max(0, reserve)


def _rooms(limits: VaultLimits, wanted: int, paid: Sequence[PaidPart]) -> list[tuple[int, int]]:
    """Return the largest part now, and at each later time at which an earlier outflow expires."""
    lane, window = limits.lane, limits.outflow
    bounds = [lane.capacity - _reserve(lane.capacity, wanted, paid)] if lane else []
    if window is None:
        return [(limits.now, min(bounds, default=wanted))]
    counted_until = window.ends
    if lane and not any(part.paid_at >= window.began for part in paid):
        # Others' outflow may be as recent as the lane's last use, and keepers still count it.
        counted_until = max(window.ends, min(lane.paid_at, window.ends) + window.length_s)
    recent = [part for part in paid if part.paid_at + window.length_s > limits.now]

    def room(at: int) -> int:
        if window.tripped_until and at < window.ends:
            return 0
        own = sum(part.amount for part in recent if part.paid_at + window.length_s > at)
        before = max(window.left + own, window.before if at < counted_until else 0)
        is_limited = before >= window.threshold
        reserve = _reserve(window.allowance(before), wanted, paid) if is_limited else 0
        return min([window.room(before) - reserve, *bounds])

    expiries = window.ends, counted_until, *(part.paid_at + window.length_s for part in recent)
    return [(at, room(at)) for at in sorted({max(limits.now, at) for at in (0, *expiries)})]


def _hourly_level(hourly: int, paid: Sequence[PaidPart], at: int) -> int:
    """Return how much of the vault's hourly limit the earlier parts still use at a time."""
    level = since = 0
    for part in (*paid, PaidPart(0, at)):
        level = max(0, level - hourly * (part.paid_at - since) // HOUR_S)
        level += part.amount if level + part.amount <= hourly else 0
        since = part.paid_at
    return level
