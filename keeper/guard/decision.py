"""What to do about a position now: the cheapest means that arrives in time, or nothing. Pure.

    health ▲
           │  nothing to do
    begin ─┼─ the operator's floor, or what the slowest needed means asks for, whichever is higher
           │  repay from funds here, or bring funds from another chain: the cheapest in time
     last ─┼─ what selling the position's own collateral needs
           │  funds here if there are any, else unwind, also while others are on their way
        1 ─┴─ liquidated

A means that needs L seconds must begin while health · (1 − λ(L)) is above one (`volatility.py`).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from keeper.common.units import PPM, ceil_div, ppm_ceil
from keeper.guard.position import (
    NO_DEBT,
    Position,
    after_repaying,
    to_repay,
    to_unwind,
)
from keeper.guard.volatility import Volatility

RESERVE_PPM = 10_000
"""Health that is to be left when the money works: prices are read a moment before."""
STEP_PPM = 50_000
"""What unwinding restores above the health it begins at: no more is sold than buys time."""
WORTH = 10
"""Times its cost that an amount must be, and a dollar at least: small change changes no health."""
SECONDS = 4
"""To see a price, decide, and be in a block: added to what each means takes."""
USD = 1_000_000


class RescueMethod(StrEnum):
    """How money reaches a debt."""

    REPAY = "repay"
    BRING = "bring"
    UNWIND = "unwind"


@dataclass(frozen=True, slots=True)
class FundingSource:
    """One way to lower one debt; µUSD and ppm.

    Args:
        way: which kind.
        name: in words: what pays, from where.
        token: of the debt.
        most: of the debt that it can repay now.
        seconds: until it works, in 95 of 100 cases.
        fixed, cost_ppm: what it costs: gas, fees, and what may be lost on the way.
        threshold_ppm: of the collateral that is sold.
        below_ppm, above_ppm: health that the owner's order allows it at, and up to.
        rests: why it must not be used now, or empty.
        whole: it repays all of the debt or nothing.
    """

    way: RescueMethod
    name: str
    token: bytes
    most: int
    seconds: int
    fixed: int = 0
    cost_ppm: int = 0
    threshold_ppm: int = 0
    below_ppm: int = NO_DEBT
    above_ppm: int = NO_DEBT
    rests: str = ""
    whole: bool = False

    def cost(self, amount: int) -> int:
        """Return what repaying an amount costs besides the amount."""
        return self.fixed + ppm_ceil(amount, self.cost_ppm)


@dataclass(frozen=True, slots=True)
class GuardSettings:
    """What the operator asks for an account.

    Args:
        floor_ppm: health below which the guard acts at the latest; 0: as late as is safe.
        target_ppm: health that it restores.
        most: of own funds that may be spent for it within a day, in µUSD.
    """

    floor_ppm: int
    target_ppm: int
    most: int


@dataclass(frozen=True, slots=True)
class PendingActions:
    """What was begun and has not shown its effect yet.

    Args:
        acting: a transaction on the position itself is under way.
        coming: funds on their way to it, in µUSD, without those that are late.
        spent: own funds spent or on their way within a day, in µUSD.
    """

    acting: bool = False
    coming: int = 0
    spent: int = 0


@dataclass(frozen=True, slots=True)
class StepChoice:
    """What to do now: `means` with an amount of debt in µUSD, or nothing; and why, in words."""

    why: str
    begin_ppm: int = 0
    means: FundingSource | None = None
    amount: int = 0


def begins_at(pace: Volatility, seconds: int) -> int:
    """Return the health at which something that takes so long must begin, in ppm, rounded up."""
    left = PPM - pace.fall(seconds + SECONDS)
    return ceil_div((PPM + RESERVE_PPM) * PPM, left) if left > 0 else NO_DEBT


def begin_of(
    wish: GuardSettings, position: Position, pace: Volatility, means: Sequence[FundingSource]
) -> int:
    """Return the health at which the guard begins: the slowest needed means decides."""
    usable = [one for one in means if one.most > 0]
    quickest = min((one.seconds for one in usable), default=0)
    begin = max(wish.floor_ppm, begins_at(pace, quickest))
    left, slowest = to_repay(position.debt, begin, _target(wish, begin)), quickest
    for one in _by_cost(
        [each for each in usable if each.way is not RescueMethod.UNWIND], position.debt
    ):
        if left > 0:
            slowest, left = max(slowest, one.seconds), left - one.most
    return max(wish.floor_ppm, begins_at(pace, slowest))


def _target(wish: GuardSettings, begin: int) -> int:
    """Return the health to restore: the wish's, or enough above where it begins."""
    return max(wish.target_ppm, begin + STEP_PPM)


def decide(
    wish: GuardSettings,
    position: Position,
    pace: Volatility,
    means: Sequence[FundingSource],
    going: PendingActions,
) -> StepChoice:
    """Return what to do about a position at its present health."""
    health, debt = position.health_ppm, position.debt
    if health >= NO_DEBT or not debt:
        return StepChoice("it owes nothing")
    begin = begin_of(wish, position, pace, means)
    if health >= begin:
        return StepChoice(
            f"its health is {ratio(health)}, and the guard begins at {ratio(begin)}", begin
        )
    if going.acting:
        return StepChoice("a transaction on it is under way", begin)
    whole = to_repay(debt, health, _target(wish, begin))

    def need(one: FundingSource) -> int:
        """Return what is lacking; at the last, funds here do not wait for those on their way."""
        last = one.way is RescueMethod.REPAY and health < begins_at(pace, one.seconds)
        return whole if last else whole - going.coming

    whys, able = list[str](), list[FundingSource]()
    for one in _by_cost([each for each in means if each.way is not RescueMethod.UNWIND], whole):
        fault = _fault(one, need(one), position, going, wish)
        whys += [fault] if fault and fault not in whys else []
        able += [] if fault else [one]
    chosen = next((one for one in able if _in_time(one, health, pace)), None)
    quickest = chosen or min(able, key=lambda one: one.seconds, default=None)
    amount = 0
    if quickest is not None:
        amount = min(need(quickest), quickest.most, wish.most - going.spent)
    if quickest is None or (chosen is None and quickest.way is RescueMethod.BRING):
        last = _unwind(position, pace, means)
        quickest, amount = last or (quickest, amount)
    if quickest is None:
        whys += _waiting(pace, means)
        return StepChoice("; ".join(whys) or "there are no funds, and no order to unwind", begin)
    return StepChoice(_reason(position, begin, quickest, amount), begin, quickest, amount)


def _in_time(one: FundingSource, health: int, pace: Volatility) -> bool:
    """Return whether the health would still be above one when a means works."""
    return health * (PPM - pace.fall(one.seconds + SECONDS)) > PPM * PPM


def _waiting(pace: Volatility, means: Sequence[FundingSource]) -> list[str]:
    """Return when the position's own collateral would be sold, if there is an order."""
    orders = [one for one in means if one.way is RescueMethod.UNWIND]
    last = [
        min(begins_at(pace, order.seconds), order.below_ppm) for order in orders if not order.rests
    ]
    said = [f"its own collateral is sold only below {ratio(max(last))}"] if last else []
    return said + [
        f"its own collateral is not sold: {order.rests}" for order in orders if order.rests
    ]


def _reason(position: Position, begin: int, one: FundingSource, amount: int) -> str:
    health, debt = position.health_ppm, position.debt
    unwinds = one.way is RescueMethod.UNWIND
    after = _unwound(debt, health, amount, one) if unwinds else after_repaying(debt, health, amount)
    return (
        f"its health is {ratio(health)}, and the guard begins at {ratio(begin)}: {one.name} repays"
        f" {dollars(amount)} of {dollars(debt)}, which makes it {ratio(after)} and costs"
        f" {dollars(one.cost(amount))}"
    )


def _by_cost(means: Sequence[FundingSource], amount: int) -> list[FundingSource]:
    """Return means by what a repaid dollar costs, the quicker first where that is equal."""

    def key(one: FundingSource) -> tuple[int, int, str]:
        size = max(min(amount, one.most), 1)
        return one.cost(size) * PPM // size, one.seconds, one.name

    return sorted(means, key=key)


def _fault(
    one: FundingSource, need: int, position: Position, going: PendingActions, wish: GuardSettings
) -> str:
    """Return why a means is not used now, or nothing."""
    amount = max(min(need, one.most, wish.most - going.spent), 0)
    if need <= 0:
        return f"{dollars(going.coming)} are on their way to it, and are enough"
    if one.way is RescueMethod.BRING and going.coming:
        return f"{dollars(going.coming)} are on their way to it"
    if wish.most <= going.spent:
        return f"the {dollars(wish.most)} that may be spent within a day are"
    if one.rests or one.most <= 0:
        return f"{one.name}: {one.rests or 'there is nothing'}"
    if one.cost(amount) >= position.at_stake:
        return f"{one.name} would cost {dollars(one.cost(amount))}, more than a liquidation"
    if amount < max(WORTH * one.cost(amount), USD):
        return (
            f"{one.name}: {dollars(amount)} are not worth the {dollars(one.cost(amount))} it costs"
        )
    return ""


def _unwind(
    position: Position, pace: Volatility, means: Sequence[FundingSource]
) -> tuple[FundingSource, int] | None:
    """Return the cheapest unwinding that the owner ordered and that is due, with its amount."""
    health, debt = position.health_ppm, position.debt
    for one in _by_cost([each for each in means if each.way is RescueMethod.UNWIND], debt):
        last = begins_at(pace, one.seconds)
        if health >= min(last, one.below_ppm) or one.most <= 0 or one.rests:
            continue
        target = min(last + STEP_PPM, one.above_ppm - RESERVE_PPM // 10)
        amount = to_unwind(debt, health, target, one.threshold_ppm, one.cost_ppm)
        if one.whole:
            amount = debt if one.most >= debt else 0
        if amount and one.cost(amount) < position.at_stake:
            return one, min(amount, one.most)
    return None


def _unwound(debt: int, health: int, amount: int, one: FundingSource) -> int:
    """Return the health after so much of a debt was repaid with collateral."""
    if amount >= debt:
        return NO_DEBT
    lost = ppm_ceil(ppm_ceil(amount, PPM + one.cost_ppm), one.threshold_ppm)
    return max(health * debt // PPM - lost, 0) * PPM // (debt - amount)


def ratio(ppm: int) -> str:
    """Return a health as people write it."""
    return "without debt" if ppm >= NO_DEBT else f"{ppm / PPM:.3f}"


def dollars(amount: int) -> str:
    """Return µUSD as people write it: cents only where they matter."""
    return f"${amount / USD:,.2f}" if abs(amount) < 100 * USD else f"${amount / USD:,.0f}"
