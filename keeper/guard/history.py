"""Derive pending actions, daily spending and backoff from an account's past rescues. No I/O.

Everything that left the keeper counts against the daily limit until it is known to be back or
unspent. A rescue whose progress is unknown counts as pending. One that reverted counts until that
is final, because a reorg can let it succeed. A retry shares its approval, so they count once.

The times of the rescues come from `RescueJournal.timeline`, which allows for steps of the clock.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from keeper.bridges.port import REFUND_S
from keeper.common.formatting import duration
from keeper.common.formulas.quantile import P95, quantile
from keeper.common.schedule import ROUTINE
from keeper.common.units import USD
from keeper.guard.port import FundingSource, Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.route.congestion import RETAINED_DELIVERIES

DAY_S = 86_400
MAX_LOST_RACES, RACE_WINDOW_S = 3, 60
"""More superseded rescues within this time count as failures: the keeper's readings must be old."""
SLOW_S = 180
"""A transfer that is expected to take longer is announced at once, since a crash is faster."""
FINISH_WITHIN_S = 3_600
"""How long after its last step the guard continues towards the target. Later, funds that are
deposited stay in the reserve until the account passes its trigger again."""
REFUND_PAUSE_S, MAX_REFUNDS = 120, 3
"""An endangered account without another route tries a route again this long after the start of a
refunded transfer. The number of refunds in a row is bounded, since each ties up funds for hours."""
LATE_FACTOR, MIN_LATE_S, MAX_LATE_S = 3, 15, 20
"""A transfer is overdue after three times its expected time. A repayment or an unwind is overdue
after 15 to 20 s, or its expected time if that is longer."""
FAILURE_GAP_S = 60
"""Failed rescues that are at most this far apart count as attempts at the same danger."""


@dataclass(frozen=True, slots=True)
class Usage:
    """The effect of an account's earlier rescues on the next decision; values are µUSD.

    Args:
        acting: a repayment or an unwind is pending.
        incoming: transfers that are on their way and not overdue.
        incoming_repayment: the part of `incoming` that repays the debt on arrival.
        spent: repayments and fees of the last 24 hours, and all funds that are still in transit.
        unused: funds that arrived in the last 24 hours and were not repaid. They can pay for a
            repayment, and they count against further transfers.
        pending: the pending rescue with the earliest deadline.
        unfinished: the last step, if it left the account short of its target.
        retries: by source id, the approval that a retry would spend, if any, and the part of
            `spent` whose place the retry takes.
        failed: the recent rescues that have failed in a row, oldest first.
    """

    acting: bool = False
    incoming: int = 0
    incoming_repayment: int = 0
    spent: int = 0
    unused: int = 0
    pending: Rescue | None = None
    unfinished: Rescue | None = None
    retries: Mapping[str, tuple[bytes, int]] = field(default_factory=dict)
    failed: tuple[Rescue, ...] = ()


def due_s(rescue: Rescue) -> int:
    """Return the time after which a pending rescue is overdue."""
    allowed = max(LATE_FACTOR * rescue.seconds, MIN_LATE_S)
    if rescue.method is not RescueMethod.TRANSFER:
        allowed = max(min(allowed, MAX_LATE_S), rescue.seconds)
    return rescue.began_s + allowed


def phase_of(rescue: Rescue, progress: Mapping[bytes, RescueProgress]) -> Phase:
    """Return the phase of any rescue, open or closed."""
    if rescue.state is not RescueState.OPEN:
        return Phase.DONE if rescue.state is RescueState.DONE else Phase.FAILED
    rescue_progress = progress.get(rescue.id)
    return Phase.SENDING if rescue_progress is None else rescue_progress.phase


def reversible(rescues: Iterable[Rescue], progress: Mapping[bytes, RescueProgress]) -> list[Rescue]:
    """Return the repayments and sales that were mined, and whose outcome a reorg can change."""
    return [
        rescue
        for rescue in rescues
        if rescue.method is not RescueMethod.TRANSFER
        and phase_of(rescue, progress) in (Phase.APPLIED, Phase.REVERTED)
    ]


def usage_of(
    rescues: Sequence[Rescue], progress: Mapping[bytes, RescueProgress], now_s: int
) -> Usage:
    """Sum up the rescues of one account."""
    acting, pending, last = False, None, None
    incoming = incoming_repayment = spent = repaid = arrived = 0
    reverted: dict[bytes, Rescue] = {}  # by approval, the largest
    moved: dict[bytes, int] = {}
    retries: dict[str, tuple[bytes, int]] = {}
    for rescue in rescues:
        phase = phase_of(rescue, progress)
        is_pending = phase in (Phase.SENDING, Phase.IN_TRANSIT)
        recent = now_s - rescue.began_s < DAY_S or rescue.state is RescueState.OPEN
        if (phase is Phase.FAILED and not rescue.missing) or rescue.outgoing or not recent:
            continue
        if phase is Phase.REVERTED and progress[rescue.id].settled:
            continue
        if phase is Phase.REVERTED and rescue.approval:
            largest = reverted.get(rescue.approval, rescue)
            reverted[rescue.approval] = max(largest, rescue, key=_outflow)
            continue
        if phase is Phase.REVERTED and rescue.order and _excludes_retry(rescue):
            retries[rescue.source] = b"", rescue.amount
        moved[rescue.approval] = moved.get(rescue.approval, 0) + _outflow(rescue)
        if is_pending and (pending is None or due_s(rescue) < due_s(pending)):
            pending = rescue
        if rescue.method is not RescueMethod.UNWIND:
            last = rescue
        if rescue.method is not RescueMethod.TRANSFER:
            acting |= is_pending
            repaid += rescue.amount if rescue.method is RescueMethod.REPAY else 0
            continue
        if is_pending and now_s <= due_s(rescue):
            incoming += rescue.amount
            incoming_repayment += rescue.amount if rescue.repays_on_arrival else 0
        spent += rescue.fee
        delivered = phase in (Phase.APPLIED, Phase.DONE) and not rescue.missing
        if delivered and not rescue.repays_on_arrival:
            # An order's own limits bound what reaches its owner's wallet, where another loan or
            # another keeper may have spent it.
            arrived += 0 if rescue.order and rescue.crossing else rescue.amount
        else:
            spent += rescue.amount
    unused = max(arrived - repaid, 0)
    unfinished = last if last is not None and _is_unfinished(last, now_s) else None
    spent += repaid
    spent += sum(max(_outflow(one) - moved.get(key, 0), 0) for key, one in reverted.items())
    retries |= {
        rescue.source: (key, _outflow(rescue))
        for key, rescue in reverted.items()
        if progress[rescue.id].retryable and key not in moved
    }
    return Usage(
        acting, incoming, incoming_repayment, spent, unused, pending, unfinished, retries,
        _failed_in_a_row(rescues, progress, now_s),
    )  # fmt: skip


def _failed_in_a_row(
    rescues: Sequence[Rescue], progress: Mapping[bytes, RescueProgress], now_s: int
) -> tuple[Rescue, ...]:
    failed: list[Rescue] = []
    for rescue in reversed(rescues):
        phase, next_s = phase_of(rescue, progress), failed[-1].began_s if failed else now_s
        if phase is Phase.SENDING or rescue.outgoing:
            continue
        has_failed = phase is Phase.REVERTED or rescue.state is RescueState.FAILED
        if not has_failed or next_s - (rescue.ended_s or rescue.began_s) > FAILURE_GAP_S:
            break
        failed.append(rescue)
    return tuple(reversed(failed))


def _outflow(rescue: Rescue) -> int:
    return rescue.amount + rescue.fee


def _excludes_retry(rescue: Rescue) -> bool:
    """Return whether an order's repayment, if a reorg lets it succeed, makes its retry revert."""
    return rescue.method is RescueMethod.REPAY and not rescue.partial


def _is_unfinished(last: Rescue, now_s: int) -> bool:
    recent = last.state is RescueState.OPEN or now_s - last.ended_s < FINISH_WITHIN_S
    return last.partial and recent


def failure_of(rescue: Rescue, progress: Mapping[bytes, RescueProgress]) -> str:
    """Return why a rescue failed, also before that is final."""
    detail = progress[rescue.id].detail if rescue.id in progress else ""
    return rescue.result or detail or "the transaction reverted"


def paused_sources(
    rescues: Sequence[Rescue], progress: Mapping[bytes, RescueProgress], now_s: int
) -> dict[str, str]:
    """Return the sources that failed recently for one account, by id, with the reason."""
    failures: dict[str, tuple[int, Rescue]] = {}
    lost_races = 0
    for rescue in rescues:
        phase = phase_of(rescue, progress)
        is_lost = rescue.state is RescueState.SUPERSEDED
        lost_races += is_lost and now_s - rescue.began_s < RACE_WINDOW_S
        if rescue.state is RescueState.RECORDED or (is_lost and lost_races <= MAX_LOST_RACES):
            continue
        if phase in (Phase.FAILED, Phase.REVERTED):
            failures[rescue.source] = failures.get(rescue.source, (0, rescue))[0] + 1, rescue
        elif phase in (Phase.APPLIED, Phase.DONE):
            failures.pop(rescue.source, None)
    paused = {}
    for source, (count, last) in failures.items():
        # A failure that was noticed late, such as after a rate limit, has had part of its pause.
        failed_s = min(last.ended_s, due_s(last)) or last.began_s + min(last.seconds, MIN_LATE_S)
        if now_s < failed_s + ROUTINE.pause_s(count):
            cause = failure_of(last, progress)
            paused[source] = f"attempt {count} failed ({cause}); the guard will try again"
    return paused


@dataclass(frozen=True, slots=True)
class RouteHealth:
    """The state of the bridge routes, by source id, as the transfers of all accounts show it.

    Args:
        blocked: why a route gets no more funds.
        seconds: the 95th percentile of the time that its transfers took.
        last_resort: the blocked routes that an endangered account may use if it has no other.
    """

    blocked: Mapping[str, str]
    seconds: Mapping[str, int]
    last_resort: frozenset[str]

    def obstacles(
        self, sources: Sequence[FundingSource], reserves: Mapping[str, int], missing: int
    ) -> Mapping[str, str]:
        """Return `blocked` for an account that lacks `missing` µUSD to be above its trigger.

        `reserves` are µUSD by id. Another route counts only if its funds are enough for that.
        """
        if not (missing and self.last_resort) or any(
            source.method is RescueMethod.TRANSFER
            and not (source.unusable or source.id in self.blocked)
            and min(reserves.get(source.reserve, 0), source.capacity)
            >= max(USD, source.minimum, missing)
            for source in sources
        ):
            return self.blocked
        return {route: why for route, why in self.blocked.items() if route not in self.last_resort}


def route_health(
    rescues: Iterable[Rescue], progress: Mapping[bytes, RescueProgress], now_s: int
) -> RouteHealth:
    """Find the routes that are overdue, refund transfers or lose them, and their observed times."""
    blocked: dict[str, str] = {}
    times: dict[str, list[int]] = {}
    refund_ages: dict[str, list[int]] = {}
    for rescue in rescues:
        if rescue.method is not RescueMethod.TRANSFER or rescue.outgoing:
            continue
        age = now_s - rescue.began_s
        if rescue.arrived_s and age < DAY_S:
            times.setdefault(rescue.source, []).append(rescue.arrived_s - rescue.began_s)
        if rescue.missing and age < DAY_S:
            cause = "a delivered transfer did not raise the keeper's balance"
            blocked[rescue.source] = (
                f"a transfer failed: {rescue.result}" if rescue.venue else cause
            )
        elif rescue.returned and age < REFUND_S:
            refund_ages.setdefault(rescue.source, []).append(age)
        elif rescue.delivered and phase_of(rescue, progress) in (Phase.APPLIED, Phase.DONE):
            refund_ages.pop(rescue.source, None)
        elif phase_of(rescue, progress) in (Phase.SENDING, Phase.IN_TRANSIT) and now_s > due_s(
            rescue
        ):
            rescue_progress = progress.get(rescue.id)
            cause = (
                f" ({rescue_progress.detail})" if rescue_progress and rescue_progress.detail else ""
            )
            blocked[rescue.source] = f"a transfer has not arrived after {duration(age)}{cause}"
    seconds = {source: quantile(seen[-RETAINED_DELIVERIES:], P95) for source, seen in times.items()}
    last_resort = frozenset(
        source
        for source, ages in refund_ages.items()
        if source not in blocked and len(ages) < MAX_REFUNDS and min(ages) >= REFUND_PAUSE_S
    )
    refunded = dict.fromkeys(refund_ages, "a transfer was not delivered and is being refunded")
    return RouteHealth(refunded | blocked, seconds, last_resort)
