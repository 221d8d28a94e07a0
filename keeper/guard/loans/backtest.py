"""Replay prices against model loans, with the guard's own planner deciding. No I/O.

Each loan owes USDC against one token, and has its own local funds, its own funds behind a bridge
and perhaps an unwind order: the owner's permission to sell collateral to repay the debt. An action
takes effect after the reaction time and two blocks, a transfer takes the time that was drawn for
it, and an unwind costs 0.35 %.

With `fee_spikes`, a crash is any time at which the price is 5 % below its recent high. Gas then
costs Base's crash fee, and in one minute of every ten it costs more than the guard can pay, so no
rescue is mined. These figures are assumptions, not measurements.

A loan is *savable* if it would survive with all its spendable funds repaid at the first price. That
depends on no trigger and no latency, and no rule that only repays can save any other loan.

`VOLATILE_RULE` is the guard's rule for volatile collateral: its trigger is 1.12, 1.16 or 1.25, and
is higher for slower funds. wei · price in 10**-8 USD / `WEI_PRICE_PER_MICRO_USD` is µUSD.
"""

import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain

from keeper.chain.gas_estimates import CallKind
from keeper.common.chains.facts import BASE
from keeper.common.units import (
    NO_DEBT,
    PPM,
    USD,
    WEI_PRICE_PER_MICRO_USD,
    ChainId,
    ceil_div,
    ppm_ceil,
)
from keeper.guard.budget import default_limit
from keeper.guard.history import DAY_S, route_health, usage_of
from keeper.guard.planner import REACTION_S, Action, PlannedAccount, has_reached, plan
from keeper.guard.port import FundingSource, Phase, RescueProgress
from keeper.guard.rescue import GuardSettings, Rescue, RescueMethod, RescueState
from keeper.venues.loans.balances import DEFAULT_NATIVE_PRICE
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.loans.trigger import VOLATILE_RULE, TriggerRule

LIQUIDATION_THRESHOLD_PPM = 830_000
BLOCK_S = 2
BRIDGE_S, LATE_S = 30, 900
"""The time that the guard expects a transfer to take at most, and the time of a late one."""
UNWIND_COST_PPM = 3_500
FIXED_RULE = TriggerRule(
    # A level is (the most seconds that the funds need, trigger). The target is a step above it.
    levels=((DAY_S, 1_100_000),),
    step_ppm=100_000,
    unwind_below_ppm=1_030_000,
    unwind_to_ppm=1_080_000,
)
"""The baseline: below 1.10 restore 1.20, and unwind below 1.03."""
USDC, WETH = b"\x01" * 20, b"\x02" * 20
NEVER = 1 << 62
CRASH_FALL_PPM, HIGH_WINDOW_S = 50_000, 3_600
SPIKE_EVERY_S, SPIKE_S = 600, 60
_CALLS = {
    RescueMethod.REPAY: (CallKind.REPAYMENT,),
    RescueMethod.TRANSFER: (CallKind.APPROVAL, CallKind.BRIDGE_SEND, CallKind.BRIDGE_DELIVERY),
    RescueMethod.UNWIND: (CallKind.UNWIND,),
}
CRASH_GAS_COSTS = {
    method: sum(kind.measured(amsterdam=False) for kind in kinds)
    * BASE.crash_fee
    * DEFAULT_NATIVE_PRICE
    // WEI_PRICE_PER_MICRO_USD
    for method, kinds in _CALLS.items()
}
"""The µUSD that the gas of each kind of rescue costs in a crash."""


@dataclass(frozen=True, slots=True)
class ModelLoan:
    """One loan and its funding sources; values are µUSD.

    Args:
        health_ppm: at the first price.
        local_funds, remote_funds: funds on the loan's chain, and behind the bridge.
        latency: the seconds that its transfers take, in turn.
        has_unwind_order: whether its collateral may be sold.
        debt: what it owes.
    """

    health_ppm: int
    local_funds: int
    remote_funds: int
    latency: tuple[int, ...]
    has_unwind_order: bool
    debt: int = 50_000 * USD


def random_loan(rng: random.Random, lowest: float, highest: float) -> ModelLoan:
    """Return a loan with a health factor in a range. Two in a hundred transfers take 15 minutes."""
    times = [LATE_S if rng.random() < 0.02 else rng.randint(5, BRIDGE_S) for _ in range(64)]
    local_funds = rng.choice((0, 0, 2_000, 20_000)) * USD
    remote_funds = rng.choice((5_000, 20_000, 60_000)) * USD
    health = int(rng.uniform(lowest, highest) * PPM)
    return ModelLoan(health, local_funds, remote_funds, tuple(times), rng.random() < 0.7)


@dataclass(slots=True)
class RescueTotals:
    """The count, the amount and the cost of the rescues of one kind."""

    count: int = 0
    amount: int = 0
    cost: int = 0


def _totals() -> dict[RescueMethod, RescueTotals]:
    return {method: RescueTotals() for method in RescueMethod}


@dataclass(slots=True)
class BacktestOutcomes:
    """How the loans ended.

    Args:
        positions: their number.
        unguarded_lost: liquidated without a guard.
        lost: liquidated with it.
        savable: would survive with all their spendable funds repaid at the first price.
        lost_though_savable: savable, and liquidated with the guard.
        lost_after_late_transfer: those of them that were waiting for a late transfer.
        moved: the rescues by kind.
        worst_ppm: the lowest health factor of a guarded loan that survived.
    """

    positions: int = 0
    unguarded_lost: int = 0
    lost: int = 0
    savable: int = 0
    lost_though_savable: int = 0
    lost_after_late_transfer: int = 0
    moved: dict[RescueMethod, RescueTotals] = field(default_factory=_totals)
    worst_ppm: int = NO_DEBT


def highest_trigger(
    settings: GuardSettings, block_s: int, rule: TriggerRule = VOLATILE_RULE
) -> int:
    """Return the health factor above which the guard never acts in this model."""
    return settings.trigger_and_target(rule, BRIDGE_S + 2 * block_s + REACTION_S)[0]


class _Loan:
    """A guarded loan. It needs a `step` only below `wake_price` or from the time `next_s`."""

    def __init__(
        self, case: ModelLoan, price: int, settings: GuardSettings, block_s: int, rule: TriggerRule
    ) -> None:
        self._case = case
        self._rule = rule
        self._confirmation_s = 2 * block_s
        self._debt = case.debt
        self._local_funds = case.local_funds
        self._remote_funds = case.remote_funds
        self._collateral = ceil_div(
            case.debt * case.health_ppm * WEI_PRICE_PER_MICRO_USD, LIQUIDATION_THRESHOLD_PPM * price
        )
        limit = settings.daily_limit or default_limit(self._position(price))
        self._settings = GuardSettings(settings.floor_ppm, settings.target_ppm, limit)
        self._trigger = highest_trigger(settings, block_s, rule)
        self._rescues: list[Rescue] = []
        self._due_s: dict[bytes, int] = {}
        self.moved = _totals()
        self.lost = self.waited_late = False
        self.worst = NO_DEBT
        self.wake_price, self.next_s = self._price_at(self._trigger), NEVER

    def health(self, price: int) -> int:
        """Return its health factor at a price in 10**-8 USD."""
        if self._debt <= 0:
            return NO_DEBT
        return (
            self._collateral
            * price
            // WEI_PRICE_PER_MICRO_USD
            * LIQUIDATION_THRESHOLD_PPM
            // self._debt
        )

    def _position(self, price: int) -> Position:
        debt = TokenPosition(USDC, "USDC", 6, self._debt, 10**8)
        ether = TokenPosition(WETH, "WETH", 18, self._collateral, price, LIQUIDATION_THRESHOLD_PPM)
        health = self.health(price)
        return Position(b"", ChainId(0), health, (debt,), (ether,), fixed_rule=self._rule)

    def _price_at(self, health_ppm: int) -> int:
        return (
            ceil_div(
                (health_ppm + 1) * self._debt * WEI_PRICE_PER_MICRO_USD,
                self._collateral * LIQUIDATION_THRESHOLD_PPM,
            )
            + 1
        )

    def step(self, now: int, price: int, *, crash_fees: bool = False) -> None:
        """Apply the rescues that are due, and let the planner decide."""
        self._apply_due_rescues(now, price)
        health = self.health(price)
        self.worst = min(self.worst, health)
        if not PPM <= health < NO_DEBT:
            self.lost, self.wake_price, self.next_s = health < PPM, 0, NEVER
            self.waited_late = any(
                self._due_s.get(rescue.id, 0) - rescue.began_s >= LATE_S for rescue in self._rescues
            )
            return
        progress = {
            rescue.id: RescueProgress(rescue, Phase.IN_TRANSIT)
            for rescue in self._rescues
            if rescue.method is RescueMethod.TRANSFER and rescue.id in self._due_s
        }
        position = self._position(price)
        # The guard avoids a bridge route that is overdue, or that refunds or loses transfers.
        blocked = route_health(self._rescues, progress, now).blocked.get("remote", "")
        usage = usage_of(self._rescues, progress, now)  # the funds spent in 24 hours or in transit
        sources = self._sources(position, blocked)
        if crash_fees:
            sources = [replace(one, fixed_cost=CRASH_GAS_COSTS[one.method]) for one in sources]
        account = PlannedAccount(self._settings, position, sources, usage)
        (decision,) = plan([account], {"local": self._local_funds, "remote": self._remote_funds})
        if usage.unfinished and has_reached(position, decision.target_ppm):
            self._rescues = [rescue.changed(partial=False) for rescue in self._rescues]
        for action in decision.actions:
            self._start(action, health, now, crash_fees=crash_fees)
        # The decision stays the same at higher prices, until money moves or the limit renews.
        self.wake_price = min(price, self._price_at(self._trigger))
        renewal = min((rescue.began_s for rescue in self._rescues), default=NEVER) + DAY_S
        self.next_s = min(self._due_s.values(), default=renewal)

    def _sources(self, position: Position, blocked: str) -> list[FundingSource]:
        debt, seconds = position.debt, self._confirmation_s
        sources = [
            FundingSource(
                RescueMethod.REPAY,
                "local",
                "",
                capacity=debt,
                seconds=seconds,
                reserve="local",  # the key of the funds that it draws on, as passed to `plan`
                fixed_cost=USD // 10,
            ),
            FundingSource(
                RescueMethod.TRANSFER,
                "remote",
                "",
                capacity=debt,
                seconds=BRIDGE_S + seconds,
                reserve="remote",
                fixed_cost=USD,
                cost_ppm=1_000,
                unusable=blocked,
            ),
        ]
        if self._case.has_unwind_order:
            sellable = min(
                debt, position.collaterals[0].value * PPM // (PPM + UNWIND_COST_PPM + 500)
            )
            sources.append(
                FundingSource(
                    RescueMethod.UNWIND, "order", "", sellable, seconds, fixed_cost=USD,
                    cost_ppm=UNWIND_COST_PPM, threshold_ppm=LIQUIDATION_THRESHOLD_PPM,
                )
            )  # fmt: skip
        return sources

    def _start(self, action: Action, health: int, now: int, *, crash_fees: bool) -> None:
        source, amount = action.source, action.amount
        totals, due = self.moved[source.method], now + REACTION_S + self._confirmation_s
        if crash_fees:
            due += max(SPIKE_S - due % SPIKE_EVERY_S, 0)
        if source.method is RescueMethod.REPAY:
            self._local_funds -= amount
        elif source.method is RescueMethod.TRANSFER:
            self._remote_funds -= amount
            due += self._case.latency[totals.count % len(self._case.latency)]
        totals.count, totals.amount = totals.count + 1, totals.amount + amount
        totals.cost += source.cost(amount)
        key = sum(method_totals.count for method_totals in self.moved.values()).to_bytes(32, "big")
        self._due_s[key] = due
        self._rescues.append(
            Rescue(
                key, b"", source.method, amount, health, "", now, source.seconds, source=source.id,
                partial=action.partial,
            )
        )  # fmt: skip

    def _apply_due_rescues(self, now: int, price: int) -> None:
        """Apply the due rescues to debt, collateral and funds, and drop those a day old."""
        remaining = []
        for rescue in self._rescues:
            if self._due_s.get(rescue.id, NEVER) <= now:
                del self._due_s[rescue.id]
                repaid = min(rescue.amount, self._debt)
                if rescue.method is RescueMethod.TRANSFER:
                    self._local_funds += rescue.amount
                else:
                    self._debt -= repaid
                if rescue.method is RescueMethod.UNWIND:
                    sold = ppm_ceil(repaid, PPM + UNWIND_COST_PPM)
                    self._collateral -= min(
                        self._collateral, ceil_div(sold * WEI_PRICE_PER_MICRO_USD, price)
                    )
                rescue = rescue.ended(RescueState.DONE, now, "")
            if rescue.id in self._due_s or now - rescue.began_s < DAY_S:
                remaining.append(rescue)
        self._rescues = remaining


def replay(
    cases: Sequence[ModelLoan],
    settings: GuardSettings,
    prices: Iterable[tuple[int, int]],
    block_s: int = BLOCK_S,
    rule: TriggerRule = VOLATILE_RULE,
    *,
    fee_spikes: bool = False,
) -> BacktestOutcomes:
    """Return how loans end that are opened at the first price.

    Args:
        cases: the loans.
        settings: the guard's, for each loan. A limit of 0 stands for each loan's default.
        prices: (seconds, 10**-8 USD) of the collateral, by time.
        block_s: the block time.
        rule: the trigger levels.
        fee_spikes: whether gas is expensive in a crash, and at times unaffordable.

    Raises:
        ValueError: there are no prices.
    """
    ticks = iter(prices)
    first = next(ticks, None)
    if first is None:
        raise ValueError("there are no prices")
    loans = [_Loan(case, first[1], settings, block_s, rule) for case in cases]
    wake, next_s, (now, lowest) = NEVER, NEVER, first
    window, high, earlier_high = now // HIGH_WINDOW_S, 0, 0  # of this hour and the one before
    for now, price in chain([first], ticks):
        if now // HIGH_WINDOW_S != window:
            window, high, earlier_high = now // HIGH_WINDOW_S, 0, high
        lowest, high = min(lowest, price), max(high, price)
        if price >= wake and now < next_s:
            continue
        crash = price * PPM < max(high, earlier_high) * (PPM - CRASH_FALL_PPM)
        for loan in loans:
            if price < loan.wake_price or now >= loan.next_s:
                loan.step(now, price, crash_fees=fee_spikes and crash)
        wake, next_s = max(loan.wake_price for loan in loans), min(loan.next_s for loan in loans)
    outcomes = BacktestOutcomes(len(cases))
    for case, loan in zip(cases, loans, strict=True):
        unguarded = case.health_ppm * lowest // first[1]
        funds = case.local_funds + case.remote_funds
        savable = unguarded * case.debt >= PPM * (case.debt - funds)
        outcomes.unguarded_lost += unguarded < PPM
        outcomes.lost += loan.lost
        outcomes.savable += savable
        outcomes.lost_though_savable += loan.lost and savable
        outcomes.lost_after_late_transfer += loan.lost and savable and loan.waited_late
        if not loan.lost:
            outcomes.worst_ppm = min(
                outcomes.worst_ppm, loan.worst if loan.worst < NO_DEBT else unguarded
            )
        for method, moved in loan.moved.items():
            totals = outcomes.moved[method]
            totals.count += moved.count
            totals.amount += moved.amount
            totals.cost += moved.cost
    return outcomes
