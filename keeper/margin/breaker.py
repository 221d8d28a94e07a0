"""Circuit breakers: their trip conditions, the actions they restrict, and when they reset.

    agreed readings ──▶ next_board(board, readings, now) ──▶ Board of trips ──▶ levels_on_chain

The board is the set of tripped breakers. It is part of the replicated state, so every keeper
derives the same one, and `Breaker.vy` enforces it. Each action has a level: 0 closed (allowed),
1 throttled, 2 stopped, 3 cursed. A curse halts a chain that reverted a final block. If trips
overlap, the strictest level applies. Only a curse stops traders from reducing their positions.

The cascade multiplier is the further price fall that liquidations cause, per unit of fall
(stress.py). `hold_s` and `negative_gate_blocks` are durations that governance sets.
`bad_debt_begin` and `outflow_begin` are the bad debt and the vault's balance below which the
rules ignore them. `insurance_ppm` is the limit on bad debt, as a share of the insurance fund.

    rule       trips when                                      resets when
    oracle     a price is ≤ 0, stale, far from its 5-minute    readings are normal for hold_s
               mean, or uncertain
    feed       a feed disagrees, or governance excluded it     it has agreed for hold_s
    state_age  the agreed state of a chain is stale            it is fresh for hold_s
    curse      a chain violated its finality                   a quorum lifts it
    negative   traders owe more than insurance can pay         negative_gate_blocks have passed
    cascade    insurance covers too little of a simulated      readings are normal for hold_s
               fall's bad debt
    outflow    too much of an asset left within a time window  the window has passed
    exposure   too much value depends on one bridge class      it is within the cap for hold_s
    pause      the governor paused                             it resumes, or after six hours
    members    a quorum of members paused                      they withdraw their approvals

Before contract version 7, the governor lifts a curse. Its pause has no end there, and also stops
liquidations, until a grace period after it.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from functools import lru_cache

from keeper.common.units import PPM, ChainId, symbol, symbol_text
from keeper.margin.readings import (
    AgeReading,
    CascadeReading,
    ClockReading,
    CurseLifted,
    ExposureReading,
    FeedReading,
    FinalityBroken,
    OracleReading,
    OutflowReading,
    QuorumPause,
    Reading,
    ScopePaused,
    ScopeUnpaused,
    Shortfall,
    TimedPause,
)
from keeper.settings.parameters import BreakerParameters, BridgeClass

GLOBAL_SCOPE = bytes(32)
NO_END = 0


class RestrictedAction(IntEnum):
    """The actions that a breaker can restrict, numbered as in the `BreakerChange` leaf."""

    OPEN = 0
    INCREASE = 1
    WITHDRAW = 2
    REDUCE = 3
    LIQUIDATE = 4
    SIGN = 5  # the committee's decisions that rely on the chain's data; only a curse stops them


class BreakerLevel(IntEnum):
    """How strongly an action is restricted."""

    CLOSED = 0
    SLOW = 1
    STOP = 2
    CURSED = 3


class TripRule(StrEnum):
    """The breakers."""

    ORACLE = "oracle"
    STATE_AGE = "state_age"
    CURSE = "curse"
    NEGATIVE = "negative"
    CASCADE = "cascade"
    OUTFLOW = "outflow"
    EXPOSURE = "exposure"
    PAUSE = "pause"
    FEED = "feed"
    MEMBERS = "members"


ActionLevels = tuple[tuple[RestrictedAction, BreakerLevel], ...]
_NO_NEW_EXPOSURE = (
    (RestrictedAction.OPEN, BreakerLevel.STOP),
    (RestrictedAction.INCREASE, BreakerLevel.STOP),
)
REDUCE_ONLY: ActionLevels = (*_NO_NEW_EXPOSURE, (RestrictedAction.WITHDRAW, BreakerLevel.STOP))
LEVELS_BY_RULE: dict[TripRule, ActionLevels] = {
    TripRule.ORACLE: REDUCE_ONLY,
    TripRule.FEED: _NO_NEW_EXPOSURE,
    TripRule.STATE_AGE: REDUCE_ONLY,
    TripRule.CURSE: tuple((action, BreakerLevel.CURSED) for action in RestrictedAction),
    TripRule.NEGATIVE: ((RestrictedAction.WITHDRAW, BreakerLevel.STOP),),
    TripRule.CASCADE: (
        (RestrictedAction.OPEN, BreakerLevel.SLOW),
        (RestrictedAction.INCREASE, BreakerLevel.SLOW),
    ),
    TripRule.OUTFLOW: ((RestrictedAction.WITHDRAW, BreakerLevel.STOP),),
    TripRule.EXPOSURE: _NO_NEW_EXPOSURE,
    TripRule.PAUSE: REDUCE_ONLY,
    TripRule.MEMBERS: REDUCE_ONLY,
}
NO_PRICE: ActionLevels = (*REDUCE_ONLY, (RestrictedAction.LIQUIDATE, BreakerLevel.STOP))
GRACE_LEVELS: ActionLevels = ((RestrictedAction.LIQUIDATE, BreakerLevel.STOP),)
ENDLESS_PAUSE: ActionLevels = (*REDUCE_ONLY, *GRACE_LEVELS)
"""The levels of a pause before contract version 7."""
WITH_HYSTERESIS = frozenset(
    {TripRule.ORACLE, TripRule.FEED, TripRule.STATE_AGE, TripRule.CASCADE, TripRule.EXPOSURE}
)
"""Rules with hysteresis: they reset only after `hold_s` of normal readings, to avoid flapping."""

DESCRIPTIONS: dict[TripRule, str] = {
    TripRule.ORACLE: "a price is missing, old, far from its 5-minute mean, or uncertain",
    TripRule.FEED: "a feed disagrees with its asset's other feeds, or governance has excluded it",
    TripRule.STATE_AGE: "the agreed state of a chain is stale, so its recent activity is unknown",
    TripRule.CURSE: "a chain violated its finality, so its data cannot be trusted",
    TripRule.NEGATIVE: (
        "traders owe more than insurance can pay, so withdrawals would shift the loss to others"
    ),
    TripRule.CASCADE: "a simulated fall would leave more bad debt than insurance covers",
    TripRule.OUTFLOW: "an asset's net outflow from a venue exceeds the limit",
    TripRule.EXPOSURE: "too much value depends on one class of bridge",
    TripRule.PAUSE: "the governor has paused",
    TripRule.MEMBERS: "a quorum of members has paused",
}
RESET_CONDITIONS: dict[TripRule, str] = {
    TripRule.ORACLE: "when readings have been within every limit for hold_s",
    TripRule.FEED: "when the feed is not excluded, and has agreed with the others for hold_s",
    TripRule.STATE_AGE: "when the agreed state has been within the age limit for hold_s",
    TripRule.CURSE: "when a quorum lifts it (before contract version 7, the governor)",
    TripRule.NEGATIVE: "when negative_gate_blocks have passed without such a debt",
    TripRule.CASCADE: "when its readings have been below their limits for hold_s",
    TripRule.OUTFLOW: "when the window has passed",
    TripRule.EXPOSURE: "when the share has been at or below the cap for hold_s",
    TripRule.PAUSE: (
        "when the governor resumes, or after six hours. Before contract version 7, a pause has no"
        " end and also stops liquidations"
    ),
    TripRule.MEMBERS: "when fewer than a third of the members still approve the pause",
}


@dataclass(frozen=True, slots=True)
class Trip:
    """One tripped breaker.

    Args:
        scope: the 32-byte ID of its subject; zero means everywhere. A `feed_scope` is longer.
        grades: the level of each action that it restricts.
        since: the agreed time of the trip, in seconds.
        until: the agreed time or block at which it expires, or 0 for never. For a rule in
            `WITH_HYSTERESIS`, the earliest time at which it can reset.
        why: an explanation for the operator, with the values.
    """

    rule: TripRule
    scope: bytes
    grades: ActionLevels
    since: int
    until: int
    why: str

    @property
    def key(self) -> tuple[str, bytes]:
        """The key that identifies the trip on a board."""
        return (self.rule.value, self.scope)


Board = tuple[Trip, ...]
"""Trips in key order, one per (rule, scope)."""


@lru_cache(maxsize=256)
def chain_scope(chain: ChainId) -> bytes:
    """Return the scope of a chain."""
    return symbol(f"chain:{chain}")


def class_scope(bridge_class: int) -> bytes:
    """Return the scope of a bridge class."""
    return symbol(f"class:{bridge_class}")


def feed_scope(chain: ChainId, market: bytes) -> bytes:
    """Return the scope of a chain's feed. Only that chain is restricted, in the market's scope."""
    return b"feed:%d:%b" % (chain, market)


def feed_of(scope: bytes) -> tuple[ChainId, bytes]:
    """Return the chain and the market of a `feed_scope`."""
    _, chain, market = scope.split(b":", 2)
    return ChainId(int(chain)), market


def scope_text(scope: bytes) -> str:
    """Format a scope for display."""
    if scope == GLOBAL_SCOPE:
        return "everywhere"
    try:
        return symbol_text(scope)
    except UnicodeDecodeError:
        return scope.hex()


# --- updates --------------------------------------------------------------------------------------


def next_board(
    board: Board, readings: Iterable[Reading], now: int, parameters: BreakerParameters
) -> Board:
    """Return the board after one tick's readings.

    A reading trips or resets only its own rule and scope. A trip without a reading remains until it
    expires. A rule in `WITH_HYSTERESIS` resets after `hold_s` of normal readings. A repeated trip
    keeps its original `since`.

    Args:
        board: the board of the previous tick.
        readings: the agreed readings, in the agreed order.
        now: the agreed time, in seconds.
        parameters: the epoch's limits.
    """
    state = {trip.key: trip for trip in board if not _expired(trip, now)}
    for reading in readings:
        for rule, scope, trip in _evaluate(reading, state, now, parameters):
            key = (rule.value, scope)
            existing = state.get(key)
            if trip is None:
                if existing is None or rule not in WITH_HYSTERESIS or now >= existing.until:
                    state.pop(key, None)
            elif existing is not None and existing.grades == trip.grades:
                since = existing.since
                state[key] = Trip(rule, scope, trip.grades, since, trip.until, trip.why)
            else:
                state[key] = trip
    return tuple(state[key] for key in sorted(state))


def _expired(trip: Trip, now: int) -> bool:
    timed = trip.rule in (TripRule.OUTFLOW, TripRule.PAUSE)
    return timed and trip.until != NO_END and now >= trip.until


TripUpdate = tuple[TripRule, bytes, Trip | None]
TripMaker = Callable[[TripRule, bytes, str], TripUpdate]


def _evaluate(
    reading: Reading, state: dict[tuple[str, bytes], Trip], now: int, limits: BreakerParameters
) -> Sequence[TripUpdate]:
    """Return the effects of a reading as (rule, scope, trip), where None means a reset."""

    def trip(
        rule: TripRule,
        scope: bytes,
        reason: str,
        until: int = NO_END,
        grades: ActionLevels | None = None,
    ) -> TripUpdate:
        if rule in WITH_HYSTERESIS:
            until = now + limits.hold_s
        grades = LEVELS_BY_RULE[rule] if grades is None else grades
        return (rule, scope, Trip(rule, scope, grades, now, until, reason))

    match reading:
        case OracleReading():
            fault, grades = _oracle_fault(reading, limits)
            if fault is None:
                return [(TripRule.ORACLE, reading.market, None)]
            return [trip(TripRule.ORACLE, reading.market, fault, grades=grades)]
        case FeedReading(chain, market, is_traded, cause):
            scope, grades = feed_scope(chain, market), None if is_traded else ()
            reset = (TripRule.FEED, scope, None)
            return [trip(TripRule.FEED, scope, cause, grades=grades) if cause else reset]
        case AgeReading(chain, age):
            scope = chain_scope(chain)
            if age <= limits.state_soft_age_s:
                return [(TripRule.STATE_AGE, scope, None)]
            reason = f"the state of chain {chain} is {age} s old, above {limits.state_soft_age_s} s"
            if age > limits.state_hard_age_s:
                reason += f"; above {limits.state_hard_age_s} s it counts nothing for opening"
            return [trip(TripRule.STATE_AGE, scope, reason)]
        case FinalityBroken(chain, detail):
            return [trip(TripRule.CURSE, chain_scope(chain), f"chain {chain}: {detail}")]
        case CurseLifted(scope):
            return [(TripRule.CURSE, scope, None)]
        case Shortfall(chain, chain_time, owed, insurance):
            if owed < limits.bad_debt_begin or owed * PPM <= insurance * limits.insurance_ppm:
                return []
            until = chain_time + limits.negative_gate_blocks
            reason = (
                f"traders owe {owed} µUSD beyond what they have and insurance holds {insurance}; "
                f"withdrawals wait until block or time {until} of chain {chain}"
            )
            scope = chain_scope(chain)
            existing = state.get((TripRule.NEGATIVE.value, scope))
            if existing is not None and existing.until >= until:
                return []
            return [trip(TripRule.NEGATIVE, scope, reason, until)]
        case ClockReading(chain, chain_time):
            existing = state.get((TripRule.NEGATIVE.value, chain_scope(chain)))
            has_ended = existing is not None and chain_time >= existing.until
            return [(TripRule.NEGATIVE, chain_scope(chain), None)] if has_ended else []
        case CascadeReading():
            fault = _cascade_fault(reading, limits)
            if fault is None:
                return [(TripRule.CASCADE, GLOBAL_SCOPE, None)]
            return [trip(TripRule.CASCADE, GLOBAL_SCOPE, fault)]
        case OutflowReading(scope, before, left, ends):
            is_material = before >= limits.outflow_begin
            if is_material and left * PPM < before * limits.outflow_retained_ppm:
                share = _percent(limits.outflow_retained_ppm)
                reason = f"{left} µUSD of {before} are left, below {share}"
                return [trip(TripRule.OUTFLOW, scope, reason, ends)]
            return []
        case ExposureReading(classes):
            return _exposure(classes, trip, limits)
        case ScopePaused(scope):
            return [trip(TripRule.PAUSE, scope, "paused by governance", grades=ENDLESS_PAUSE)]
        case TimedPause(scope, until):
            if now >= until:
                return [(TripRule.PAUSE, scope, None)]
            return [trip(TripRule.PAUSE, scope, f"paused by the governor until {until}", until)]
        case QuorumPause(scope, is_paused):
            if not is_paused:
                return [(TripRule.MEMBERS, scope, None)]
            return [trip(TripRule.MEMBERS, scope, "paused by a quorum of members")]
        case ScopeUnpaused(scope):
            existing = state.get((TripRule.PAUSE.value, scope))
            if existing is None or existing.grades == GRACE_LEVELS:
                return []
            until = now + limits.grace_s
            reason = f"un-paused; liquidations wait until {until} so that positions can be repaired"
            return [trip(TripRule.PAUSE, scope, reason, until, GRACE_LEVELS)]


def _percent(ppm: int) -> str:
    return f"{ppm // 10_000}.{ppm // 100 % 100:02d} %"


def _oracle_fault(
    reading: OracleReading, limits: BreakerParameters
) -> tuple[str | None, ActionLevels | None]:
    """Return the fault of a price, and its levels if they differ from the rule's defaults."""
    name = scope_text(reading.market)
    if reading.price <= 0:
        return f"{name} has no positive price", NO_PRICE
    if reading.age_s > limits.oracle_age_s:
        return f"the price of {name} is {reading.age_s} s old, above {limits.oracle_age_s} s", None
    deviation = abs(reading.price - reading.mean)
    if deviation * PPM > reading.mean * limits.divergence_ppm:
        limit = _percent(limits.divergence_ppm)
        return f"{name} at {reading.price} is over {limit} from its mean {reading.mean}", None
    if reading.confidence_ppm > limits.confidence_ppm:
        wide, limit = _percent(reading.confidence_ppm), _percent(limits.confidence_ppm)
        return f"the price of {name} is uncertain by {wide}, above {limit}", None
    return None, None


def _cascade_fault(reading: CascadeReading, limits: BreakerParameters) -> str | None:
    if reading.multiplier_ppm > limits.cascade_ppm:
        multiplier, limit = _percent(reading.multiplier_ppm), _percent(limits.cascade_ppm)
        return f"the cascade multiplier is {multiplier}, above {limit}"
    is_material = reading.bad_debt >= limits.bad_debt_begin
    if is_material and reading.bad_debt * PPM > reading.insurance * limits.insurance_ppm:
        drop = _percent(limits.insurance_probe_ppm)
        debt, fund = reading.bad_debt, reading.insurance
        return (
            f"a drop of {drop} would leave {debt} µUSD of bad debt; the insurance fund has {fund}"
        )
    return None


def _exposure(
    classes: Sequence[int], trip: TripMaker, limits: BreakerParameters
) -> list[TripUpdate]:
    total = sum(classes)
    updates: list[TripUpdate] = []
    for index, (value, cap) in enumerate(zip(classes, limits.class_cap_ppm, strict=True)):
        scope = class_scope(index)
        if value * PPM > total * cap:
            share, limit = _percent(value * PPM // total), _percent(cap)
            name = BridgeClass(index).name.lower()
            reason = f"{share} of all collateral is behind {name} bridges, above {limit}"
            updates.append(trip(TripRule.EXPOSURE, scope, reason))
        else:
            updates.append((TripRule.EXPOSURE, scope, None))
    return updates


# --- queries ---


def levels_on_chain(
    board: Board, chain: ChainId, bridge_class: int
) -> dict[tuple[bytes, RestrictedAction], BreakerLevel]:
    """Return the strictest level per (scope, action) that one chain's Breaker must enforce.

    A trip of this chain or of its bridge class applies to the whole chain. Trips of other chains
    and classes are ignored.
    """
    chain_wide = {GLOBAL_SCOPE, chain_scope(chain), class_scope(bridge_class)}
    levels: dict[tuple[bytes, RestrictedAction], BreakerLevel] = {}
    for trip in board:
        if trip.scope not in chain_wide and trip.scope.startswith((b"chain:", b"class:")):
            continue
        scope = GLOBAL_SCOPE if trip.scope in chain_wide else trip.scope
        if trip.rule is TripRule.FEED:
            feed_chain, scope = feed_of(trip.scope)
            if feed_chain != chain:
                continue
        for action, level in trip.grades:
            levels[scope, action] = max(levels.get((scope, action), BreakerLevel.CLOSED), level)
    return levels


def explain(rule: TripRule) -> str:
    """Describe a rule for an operator: its cause, the actions it restricts and its reset."""
    restrictions = [
        f"{action.name.lower()}: {level.name.lower()}" for action, level in LEVELS_BY_RULE[rule]
    ]
    return (
        f"{rule.value}: {DESCRIPTIONS[rule]}.\n"
        f"Restricts: {', '.join(restrictions)}.\n"
        f"Resets {RESET_CONDITIONS[rule]}."
    )
