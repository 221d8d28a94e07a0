"""Choose how much of each position of one unhealthy account to close.

    1. count every open award as executed
    2. close net exposure, first in the position where that frees the most requirement
    3. close equal values of both sides of a hedge, if closing all net exposure cannot be enough

An underlying's net exposure is its long less its short notional over all venues. Closing more than
that, or closing the smaller side, usually raises the requirement. Every bonus follows from the
account's actual health, and is deducted before the next step. A hedge requires less margin than two
such bonuses, so step 3 caps them. Closing one side lowers the health, so the rate of an earlier
award caps the later ones in its underlying. No rate exceeds the account's equity divided by its
notional, so that it can pay for closing everything. Every cap has the same floor, without which no
keeper would bid. Values are in µUSD, and an `index` names a leg.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from keeper.common.formulas.liquidation_size import bonus_ppm, close_limit, size_position
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, ceil_div, ppm_ceil
from keeper.margin.engine import AccountMargin, Engine
from keeper.settings.parameters import LiquidationParameters

MAX_STEPS = 8
"""Steps that close net exposure: two for each task. They bound the work for one account."""
MAX_HALVINGS = 6
"""Bounds the search for the part of a position whose closing lowers a scenario's loss."""
MIN_HEDGE_BONUS_PPM = 200
"""Pays a winner for the risk to its locked bond, which grows with the task's value."""
MIN_HEDGE_BONUS, GAS_MULTIPLE = 5 * PPM, 4
"""A capped task pays at least these µUSD plus this multiple of its chain's transaction cost."""


class PositionClose(NamedTuple):
    """A size to close, and the share of its value that the account pays for that."""

    size: int
    bonus_ppm: int


def least_bonus(engine: Engine, chain: ChainId) -> int:
    """Return the bonus in µUSD that pays for a task's gas on a chain."""
    return MIN_HEDGE_BONUS + GAS_MULTIPLE * engine.parameters.chain_of[chain].transaction_cost


def notional_of(engine: Engine, leg: Leg, size: int | None = None) -> int:
    """Return the value of a position or of `size` of it, rounded up."""
    rate = engine.marks.rate(leg)
    return ceil_div((abs(leg.size) if size is None else size) * rate.price, rate.divisor)


def size_within(engine: Engine, leg: Leg, value: int | None) -> int:
    """Return the largest size of a position that is worth at most `value`."""
    rate, size = engine.marks.rate(leg), abs(leg.size)
    return size if value is None else min(size, value * rate.divisor // rate.price)


def after_close(engine: Engine, leg: Leg, size: int, bonus: int = 0) -> Leg:
    """Return the leg after closing `size` at the agreed price for a `bonus` in ppm.

    The closed part loses its accrued funding, unless `Engine.with_funding` has settled it.
    """
    rate = engine.marks.rate(leg)
    part = size if leg.size > 0 else -size
    cash = part * rate.price // rate.divisor
    quote = leg.quote + cash - ppm_ceil(abs(cash), bonus)
    return Leg(leg.chain, leg.venue, leg.market, leg.kind, leg.size - part, quote, leg.funding)


def shortfall_basis(margin: AccountMargin, leg: Leg) -> tuple[int, int]:
    """Return (equity, requirement) that closing this leg is meant to repair.

    If the account as a whole is healthy, it fails a venue's own requirement, so those figures are
    the equity and maintenance margin at the leg's venue.
    """
    if margin.healthy_global:
        for part in margin.venues:
            if (part.chain, part.venue) == (leg.chain, leg.venue):
                return part.equity, part.mmr
    return margin.equity, margin.requirement


class ClosePlan:
    """Plans the closes of one account. `_legs` and `_margin` are the account after those so far.

    Args:
        engine: the view's margin engine.
        rules: the liquidation parameters in force.
        legs, margin: the account in the snapshot.
        awarded: index → the close of an open award.
        caps_bonus: whether the venues pay the bonus that an award names.
        gas_doublings: how often the least bonus for gas is doubled, because no keeper has bid.
        awarded_rates: underlying → the bonus in ppm of an earlier award.
    """

    def __init__(
        self,
        engine: Engine,
        rules: LiquidationParameters,
        legs: Sequence[Leg],
        margin: AccountMargin,
        awarded: Mapping[int, PositionClose],
        *,
        caps_bonus: bool = True,
        gas_doublings: int = 0,
        awarded_rates: Mapping[int, int] | None = None,
    ) -> None:
        self._caps_bonus, self._gas_doublings = caps_bonus, gas_doublings
        self._engine, self._rules, self._actual = engine, rules, margin
        self._legs = list(map(engine.with_funding, legs))
        for index, (size, bonus) in awarded.items():
            leg = self._legs[index]
            self._legs[index] = after_close(engine, leg, min(size, abs(leg.size)), bonus)
        self._margin = self._evaluate(self._legs) if awarded else margin
        self._underlyings = {
            index: engine.marks.rate(leg).underlying
            for index, leg in enumerate(self._legs)
            if leg.kind is LegKind.PERP and notional_of(engine, leg) > 0
        }
        self._awarded_rates = awarded_rates or {}
        self._affordable_ppm = PPM
        if caps_bonus:
            notional = sum(notional_of(engine, self._legs[index]) for index in self._underlyings)
            self._affordable_ppm = self._margin.equity * PPM // max(1, notional)
        self._has_both_sides = len({legs[index].size > 0 for index in self._underlyings}) > 1
        self._sizes: dict[int, int] = {}
        self._paid: dict[int, int] = {}  # the sum of size · bonus over the steps
        self._allowed: dict[int, int] = {}  # the sizes that may still be closed

    def closes(self, limits: Mapping[int, int | None], max_legs: int) -> dict[int, PositionClose]:
        """Return index → close for at most `max_legs` positions. Call it once.

        Args:
            limits: the positions that can get a task, each with its maximum value or None.
            max_legs: the maximum number of tasks.
        """
        self._allowed = {
            index: size_within(self._engine, self._legs[index], limit)
            for index, limit in limits.items()
            if index in self._underlyings
        }
        unwinds = self._has_both_sides and any(self._hedges()) and not self._net_is_enough()
        # Tiny net exposures, for which no keeper bids, must leave places for a hedge.
        self._close_net_exposure(max_legs // 2 if unwinds else max_legs)
        for pair in sorted(self._hedges(), key=self._hedged_value, reverse=True) if unwinds else ():
            if len({*self._sizes, *pair}) <= max_legs and not self._net_is_enough():
                self._close_hedge(pair)
        return {
            index: PositionClose(size, self._paid[index] // max(1, size))
            for index, size in self._sizes.items()
        }

    # --- net exposure

    def _close_net_exposure(self, max_legs: int) -> None:
        candidates = set(self._allowed)
        for _ in range(MAX_STEPS):
            if self._margin.healthy:
                return
            if len(self._sizes) >= max_legs:
                candidates &= self._sizes.keys()
            best = max(self._useful_parts(candidates), default=None)
            if best is None:
                return
            freed, index, part = best
            if size := self._size_to_target(index, part, freed):
                self._close(self._cheaper_close(candidates, index, size) or {index: size})
            else:
                candidates.remove(index)

    def _useful_parts(self, candidates: Iterable[int]) -> Iterator[tuple[int, int, int]]:
        """Yield (requirement freed, index, size) for each part whose closing does no harm."""
        failing = {(part.chain, part.venue) for part in self._margin.venues if not part.healthy}
        for index in candidates:
            leg = self._legs[index]
            if not self._allowed[index]:
                continue
            if self._margin.healthy_global:  # a venue's own requirement has no offsets
                size = abs(leg.size) if (leg.chain, leg.venue) in failing else 0
            else:
                size = self._net_size(self._legs, index)
            if not size:
                continue
            freed = self._freed({index: size})
            # In a scenario, other underlyings offset this one, so the first half may free the most.
            for _ in range(MAX_HALVINGS if self._has_both_sides else 0):
                by_half = self._freed({index: size // 2})
                if size == 1 or 5 * by_half <= 3 * freed:
                    break
                size, freed = size // 2, by_half
            if freed >= 0:
                yield freed, index, size

    def _cheaper_close(self, candidates: Iterable[int], best: int, size: int) -> dict[int, int]:
        """Return a smaller, whole position that frees twice as much per dollar as `size` of `best`.

        An underlying takes the largest ratio of its positions, so a small one on a slow chain can
        cause most of the requirement. A position below `full_value` might get no bid.
        """
        planned = notional_of(self._engine, self._legs[best], size)
        for index in sorted(candidates) if not self._margin.healthy_global else ():
            leg = self._legs[index]
            whole, value = {index: abs(leg.size)}, notional_of(self._engine, leg)
            if (
                self._rules.full_value <= value < planned
                and self._allowed[index] == abs(leg.size)
                and self._freed(whole) * planned > 2 * max(0, self._freed({best: size})) * value
            ):
                return whole
        return {}

    def _net_size(self, legs: Sequence[Leg], index: int) -> int:
        """Return the size of a position that no opposite position in its underlying offsets."""
        leg = legs[index]
        if not self._has_both_sides:
            return abs(leg.size)
        net = sum(
            notional_of(self._engine, legs[other]) * (1 if legs[other].size * leg.size > 0 else -1)
            for other, underlying in self._underlyings.items()
            if underlying == self._underlyings[index]
        )
        return size_within(self._engine, leg, max(0, net))

    def _size_to_target(self, index: int, part: int, freed: int) -> int:
        """Return how much to close of a position's `part`, which as a whole frees `freed`."""
        engine, leg = self._engine, self._legs[index]
        held, freed_ppm = notional_of(engine, leg), freed * PPM // notional_of(engine, leg, part)
        equity, requirement = shortfall_basis(self._margin, leg)
        value = size_position(
            held, equity, requirement, freed_ppm, self._rules, bonus=self._bonus(index)
        ).value
        if index in self._sizes:  # the close factor applies to the sum of the steps
            closed = notional_of(engine, leg, self._sizes[index])
            limit = close_limit(held + closed, *shortfall_basis(self._actual, leg), self._rules)
            value = min(value, max(0, limit - closed))
        return min(self._size_for(index, value), part)

    # --- hedges

    def _net_is_enough(self) -> bool:
        """Return whether closing all net exposure, now or later, would restore the health."""
        if self._margin.healthy_global:
            return True
        legs = list(self._legs)
        for index in self._underlyings:
            size = self._net_size(legs, index)
            legs[index] = after_close(self._engine, legs[index], size, self._bonus(index))
        return self._evaluate(legs).healthy_global

    def _hedges(self) -> Iterator[tuple[int, int]]:
        """Yield each long and short position in one underlying that can both be reduced."""
        indices = [index for index, size in self._allowed.items() if size]
        for long in indices:
            for short in indices:
                is_opposite = self._legs[long].size > 0 > self._legs[short].size
                if is_opposite and self._underlyings[long] == self._underlyings[short]:
                    yield long, short

    def _hedged_value(self, pair: tuple[int, int]) -> int:
        return min(notional_of(self._engine, self._legs[at], self._allowed[at]) for at in pair)

    def _close_hedge(self, pair: tuple[int, int]) -> None:
        if not (side := self._hedged_value(pair)):
            return
        freed = max(0, self._freed({index: self._size_for(index, side) for index in pair}))
        bonus, usual = max(map(self._bonus, pair)), max(map(self._usual_bonus, pair))
        if self._caps_bonus:
            bonus = min(bonus, self._hedge_cap(freed, 2 * side))
        both = size_position(
            2 * side,
            self._margin.equity,
            self._margin.requirement,
            freed * PPM // (2 * side),
            self._rules,
            bonus=bonus,
        )
        value = ceil_div(both.value, 2)
        if bonus < usual:  # a larger task pays for its gas without exceeding the cap
            least = max(map(self._least_bonus, pair))
            value = min(side, max(value, ceil_div(least * PPM, bonus)))
            bonus = min(usual, max(bonus, ceil_div(least * PPM, value)))
        self._close({index: self._size_for(index, value) for index in pair}, bonus)

    def _hedge_cap(self, freed: int, value: int) -> int:
        """Return the bonus in ppm that takes half of the equity behind the requirement `freed`.

        The other half raises the health, so that a part of the hedge can stay open.
        """
        equity = min(freed, freed * self._margin.equity // max(1, self._margin.requirement))
        return max(MIN_HEDGE_BONUS_PPM, equity * PPM // (2 * value))

    def _least_bonus(self, index: int) -> int:
        return least_bonus(self._engine, self._legs[index].chain) << self._gas_doublings

    # --- the effects of closing

    def _close(self, sizes: Mapping[int, int], hedge_bonus: int | None = None) -> None:
        self._legs = self._after(sizes, hedge_bonus)
        self._margin = self._evaluate(self._legs)
        for index, size in sizes.items():
            bonus = self._paid_bonus(index, size, hedge_bonus)
            self._sizes[index] = self._sizes.get(index, 0) + size
            self._paid[index] = self._paid.get(index, 0) + size * bonus
            self._allowed[index] -= size

    def _freed(self, sizes: Mapping[int, int]) -> int:
        """Return by how much closing `sizes` lowers the requirement that the account fails."""
        before, after = self._margin, self._evaluate(self._after(sizes))
        if before.healthy_global:
            return before.mmr - after.mmr
        return before.requirement - after.requirement

    def _after(self, sizes: Mapping[int, int], hedge_bonus: int | None = None) -> list[Leg]:
        legs = list(self._legs)
        for index, size in sizes.items():
            legs[index] = after_close(
                self._engine, legs[index], size, self._paid_bonus(index, size, hedge_bonus)
            )
        return legs

    def _evaluate(self, legs: Sequence[Leg]) -> AccountMargin:
        return self._engine.margin(self._engine.rows(legs))

    def _usual_bonus(self, index: int) -> int:
        return bonus_ppm(*shortfall_basis(self._actual, self._legs[index]), self._rules)

    def _bonus(self, index: int) -> int:
        cap = min(self._affordable_ppm, self._awarded_rates.get(self._underlyings[index], PPM))
        return min(self._usual_bonus(index), max(MIN_HEDGE_BONUS_PPM, cap))

    def _paid_bonus(self, index: int, size: int, hedge_bonus: int | None) -> int:
        """Return a step's bonus in ppm. A capped task pays for its gas, so that it finds bids."""
        usual = self._usual_bonus(index)
        if hedge_bonus is not None:
            return min(usual, hedge_bonus)
        if (bonus := self._bonus(index)) == usual:
            return usual
        value = notional_of(self._engine, self._legs[index], self._sizes.get(index, 0) + size)
        return min(usual, max(bonus, ceil_div(self._least_bonus(index) * PPM, max(1, value))))

    def _size_for(self, index: int, value: int) -> int:
        """Return the size that is worth `value`, rounded up, as far as it may be closed."""
        rate = self._engine.marks.rate(self._legs[index])
        return min(self._allowed[index], ceil_div(value * rate.divisor, rate.price))
