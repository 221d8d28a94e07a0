"""Follow a loan through a gradual shock, rescue by rescue, within one day's limits. No I/O.

Each rescue is valued at the prices at which it happens. Funds that fall with the collateral buy
less each time, and a short's rescues use up more of the daily limit, which is in dollars.
"""

from dataclasses import dataclass, replace

from keeper.common.units import NO_DEBT, PPM, USD, ceil_div, ppm_ceil
from keeper.guard.planner.model import ANY_OWN_FUNDS, AccountPlan, PlannedAccount
from keeper.guard.planner.sources import ceiling
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.liquidation_price import MAX_FALL_PPM
from keeper.venues.loans.position import Position, adds_collateral, find_token, to_unwind

DUST_DIVISOR = 100
"""A loan counts as repaid below this fraction of its debt. Partial sales never reach zero."""
MAX_STEPS = 400
"""Bounds the work. A correlated pair's sales, the smallest steps, reach a fall of 99 % in 320."""


@dataclass(frozen=True, slots=True)
class ForecastRescue:
    """A rescue of `amount` µUSD, once `left_ppm` of the falling tokens' price remains."""

    source: FundingSource
    left_ppm: int
    amount: int


@dataclass(frozen=True, slots=True)
class LoanForecast:
    """A loan's rescues in a gradual shock, and the shock that liquidates it; 0 if none does."""

    rescues: tuple[ForecastRescue, ...]
    left_ppm: int


def covered_fall(state: AccountState, decision: AccountPlan | None = None) -> int:
    """Return the fall in ppm that an account survives alone, or gradually with a plan's funds."""
    if not isinstance(state, Position) or state.health_ppm >= NO_DEBT:
        health = state.after(ANY_OWN_FUNDS, decision.available if decision else 0)
        return PPM if health >= NO_DEBT else max(PPM - ceil_div(PPM * PPM, max(health, 1)), 0)
    if decision is None:
        return PPM - state.shock.exposure.left_at(PPM)
    return PPM - _Walk(state, decision, merges=True).run(list(decision.shares)).left_ppm


def forecast(account: PlannedAccount, decision: AccountPlan) -> LoanForecast:
    """Return what a loan's funds and its sales of collateral do in a gradual shock."""
    assert isinstance(account.state, Position)
    sales = [
        (source, max(source.backing, source.capacity))
        for source in account.sources
        if source.method is RescueMethod.UNWIND and not source.unusable
    ]
    return _Walk(account.state, decision, merges=False).run([*decision.shares, *sales])


class _Walk:
    """One loan during a shock. With `merges`, rescues whose price does not matter are one step."""

    def __init__(self, loan: Position, decision: AccountPlan, *, merges: bool) -> None:
        self._loan, self._decision, self._shock = loan, decision, loan.shock
        self._exposure, self._left_ppm, self._limit = loan.shock.exposure, PPM, decision.limit
        self._merges = merges and not loan.shock.rises
        self._owed = {debt.token: debt.value for debt in loan.debts}
        self._sold: dict[str, int] = {}

    def run(self, funds: list[tuple[FundingSource, int]]) -> LoanForecast:
        """Use sources, each with its µUSD at today's prices, until the loan is liquidated."""
        rescues: list[ForecastRescue] = []
        while funds and self._owed and len(rescues) < MAX_STEPS:
            starts = [self._start(source) for source, _ in funds]
            start, end = max(starts), self._exposure.left_at(PPM)
            if end < PPM - MAX_FALL_PPM or start < min(end, self._left_ppm):
                break
            at, self._left_ppm = starts.index(start), start
            source, held = funds[at]
            amount, taken = self._use(source, held)
            funds[at] = source, held - taken
            if amount > 0:
                rescues.append(ForecastRescue(source, start, amount))
            if min(amount, held - taken) < USD:
                del funds[at]
        dust = max(self._loan.debt // DUST_DIVISOR, 1)
        end = self._exposure.left_at(PPM) if self._exposure.debt_at(PPM) >= dust else 0
        return LoanForecast(tuple(rescues), end if end >= PPM - MAX_FALL_PPM else 0)

    def _start(self, source: FundingSource) -> int:
        if source.stop_ppm:
            return min(source.stop_ppm, self._left_ppm) * self._shock.falls(source.asset)
        is_sale = source.method is RescueMethod.UNWIND
        level = self._loan.rule.unwind_below_ppm if is_sale else self._decision.trigger_ppm
        return min(self._exposure.left_at(min(level, source.below_ppm)), self._left_ppm)

    def _needed(self, source: FundingSource) -> int:
        left, is_sale = self._left_ppm, source.method is RescueMethod.UNWIND
        debt, health = self._exposure.debt_at(left), self._exposure.health_at(left)
        target = self._loan.rule.unwind_to_ppm if is_sale else self._decision.target_ppm
        target = min(target, ceiling(source))
        if adds_collateral(source):
            return debt * max(target - health, 0) // source.threshold_ppm
        if source.whole or source.stop_ppm:
            return debt
        return to_unwind(debt, health, target, source.threshold_ppm, source.taken_ppm)

    def _use(self, source: FundingSource, held: int) -> tuple[int, int]:
        """Make one rescue. Return its dollars, and what it takes of `held` at today's prices."""
        shock, left = self._shock, self._left_ppm
        debt = find_token(self._loan.debts, source.repays) or self._loan.debts[0]
        falls, debt_falls = shock.falls(source.asset or debt.symbol), shock.falls(debt.symbol)
        price, debt_price = left if falls else PPM, left if debt_falls else PPM
        is_sale = source.method is RescueMethod.UNWIND
        if is_sale:  # several orders can name the same collateral
            own = [part.value for part in self._loan.collaterals if part.symbol == source.asset]
            whole = sum(own) * PPM // (PPM + source.taken_ppm)
            amount = min(held, whole - self._sold.get(source.asset, 0)) * price // PPM
        else:
            amount = min(held * price // PPM, self._limit * PPM // shock.to_dollars(PPM, left))
        if falls or debt_falls or not self._merges:
            amount = min(amount, self._needed(source))
        repaid = 0
        if not adds_collateral(source):
            amount = min(amount, ppm_ceil(self._owed[debt.token], debt_price))
            repaid = min(amount * PPM // debt_price, self._owed[debt.token])
        taken, dollars = ceil_div(amount * PPM, price), shock.to_dollars(amount, left)
        added = taken * source.threshold_ppm
        if is_sale:
            added = -ppm_ceil(added, PPM + source.taken_ppm)
            self._sold[source.asset] = self._sold.get(source.asset, 0) + taken
        else:
            self._limit -= dollars
        self._owed[debt.token] -= repaid
        self._exposure = self._exposure.changed(added, falls, repaid, debt_falls)
        return dollars, taken


def shocked_account(account: PlannedAccount, fall_ppm: int) -> PlannedAccount:
    """Return the planner's input after a sudden shock, with its sources at the new prices."""
    state, sources = account.state, account.sources
    if isinstance(state, Position) and state.debts:
        sources = [_shocked_source(state, source, PPM - fall_ppm) for source in sources]
    return replace(account, state=state.shocked(fall_ppm), sources=sources)


def shocked_value(state: AccountState, source: FundingSource, value: int, left_ppm: int) -> int:
    """Return the dollars that some of a source's funds are worth after an account's shock."""
    if not (isinstance(state, Position) and state.debts):
        return value
    debt = find_token(state.debts, source.repays) or state.debts[0]
    return state.shock.moved(source.asset or debt.symbol, value, left_ppm)


def _shocked_source(loan: Position, source: FundingSource, left_ppm: int) -> FundingSource:
    backing = shocked_value(loan, source, max(source.backing, source.capacity), left_ppm)
    if source.stop_ppm and left_ppm <= source.stop_ppm and loan.shock.falls(source.asset):
        return replace(source, capacity=backing, backing=backing, due=stop_text(source.asset))
    limits = tuple(
        (key, shocked_value(loan, source, value, left_ppm)) for key, value in source.shared_limits
    )
    capacity = min(loan.shock.to_dollars(source.capacity, left_ppm), backing)
    return replace(source, capacity=capacity, backing=backing, shared_limits=limits)


def stop_text(symbol: str) -> str:
    """Return why a stop loss is due."""
    return f"{symbol} has fallen to the order's stop price"
