"""Choose the price move of a rehearsal, and compute what it does to a loan without a guard. No I/O.

A point of the crash is a *fall* in ppm. A price that harms a loan by rising is divided by the
factor that the others are multiplied with.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from math import floor

from keeper.common.units import PPM
from keeper.venues.aave_v3.rules import NEWEST_RULES, max_repay_value
from keeper.venues.loans.liquidation_price import price_group
from keeper.venues.loans.position import Position, TokenPosition

BEYOND_PPM = 10_000
"""By default, the crash ends this far beyond a loan's liquidation price."""
MIN_STEP_PPM, MAX_STEP_PPM = 2_500, 50_000
_STEPS_BELOW_TRIGGER = 4
"""A loan takes this many steps from its trigger to 1, so that a last resort gets its turn."""


@dataclass(frozen=True, slots=True)
class AssetMove:
    """The move of a price group, or of one token against its group, up to a fall."""

    rises: bool
    end_ppm: int


@dataclass(frozen=True, slots=True)
class Crash:
    """The moves by price group, and those of single tokens by symbol."""

    groups: Mapping[str, AssetMove]
    tokens: Mapping[str, AssetMove]

    @property
    def end_ppm(self) -> int:
        """The fall at which all prices have stopped."""
        moves = *self.groups.values(), *self.tokens.values()
        return max((move.end_ppm for move in moves), default=0)

    def _moves(self, symbol: str) -> list[AssetMove]:
        moves = self.groups.get(symbol and price_group(symbol)), self.tokens.get(symbol.upper())
        return list(filter(None, moves))

    def factor(self, symbol: str, fall_ppm: int) -> Fraction:
        """Return a token's price at a fall, as a multiple of today's. No symbol means dollars."""
        factor = Fraction(1)
        for move in self._moves(symbol):
            left = Fraction(PPM - min(fall_ppm, move.end_ppm), PPM)
            factor *= 1 / left if move.rises else left
        return factor

    def separates(self, first: str, second: str) -> bool:
        """Return whether one token's price changes against another's."""
        return self._moves(first) != self._moves(second)

    def unguarded(self, position: Position, fall_ppm: int) -> Position:
        """Return a position at a fall if nobody acts."""

        def moved(parts: Iterable[TokenPosition]) -> tuple[TokenPosition, ...]:
            return tuple(
                replace(part, price=floor(part.price * self.factor(part.symbol, fall_ppm)))
                for part in parts
            )

        after = replace(
            position, debts=moved(position.debts), collaterals=moved(position.collaterals)
        )
        weighted = sum(part.value * part.threshold_ppm for part in after.collaterals)
        return replace(after, health_ppm=weighted // max(after.debt, 1))


def plan_crash(loans: Sequence[tuple[Position, int]], fall_ppm: int = 0) -> Crash:
    """Return the crash for some loans, each with the fall that its funds are said to cover.

    Each price goes beyond the nearest liquidation price, and beyond those of further loans while
    the funds of the nearer ones should last. A `fall_ppm` replaces that. If loans need opposite
    moves of one price, the nearest decides.
    """
    needs = []
    for position, covered_ppm in loans:
        if (move := position.liquidating_move) is not None:
            left = PPM * PPM // (PPM + move.move_ppm) if move.rises else PPM + move.move_ppm
            needs.append((PPM - min(left, PPM) * (PPM - BEYOND_PPM) // PPM, covered_ppm, move))
    groups, tokens, limits = dict[str, AssetMove](), dict[str, AssetMove](), dict[str, int]()
    for end_ppm, covered_ppm, move in sorted(needs, key=lambda need: need[0]):
        symbol = move.token.symbol
        moves, name = (tokens, symbol.upper()) if move.against else (groups, price_group(symbol))
        if name not in moves or (moves[name].rises == move.rises and end_ppm < limits[name]):
            moves[name] = AssetMove(move.rises, fall_ppm or end_ppm)
            limits[name] = min(limits.get(name, PPM), covered_ppm)
    return Crash(groups, tokens)


def next_fall(fall_ppm: int, levels: Iterable[tuple[int, int]]) -> int:
    """Return the fall after one more step, given each loan's health factor and trigger."""
    steps = [
        (max(health - trigger, 0) + (trigger - PPM) // _STEPS_BELOW_TRIGGER) * PPM // max(health, 1)
        for health, trigger in levels
    ]
    step = max(min([*steps, MAX_STEP_PPM]), MIN_STEP_PPM)
    return PPM - (PPM - fall_ppm) * (PPM - step) // PPM


def liquidation(position: Position, *, is_aave: bool) -> tuple[int, int]:
    """Return the µUSD of debt that a position's first liquidation may repay, and its penalty."""
    if position.health_ppm >= PPM or not position.collaterals:
        return 0, 0
    debt, collateral = position.debts[0].value, position.collaterals[0].value
    if is_aave:  # its rules are in 10**-8 USD
        values = 100 * position.debt, 100 * debt, 100 * collateral
        debt = max_repay_value(NEWEST_RULES, position.health_ppm, *values) // 100
    repaid = min(debt, collateral * PPM // (PPM + position.penalty_ppm))
    return repaid, repaid * position.penalty_ppm // PPM
