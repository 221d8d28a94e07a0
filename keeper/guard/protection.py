"""Compute how well a guarded account is protected. No I/O.

`keeper guard explain`, `keeper doctor`, the dashboard, the metrics and the notifications all show
this one result.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from keeper.common.amounts import approx_dollars
from keeper.common.condition import Remedy, SeenSize
from keeper.common.formatting import duration, percent, ratio
from keeper.common.units import NO_DEBT, PPM, USD
from keeper.guard.history import MAX_LATE_S, MIN_LATE_S, SLOW_S, due_s, failure_of
from keeper.guard.margin.state import MarginState
from keeper.guard.permits import WITHHELD
from keeper.guard.planner import MINOR_DIVISOR, AccountPlan, PlannedAccount, Shortage, covered_fall
from keeper.guard.port import NOT_SIMULATED, AccountState, RescueProgress
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.gas_reserve import GasNeed
from keeper.venues.loans.position import REPAID_PPM, Position

STALE_S = 15
"""The age at which a reading no longer counts: three missed readings."""


class ProtectionState(StrEnum):
    """The states of a guarded account. Only PROTECTED is shown as green."""

    PROTECTED = "protected"
    DEGRADED = "degraded"
    RESCUING = "rescuing"
    OVERDUE = "overdue"
    UNPROTECTED = "unprotected"
    UNKNOWN = "unknown"


class ConcernKind(StrEnum):
    """The causes that can last while an account's rescues work. Each value is a kind of alert."""

    DELTA = "delta"
    UNEVEN = "uneven"
    DOUBT = "doubt"
    EXPIRY = "expiry"
    BLOCKED_STOP = "blocked_stop"
    SIGN_AGAIN = "sign_again"


@dataclass(frozen=True, slots=True)
class Concern:
    """A cause with an alert of its own. `uusd` and `seen` are as in a `Condition`."""

    kind: ConcernKind
    cause: str
    remedies: tuple[Remedy, ...]
    uusd: int = 0
    seen: SeenSize | None = None


@dataclass(frozen=True, slots=True)
class AccountProtection:
    """The protection of one account.

    Args:
        state: the verdict.
        reason: a clause with the values behind it.
        covered_fall_ppm: the gradual price fall that the account survives with the usable funds,
            without selling collateral.
        shortage: what the owner can change, if anything is lacking.
        endangered: the health factor is below the trigger.
        liquidatable: the health factor is below 1.
        deadline_s: when the pending rescue becomes overdue; 0 if there is none.
        open_delta: the unmatched value of a hedged pair that it is a leg of, in µUSD.
        sudden_fall_ppm: the price fall that it survives if that leaves no time for a rescue.
        slow: a pending transfer takes longer than the account would survive in a crash, or the
            account is still below its trigger after the usual time of a fast one.
        read_only: the guard can only raise alerts at its venue.
        is_starting: it is unknown only because a funding source awaits its first check.
        is_withheld: it has funds or signed orders that the mode or a limit keeps from the guard.
        concerns: the causes with alerts of their own. `state` and `reason` include them.
        without_concerns: its protection apart from these; None if it has none.
    """

    state: ProtectionState
    reason: str
    covered_fall_ppm: int = 0
    shortage: Shortage = Shortage.NONE
    endangered: bool = False
    liquidatable: bool = False
    deadline_s: int = 0
    open_delta: int = 0
    sudden_fall_ppm: int = 0
    slow: bool = False
    read_only: bool = False
    is_starting: bool = False
    is_withheld: bool = False
    concerns: tuple[Concern, ...] = ()
    without_concerns: AccountProtection | None = None

    @property
    def basic(self) -> AccountProtection:
        """The protection from a liquidation, apart from the concerns."""
        return self.without_concerns or self

    def with_concern(self, concern: Concern) -> AccountProtection:
        """Add a concern. The account is then at best DEGRADED."""
        is_whole = self.state is ProtectionState.PROTECTED
        return replace(
            self,
            state=ProtectionState.DEGRADED if is_whole else self.state,
            reason=f"{concern.cause}; {self.reason}",
            concerns=(*self.concerns, concern),
            without_concerns=self.basic,
        )

    @property
    def is_failing(self) -> bool:
        """Whether the guard cannot do its work, which fails /readyz and stops the heartbeat.

        An account above its trigger does not count if it only lacks funds, or if the guard can
        only read it.
        """
        if self.is_withheld:
            return True
        if self.state is ProtectionState.UNPROTECTED:
            is_cut_off = self.shortage in (Shortage.SOURCE, Shortage.GAS) and not self.read_only
            return self.endangered or is_cut_off
        is_late = self.slow or self.state in (ProtectionState.UNKNOWN, ProtectionState.OVERDUE)
        return self.liquidatable or is_late


def unknown(reason: str) -> AccountProtection:
    """Return the protection of an account without a current reading."""
    return AccountProtection(ProtectionState.UNKNOWN, reason)


def while_starting(protection: AccountProtection) -> AccountProtection:
    """Return a safe account's protection while a funding source awaits its first check."""
    is_reduced = protection.state in (ProtectionState.DEGRADED, ProtectionState.UNPROTECTED)
    if protection.endangered or protection.open_delta or not is_reduced:
        return protection
    return replace(
        protection, state=ProtectionState.UNKNOWN, reason=f"its rescue {NOT_SIMULATED}",
        shortage=Shortage.NONE, is_starting=True,
    )  # fmt: skip


def assess(
    account: PlannedAccount,
    decision: AccountPlan,
    progress: Mapping[bytes, RescueProgress],
    *,
    age_s: float,
    now_s: int,
    live: bool,
    has_orders: bool = False,
    error: str = "",
    gas: Sequence[GasNeed] = (),
) -> AccountProtection:
    """Return the protection of an account.

    Args:
        account: the planner's input.
        decision: the planner's result.
        progress: of the open rescues, by id.
        age_s: the age of the reading.
        now_s: unix seconds.
        live: whether the keeper may send this account's rescues.
        has_orders: whether its owner has signed orders. It matters only without `live`.
        error: why there is no newer reading, if that is known.
        gas: what a rescue needs on each chain.
    """
    health, pending = account.state.health_ppm, account.usage.pending
    if age_s > STALE_S:
        cause = f": {error}" if error else ""
        age = duration(int(age_s))
        return unknown(f"the last health factor, {ratio(health)}, is {age} old{cause}")
    covered = covered_fall(account.state, decision if live else None)
    endangered, deadline = health < decision.trigger_ppm, due_s(pending) if pending else 0
    shortage, slow = decision.shortage, False
    lacking = [need.text for need in gas if need.is_short]
    if lacking and shortage in (Shortage.NONE, Shortage.SOURCE):
        shortage = Shortage.GAS
    if pending is not None:
        method_names = {RescueMethod.TRANSFER: "a transfer", RescueMethod.UNWIND: "an unwind"}
        payment = "a top-up" if pending.venue else "a repayment"  # `venue` names an exchange
        subject = f"{method_names.get(pending.method, payment)} of {approx_dollars(pending.amount)}"
        pending_progress = progress.get(pending.id)
        cause = (
            f" ({pending_progress.detail})" if pending_progress and pending_progress.detail else ""
        )
        if pending_progress and pending_progress.blocked:  # a transfer is not given its full time
            deadline = min(deadline, pending.began_s + MIN_LATE_S)
        late = now_s > deadline or health < PPM
        state = ProtectionState.OVERDUE if late else ProtectionState.RESCUING
        reason = (
            f"the health factor is {ratio(health)}, and {subject} has been pending for"
            f" {duration(max(now_s - pending.began_s, 0))}{cause}"
        )
        slow = pending.seconds > SLOW_S and health < account.state.rule.level(pending.seconds)
        if slow:
            reason += f"; it takes about {duration(pending.seconds)}, and a crash can be faster"
        if endangered and pending.method is RescueMethod.TRANSFER and pending.seconds <= SLOW_S:
            slow = now_s - pending.began_s > MAX_LATE_S
    elif health >= (REPAID_PPM if isinstance(account.state, Position) else NO_DEBT):
        state, reason, shortage = ProtectionState.PROTECTED, decision.why, Shortage.NONE
    elif not live:
        state = ProtectionState.UNPROTECTED
        unused = ", not even under the signed orders" if has_orders else ""
        reason = f"the keeper is not in live mode and sends nothing{unused}; {decision.why}"
    elif endangered:
        acts = bool(decision.actions) and health >= PPM
        state = ProtectionState.RESCUING if acts else ProtectionState.UNPROTECTED
        reason = decision.why
    else:
        covered = covered_fall(account.state) if lacking else covered
        state, reason = _assess_above_trigger(account, decision, covered, lacking)
    failed = account.usage.failed
    failing_s = now_s - failed[0].began_s if failed and endangered else 0
    if state is ProtectionState.RESCUING and failing_s > MAX_LATE_S:  # a retry gets no new time
        state, cause = ProtectionState.OVERDUE, failure_of(failed[-1], progress)
        reason += f"; every attempt has failed for {duration(failing_s)} ({cause})"
    if live:
        is_withheld = _is_limited(account, decision) or has_withheld_funds(account)
    else:
        is_withheld = has_orders or _has_funds(account, decision)
    return AccountProtection(
        state, reason, covered, shortage, endangered, health < PPM, deadline,
        sudden_fall_ppm=covered_fall(account.state), slow=slow,
        is_withheld=is_withheld and state is not ProtectionState.PROTECTED,
        read_only=isinstance(account.state, MarginState) and account.state.read_only,
    )  # fmt: skip


def rising_token(state: AccountState) -> str:
    """Return the symbol of the debt whose rise liquidates a loan; empty if a fall does."""
    move = state.liquidating_move if isinstance(state, Position) else None
    return move.token.symbol if move is not None and move.rises else ""


def rise_of(fall_ppm: int) -> int:
    """Return the rise of the debt that has the same effect as a fall of the collateral."""
    return fall_ppm * PPM // (PPM - fall_ppm)


def move_text(state: AccountState, fall_ppm: int) -> str:
    """Name the price move that lowers an account's health factor by a fraction."""
    if isinstance(state, MarginState):  # a short loses when prices rise
        return f"move of {percent(fall_ppm)} against it"
    if rising := rising_token(state):
        size = "of any size" if fall_ppm >= PPM else f"by {percent(rise_of(fall_ppm))}"
        return f"rise of {rising} {size}"
    move = state.liquidating_move if isinstance(state, Position) else None
    if move is not None and move.against is not None:
        return f"fall of {move.token.symbol} by {percent(fall_ppm)} against {move.against.symbol}"
    return f"fall of {percent(fall_ppm)}"


def coverage_text(state: AccountState, gradual_ppm: int) -> str:
    """Name the sudden price move that an account survives, and the gradual one that funds cover."""
    sudden, gradual = move_text(state, covered_fall(state)), move_text(state, gradual_ppm)
    return f"it survives a sudden {sudden}, and the funds cover a gradual {gradual}"


def has_withheld_funds(account: PlannedAccount) -> bool:
    """Return whether the guard holds funds beside the orders to which its permit limits it."""
    return any(source.unusable == WITHHELD for source in account.sources)


def _is_limited(account: PlannedAccount, decision: AccountPlan) -> bool:
    """Return whether a loan's daily limit, or a bound of an order, keeps it from a full rescue."""
    # A pending payment has used the limit, and the health does not show it yet. A sale uses none.
    pending, under_way = account.usage.pending, account.usage.incoming
    if pending and pending.method is not RescueMethod.UNWIND:
        under_way = max(under_way, pending.amount)
    is_covered = decision.available + under_way >= decision.full_rescue
    if is_covered or not isinstance(account.state, Position):
        return False
    is_bound = any(source.order and source.limitation for source, _ in decision.shares)
    return decision.shortage is Shortage.LIMIT or (is_bound and decision.sale_cover_ppm < PPM)


def _has_funds(account: PlannedAccount, decision: AccountPlan) -> bool:
    """Return whether the guard's funds would let a loan survive a larger fall."""
    state = account.state
    return isinstance(state, Position) and covered_fall(state, decision) > covered_fall(state)


def _assess_above_trigger(
    account: PlannedAccount, decision: AccountPlan, covered: int, lacking_gas: Sequence[str]
) -> tuple[ProtectionState, str]:
    """Judge an account above its trigger by whether a rescue would be possible."""
    unwinds = decision.sale_cover_ppm >= PPM
    notes = [*lacking_gas, *decision.unusable, *decision.warnings]
    if decision.shortage is Shortage.LIMIT:
        budget = account.budget.after(decision.lost_limit)
        left, limit = approx_dollars(budget.left), approx_dollars(budget.limit)
        notes.insert(0, f"{left} of the daily limit of {limit} is left")
    # A minor amount, such as a keeper's earned fees, does not replace an unusable source.
    is_minor = decision.available * MINOR_DIVISOR < decision.full_rescue
    cut_off = decision.shortage is Shortage.SOURCE and is_minor
    if (decision.available < USD or cut_off) and decision.sale_cover_ppm * MINOR_DIVISOR < PPM:
        move = move_text(account.state, covered)
        funds = "nothing"
        if decision.available >= USD:
            funds = f"only {approx_dollars(decision.available)}"
        reason = f"the guard has {funds} to rescue it with; a {move} liquidates it"
        return ProtectionState.UNPROTECTED, "; ".join((reason, *notes))
    reason = coverage_text(account.state, covered)
    if lacking_gas:
        reason = f"it survives a {move_text(account.state, covered)} without a rescue"
    if unwinds and not lacking_gas:
        reduces = isinstance(account.state, MarginState)
        reason += (
            f", and {'the pair can be reduced' if reduces else 'collateral can be sold'} after that"
        )
    elif not unwinds and decision.available < decision.full_rescue:
        needed, usable = approx_dollars(decision.full_rescue), approx_dollars(decision.available)
        notes.insert(0, f"a full rescue needs {needed}, and {usable} is usable")
    state = ProtectionState.DEGRADED if notes else ProtectionState.PROTECTED
    return state, "; ".join((reason, *notes))
