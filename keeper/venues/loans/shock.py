"""Decide which prices move against a loan, and how its health factor follows them. No I/O.

A shock is a fall of some tokens against all others. `left_ppm` is the part of their price that
remains. Tokens of one price group move together.

| The loan | Falls | Keeps its dollar price |
|---|---|---|
| A long | each volatile group of which it holds more than it owes | all other tokens |
| A short | all but the volatile groups of which it owes more | the falling tokens |
| A loop, or a loan that neither move liquidates | all collateral | the debts |

Values are µUSD of the tokens that do not fall, at today's prices. `to_dollars` converts them.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from keeper.common.units import PPM, ceil_div
from keeper.venues.loans.liquidation_price import LiquidatingMove, PricedToken, price_group


@dataclass(frozen=True, slots=True)
class LoanExposure:
    """A loan's falling and steady parts. Collateral is multiplied by its threshold in ppm."""

    falling_collateral: int
    steady_collateral: int
    falling_debt: int
    steady_debt: int

    def debt_at(self, left_ppm: int) -> int:
        """Return the debt after a shock."""
        return self.steady_debt + self.falling_debt * left_ppm // PPM

    def health_at(self, left_ppm: int) -> int:
        """Return the health factor after a shock, rounded down."""
        collateral = self.steady_collateral + self.falling_collateral * left_ppm // PPM
        return collateral // max(self.debt_at(left_ppm), 1)

    def left_at(self, level_ppm: int) -> int:
        """Return the smallest shock that lowers the health factor to a level; 0 if none does."""
        gap = level_ppm * self.steady_debt - self.steady_collateral
        cushion = self.falling_collateral - level_ppm * self.falling_debt
        if cushion < gap:
            return PPM
        return ceil_div(gap * PPM, cushion) if gap > 0 else 0

    def changed(
        self, added: int, added_falls: bool, repaid: int, repaid_falls: bool
    ) -> LoanExposure:
        """Return the exposure with more collateral and less debt."""
        return LoanExposure(
            self.falling_collateral + added * added_falls,
            self.steady_collateral + added * (not added_falls),
            self.falling_debt - repaid * repaid_falls,
            self.steady_debt - repaid * (not repaid_falls),
        )


@dataclass(frozen=True, slots=True)
class Shock:
    """The price move that harms one loan.

    Args:
        exposure: the loan's.
        groups: the price groups whose dollar prices move.
        rises: these rise, because the loan is a short.
        collateral: if all collateral falls against the debts, the symbols that are not also owed.
    """

    exposure: LoanExposure
    groups: frozenset[str]
    rises: bool = False
    collateral: frozenset[str] | None = None

    def falls(self, symbol: str) -> bool:
        """Return whether a token falls."""
        is_named = price_group(symbol) in self.groups or symbol in (self.collateral or ())
        return is_named is not self.rises

    def to_dollars(self, value: int, left_ppm: int) -> int:
        """Return what a value in steady tokens is worth after a shock."""
        return value * PPM // max(left_ppm, 1) if self.rises else value

    def moved(self, symbol: str, value: int, left_ppm: int) -> int:
        """Return a token's dollar price or value after a shock."""
        if not self.falls(symbol):
            return self.to_dollars(value, left_ppm)
        return value if self.rises else value * left_ppm // PPM


def shock_of(
    collaterals: Sequence[PricedToken],
    debts: Sequence[PricedToken],
    health_ppm: int,
    move: LiquidatingMove | None,
) -> Shock:
    """Return a loan's shock. Its exposure has the health factor that the market reports."""
    held, owed = Counter[str](), Counter[str]()
    for part in collaterals:
        held[price_group(part.symbol)] += part.value * part.threshold_ppm
    for part in debts:
        owed[price_group(part.symbol)] += part.value
    debt, rises = owed.total(), move is not None and move.rises
    if move is None or move.against is None:
        groups = frozenset(
            group
            for group in (*held, *owed)
            if group and (held[group] < owed[group] * PPM) is rises
        )
        falling = [group for group in {*held, *owed} if (group in groups) is not rises]
        part_held, part_owed = (sum(side[group] for group in falling) for side in (held, owed))
        part_held = health_ppm * debt * part_held // max(held.total(), 1)
        exposure = LoanExposure(
            part_held, health_ppm * debt - part_held, part_owed, debt - part_owed
        )
        if groups and exposure.left_at(PPM):
            return Shock(exposure, groups, rises)
    symbols = frozenset(part.symbol for part in collaterals) - {part.symbol for part in debts}
    groups = frozenset(held.keys() - owed.keys() - {""})
    return Shock(LoanExposure(health_ppm * debt, 0, 0, debt), groups, collateral=symbols)
