"""Turn the protection state of each guarded account into conditions, without I/O or a clock.

An account has one condition for its protection from a liquidation, and one for each kind of its
concerns. None of them replaces another. `live` is whether the keeper is in live mode.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache

from keeper.common.condition import Condition, Remedy, State
from keeper.common.formatting import sentence, short
from keeper.common.units import USD
from keeper.guard.margin.state import MarginState
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.planner import Shortage, needed_limit
from keeper.guard.port import KeyRefused
from keeper.guard.protection import STALE_S, ConcernKind, ProtectionState, has_withheld_funds
from keeper.guard.rescue import RescueMethod
from keeper.guard.status import AccountStatus
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.venues.loans.gas_reserve import gas_remedy
from keeper.venues.loans.position import Position

_GRADES = (
    ("unread",),
    ("floor", "funds", "limit", "overdue", "slow_rescue", "rescuing"),
    ("unprotected",),
    ("guard_gas",),
    ("degraded",),
)
"""The kinds of an account, worst first. While one applies, the milder ones are unknown."""
_GRADE_OF = {kind: grade for grade, kinds in enumerate(_GRADES) for kind in kinds}
_PENDING_STATES = (ProtectionState.RESCUING, ProtectionState.OVERDUE, ProtectionState.UNKNOWN)


def remedy_of(status: AccountStatus, funding_address: str, *, live: bool) -> Remedy:
    """Return the owner's step for an account that is not protected, apart from its concerns."""
    protection, account = status.protection.basic, status.account
    owner = "0x" + account.owner.hex()
    if isinstance(status.fault, KeyRefused):
        return Remedy(sentence(status.fault.remedy))
    if protection.state is ProtectionState.UNKNOWN:
        return Remedy("Check the endpoints:", "keeper doctor")
    if protection.state is ProtectionState.OVERDUE or protection.slow:
        return Remedy(
            "Repay debt or add margin yourself if you can. For details:", "keeper guard history"
        )
    if not live and (step := permitting_step(status)):
        return step
    if step := _unblocking_step(status):
        return step
    if status.advice and status.advice.remedy and protection.shortage is not Shortage.GAS:
        return status.advice.remedy
    if protection.shortage is Shortage.LIMIT and status.planned and status.decision:
        is_loan = isinstance(status.planned.state, Position)
        limit = "auto" if is_loan else needed_limit(status.planned, status.decision)
        command = f"keeper guard add {owner} --venue {account.venue} --max {limit}"
        return Remedy(
            "Raise the daily limit:", f"{command} --browser" if status.orders else command
        )
    if protection.shortage is Shortage.GAS:
        return gas_remedy(next(need for need in status.gas if need.is_short), funding_address)
    if status.orders and status.advice:
        text = "If this lasts, repay debt or add collateral yourself. For details:"
        return Remedy(text, f"keeper guard explain {owner} --venue {account.venue}")
    if status.orders and status.planned:
        methods = {source.method for source in status.planned.sources if source.order}
        command = f"keeper guard add {owner} --venue {account.venue} --browser"
        command += " --funds auto" if methods == {RescueMethod.UNWIND} else ""
        return Remedy("Add funds if they are short, and sign what has changed:", command)
    if protection.shortage is Shortage.FUNDS:
        for source in status.planned.sources if status.planned else ():
            if source.reserve.partition(":")[2].startswith(("transfer:", "margin:")):
                # At Binance, Bybit and OKX, only the account's own wallets can add margin.
                command = f"keeper guard explain {owner} --venue {account.venue}"
                return Remedy(f"Increase {source.name} at the exchange, and check:", command)
        return Remedy(f"Send {_needed_tokens(status)} to", funding_address)
    return _key_step(status) or Remedy("See all funding sources:", f"keeper guard explain {owner}")


def permitting_step(status: AccountStatus) -> Remedy | None:
    """Return the step that lets a keeper outside live mode send what an account needs."""
    permission, planned, account = status.permission, status.planned, status.account
    needs_own_funds = status.protection.shortage is Shortage.FUNDS and not status.orders
    needs_own_funds |= planned is not None and has_withheld_funds(planned)
    if permission.is_whole or (permission.permitted and not needs_own_funds):
        return None
    if permission.can_be_whole and planned and isinstance(planned.state, Position):
        owner = "0x" + account.owner.hex()
        command = f"keeper guard add {owner} --venue {account.venue} --yes"
        return Remedy("Let the guard use all funds of this loan:", command)
    return Remedy("Let the keeper send transactions:", "keeper mode live")


def _unblocking_step(status: AccountStatus) -> Remedy | None:
    """Return the step for collateral that keeps the venue from releasing what an order sells."""
    planned = status.planned
    if not (planned and isinstance(loan := planned.state, Position) and loan.advice):
        return None
    if not any(loan.advice in source.unusable for source in planned.sources):
        return None
    command = f"keeper guard explain 0x{loan.owner.hex()} --venue {status.account.venue}"
    return Remedy(f"{loan.unblocking_step} at {loan.place}, and check:", command)


def _key_step(status: AccountStatus) -> Remedy | None:
    state = status.planned.state if status.planned else None
    return state.key_step if isinstance(state, MarginState) else None


def _needed_tokens(status: AccountStatus) -> str:
    state = status.planned.state if status.planned else None
    if isinstance(state, MarginState):
        return "USDC"
    debts = state.debts if isinstance(state, Position) else ()
    return " or ".join(debt.symbol for debt in debts) or "the token that it owes"


def _alert_kind(status: AccountStatus, *, live: bool) -> str:
    """Return the kind of an account's alert; "floor" means that it is below its trigger."""
    protection, planned = status.protection.basic, status.planned
    state = protection.state
    if state is ProtectionState.RESCUING and protection.slow:
        return "slow_rescue"
    if state in _PENDING_STATES:
        return {ProtectionState.UNKNOWN: "unread"}.get(state, state.value)
    assert planned is not None
    sends = live or status.permission.sends
    used_up = planned.budget.left < USD
    if sends and protection.shortage is Shortage.LIMIT and (used_up or protection.endangered):
        return "limit"
    if protection.endangered:
        return "funds" if sends and protection.shortage is Shortage.FUNDS else "floor"
    return state.value


@lru_cache(maxsize=4_096)  # about 3 kB each
def _passed(subject: str, venue: str, worst: int = len(_GRADES)) -> tuple[Condition, ...]:
    """Return all kinds of an account: ok up to its worst grade, and unknown beyond it."""
    return tuple(
        Condition(kind, subject, State.OK if grade <= worst else State.UNKNOWN, venue=venue)
        for kind, grade in _GRADE_OF.items()
    )


class AccountConditions:
    """The conditions of all guarded accounts.

    An urgent one stays bad until its account is above the trigger with nothing pending. Otherwise
    the start of a rescue would be announced as the end of the danger. If an owner has several
    accounts, a condition names the venue, so that one account's alert does not hide another's.
    """

    def __init__(self) -> None:
        self._added: dict[bytes, float] = {}
        self._urgent: dict[bytes, dict[str, tuple[Condition, float]]] = {}

    def step(
        self, now: float, statuses: Sequence[AccountStatus], funding_address: str, *, live: bool
    ) -> list[Condition]:
        """Return the conditions of each account."""
        self._added = {one.account.key: self._added.get(one.account.key, now) for one in statuses}
        previous, self._urgent = self._urgent, {}
        accounts_of = Counter(status.account.owner for status in statuses)
        found: list[Condition] = []
        for status in statuses:
            subject = short(status.account.owner)
            venue = status.account.venue if accounts_of[status.account.owner] > 1 else ""
            if status.protection.basic.state is ProtectionState.PROTECTED:
                found += _passed(subject, venue)
            elif status.protection.is_starting or (
                status.planned is None
                and not status.error
                and now - self._added[status.account.key] < STALE_S
            ):
                unread = "the guarded accounts have not been read yet"
                found.append(Condition("unread", subject, State.UNKNOWN, unread, venue=venue))
                found += _passed(subject, venue, 0)[1:]
            else:
                current = _current(status, venue, funding_address, live=live)
                earlier = previous.get(status.account.key, {})
                failed = {one.kind: one for one in self._lasting(now, status, current, earlier)}
                worst = min(_GRADE_OF[kind] for kind in failed)
                found += failed.values()
                found += (one for one in _passed(subject, venue, worst) if one.kind not in failed)
            found += _concern_conditions(status, subject, venue)
        return found

    def _lasting(
        self,
        now: float,
        status: AccountStatus,
        current: Condition,
        earlier: Mapping[str, tuple[Condition, float]],
    ) -> Iterator[Condition]:
        """Yield an account's bad conditions: the current one, and earlier ones that still apply."""
        protection, kind = status.protection.basic, current.kind
        yield current
        copy = replace(current, uusd=0)  # only the current one is sent again for its dollars
        still_urgent = {
            other: (replace(copy, kind=other, remedies=current.remedies or old.remedies), since)
            for other, (old, since) in earlier.items()
            if (protection.endangered or protection.state in _PENDING_STATES)
            and other not in (kind, "unread")
            and now - since > ALERT_KINDS[other].raise_after_s
        }
        yield from (old for old, _ in still_urgent.values())
        if ALERT_KINDS[kind].urgency is Urgency.ACT:
            still_urgent[kind] = current, earlier.get(kind, (current, now))[1]
        self._urgent[status.account.key] = still_urgent


def _current(status: AccountStatus, venue: str, funding_address: str, *, live: bool) -> Condition:
    """Return the condition that describes an account which is not protected."""
    protection = status.protection.basic
    kind = _alert_kind(status, live=live)
    if kind == "degraded" and protection.shortage is Shortage.GAS and not protection.is_failing:
        kind = "guard_gas"  # the alert about the gas names the cause
    is_silent = kind in ("rescuing", "guard_gas")
    advised = (
        () if is_silent else (remedy_of(status, funding_address, live=live), _key_step(status))
    )
    return replace(
        _bad(status, venue, kind, protection.reason),
        remedies=tuple(dict.fromkeys(filter(None, advised))),
        tolerated=not protection.is_failing,
        uusd=status.decision.full_rescue if status.decision and protection.endangered else 0,
    )


def _bad(status: AccountStatus, venue: str, kind: str, cause: str) -> Condition:
    subject = short(status.account.owner)
    name = venue and status.venue_name
    cause = f"for {subject}{name and f' at {name}'}, {cause}"
    return Condition(kind, subject, State.BAD, cause, venue=venue, venue_name=name)


@lru_cache(maxsize=4_096)
def _without_concerns(subject: str, venue: str, state: State) -> tuple[Condition, ...]:
    return tuple(Condition(kind.value, subject, state, venue=venue) for kind in ConcernKind)


def _concern_conditions(status: AccountStatus, subject: str, venue: str) -> Sequence[Condition]:
    """Return one condition for each kind of concern."""
    protection = status.protection
    if protection.state is ProtectionState.PROTECTED:
        return _without_concerns(subject, venue, State.OK)
    if protection.state is ProtectionState.UNKNOWN:
        return _without_concerns(subject, venue, State.UNKNOWN)
    largest_first = sorted(protection.concerns, key=lambda concern: -concern.uusd)
    found = []
    for kind in ConcernKind:
        if concerns := [concern for concern in largest_first if concern.kind is kind]:
            condition = replace(
                _bad(status, venue, kind.value, "; ".join(one.cause for one in concerns)),
                remedies=tuple(dict.fromkeys(step for one in concerns for step in one.remedies)),
                tolerated=not (kind is ConcernKind.DELTA and protection.is_failing),
                uusd=sum(one.uusd for one in concerns),
                seen=tuple(sorted(one.seen for one in concerns if one.seen)),
            )
        else:
            state = State.UNKNOWN if _may_still_apply(status, kind) else State.OK
            condition = Condition(kind.value, subject, state, venue=venue)
        found.append(condition)
    return found


def _may_still_apply(status: AccountStatus, kind: ConcernKind) -> bool:
    """Return whether the absence of a concern does not show that it has ended."""
    if kind is ConcernKind.BLOCKED_STOP:
        return status.protection.basic.state in _PENDING_STATES
    if kind is ConcernKind.SIGN_AGAIN:
        return False
    if kind in (ConcernKind.DELTA, ConcernKind.UNEVEN):
        return kind is ConcernKind.UNEVEN and bool(status.protection.open_delta)
    sources = status.planned.sources if status.planned else ()
    if kind is ConcernKind.DOUBT:
        sales = (one for one in sources if one.order and one.method is RescueMethod.UNWIND)
        sources = [one for one in sales if OrderProblem.CANCELLED.sentence not in one.unusable]
    return any(one.unusable for one in sources if one.order or one.method is RescueMethod.UNWIND)
