"""Size the closes of an account under the rule sets without `plans_closes`, which are frozen."""

from collections.abc import Callable, Iterator, Sequence
from collections.abc import Set as AbstractSet

from keeper.common.legs import Leg
from keeper.common.liquidation_size import Bound, size_position
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.margin.engine import AccountMargin, Engine
from keeper.snapshot.competition.close_plan import after_close, notional_of, shortfall_basis
from keeper.snapshot.competition.task import (
    MAX_LEGS,
    AwardedTasks,
    Market,
    RequiredClose,
    Target,
    capacity_of,
    is_closable,
    target_of,
)
from keeper.snapshot.decisions import Context


def unplanned_closes(
    context: Context,
    engine: Engine,
    account: bytes,
    markets: AbstractSet[Market],
    capacity_left: dict[tuple[ChainId, bytes], int],
    awarded: AwardedTasks,
    max_value: Callable[[Target], int | None],
) -> Iterator[RequiredClose]:
    """Yield an account's closes. Each leg is judged whole, which closes too much of a hedge."""
    legs = list(context.legs[account])
    closable_legs = [index for index, leg in enumerate(legs) if is_closable(leg, markets)]
    for _ in range(MAX_LEGS):
        margin = engine.margin(engine.rows(legs))
        best = None if margin.healthy else _best_leg(engine, legs, closable_legs, margin)
        if best is None:
            return
        index, freed = best
        leg, target = legs[index], target_of(account, legs[index])
        if task := awarded.get(target.position):
            size = min(abs(leg.size), task.size)
        else:
            place = (leg.chain, leg.market)
            capacity = capacity_of(target, capacity_left, max_value)
            value, size, bonus = _size(context, engine, leg, freed, margin, capacity)
            if size == 0:
                return
            if place in capacity_left:
                capacity_left[place] -= value
            yield RequiredClose(target, size, value, bonus, seen_size=leg.size)
        closable_legs.remove(index)
        legs[index] = after_close(engine, leg, size)


def _best_leg(
    engine: Engine, legs: Sequence[Leg], closable_legs: Sequence[int], margin: AccountMargin
) -> tuple[int, int] | None:
    """Return which leg frees most requirement when it is closed, and how much, or None."""
    best: tuple[int, Leg, int] | None = None
    for index in closable_legs:
        leg = legs[index]
        without = [*legs[:index], after_close(engine, leg, abs(leg.size)), *legs[index + 1 :]]
        after = engine.margin(engine.rows(without))
        freed = max(0, shortfall_basis(margin, leg)[1] - shortfall_basis(after, leg)[1])
        if best is None or (freed, leg.key) > (best[0], best[1].key):
            best = (freed, leg, index)
    return None if best is None else (best[2], best[0])


def _size(
    context: Context,
    engine: Engine,
    leg: Leg,
    freed: int,
    margin: AccountMargin,
    capacity: int | None,
) -> tuple[int, int, int]:
    """Return µUSD and size to close of a leg, and the bonus that this was computed for, ppm."""
    rate, notional = engine.marks.rate(leg), notional_of(engine, leg)
    if notional == 0:
        return 0, abs(leg.size), 0
    equity, requirement = shortfall_basis(margin, leg)
    close = size_position(
        notional,
        equity,
        requirement,
        freed * PPM // notional,
        context.parameters.liquidation,
        capacity,
    )
    if close.value == 0:
        return 0, 0, 0
    # SMALL means that the remainder would be dust, and WHOLE that the target needs all of it.
    if close.value >= notional or close.bound in (Bound.SMALL, Bound.WHOLE):
        return notional, abs(leg.size), close.bonus_ppm
    size = min(abs(leg.size), ceil_div(close.value * rate.divisor, rate.price))
    return close.value, size, close.bonus_ppm
