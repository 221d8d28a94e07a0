"""Hold the margins of all accounts as columns, and sum them exactly.

IMR and MMR are the initial and maintenance margin requirements. Amounts are µUSD.
"""

from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import numpy.typing as npt

from keeper.common.units import PPM
from keeper.margin.engine import HEALTH_LIMIT, AccountMargin
from keeper.margin.positions import Bools, Ints, Splice, spliced

Exact = npt.NDArray[Any]
"""64-bit integers, or Python's integers where 64 bits do not hold a value."""

ACCOUNT_FIELDS, LEG_FIELDS = 7, 4
EQUITY, IMR, MMR, REQUIREMENT, HEALTH, GROSS, DIRECTION = range(ACCOUNT_FIELDS)
LEG_VALUE, LEG_EQUITY, LEG_NOTIONAL, LEG_SIZE = range(LEG_FIELDS)
"""The rows of `Margins.legs`: size · price, negative for a debt; the leg's part of its account's
equity; and for a position its notional and |size|, which are 0 for other legs."""


@dataclass(slots=True)
class Margins:
    """The margin of every account, and the value of every leg; see `AccountMargin`.

    Args:
        values: one row for each of the properties below, clamped to ± `HEALTH_LIMIT`.
        local: whether the account holds the required share of each venue's MMR at that venue.
        priced: whether all its legs have a price. Otherwise it has the values of an empty account.
        legs: the rows `LEG_VALUE` to `LEG_SIZE`. They are 0 for a leg without a price.
        exact: index → margin of the accounts whose values are clamped.
    """

    values: Ints
    local: Bools
    priced: Bools
    legs: Exact
    exact: dict[int, AccountMargin] = field(default_factory=dict)

    @classmethod
    def empty(cls, accounts: int, legs: int = 0) -> Margins:
        """Return the columns of accounts that hold nothing."""
        values = np.zeros((ACCOUNT_FIELDS, accounts), np.int64)
        values[HEALTH] = HEALTH_LIMIT
        local, priced = np.ones((2, accounts), np.bool_)
        return cls(values, local, priced, np.zeros((LEG_FIELDS, legs), np.int64))

    def _column(self, row: int) -> Ints:
        column: Ints = self.values[row]
        return column

    @property
    def equity(self) -> Ints:
        """Collateral after haircuts, plus unrealised profit, minus debt."""
        return self._column(EQUITY)

    @property
    def mmr(self) -> Ints:
        """The sum of the maintenance margin over venues."""
        return self._column(MMR)

    @property
    def requirement(self) -> Ints:
        """The maintenance requirement after hedges are netted."""
        return self._column(REQUIREMENT)

    @property
    def health(self) -> Ints:
        """The health factor, ppm."""
        return self._column(HEALTH)

    @property
    def gross(self) -> Ints:
        """The notional of positions and debts."""
        return self._column(GROSS)

    @property
    def direction(self) -> Ints:
        """The equity that is lost if all prices except those of stablecoins fall to zero."""
        return self._column(DIRECTION)

    @property
    def unhealthy(self) -> Bools:
        """Whether the account may be liquidated."""
        return (self.health < PPM) | ~self.local

    def near(self, health_ppm: int) -> Bools:
        """Return whether each account has a requirement, and a health factor below a limit."""
        return (self.requirement > 0) & (self.health < health_ppm)

    def of(self, chosen: Bools) -> Margins:
        """Return the clamped values of some accounts, without their legs."""
        values, legs = self.values.compress(chosen, axis=1), self.legs[:, :0]
        local, priced = self.local[chosen], self.priced[chosen]
        return replace(self, values=values, local=local, priced=priced, legs=legs, exact={})

    def updated(self, new: Margins, splice: Splice) -> Margins:
        """Return the columns after a splice, given those of its new accounts."""
        order = splice.accounts
        exact = self.exact | {at + len(self.local): margin for at, margin in new.exact.items()}
        if exact:
            moved = np.isin(order, list(exact)).nonzero()[0].tolist()
            exact = {at: exact[int(order[at])] for at in moved}
        return Margins(
            spliced(self.values, new.values, order),
            spliced(self.local, new.local, order),
            spliced(self.priced, new.priced, order),
            spliced(self.legs, new.legs, splice.legs),
            exact,
        )

    def put(self, index: int, margin: AccountMargin, gross: int, direction: int) -> None:
        """Write one account that the reference engine computed."""
        values = [margin.equity, margin.imr, margin.mmr, margin.requirement, margin.health_ppm]
        values += gross, direction
        self.values[:, index] = clamped = clamp(values)
        self.local[index] = margin.healthy_local
        if clamped != values:
            self.exact[index] = margin

    def amounts(self, index: int) -> tuple[int, int, int, int, int]:
        """Return an account's exact equity, IMR, MMR, requirement and health factor."""
        if (m := self.exact.get(index)) is not None:
            return m.equity, m.imr, m.mmr, m.requirement, m.health_ppm
        equity, imr, mmr, requirement, health = self.values[:GROSS, index].tolist()
        return equity, imr, mmr, requirement, health

    def totals(self) -> tuple[int, int, int]:
        """Return the exact Σ equity, Σ IMR and Σ MMR."""
        columns = self.values[:REQUIREMENT]
        high, low = (columns >> 32).sum(axis=1).tolist(), (columns & _LOW).sum(axis=1).tolist()
        sums = [(a << 32) + b for a, b in zip(high, low, strict=True)]
        for index in self.exact:
            for row, amount in enumerate(self.amounts(index)[:REQUIREMENT]):
                sums[row] += amount - int(columns[row, index])
        return sums[0], sums[1], sums[2]


_LOW = 0xFFFF_FFFF


def clamp(values: list[int]) -> list[int]:
    """Return values limited to ± `HEALTH_LIMIT`."""
    if max(map(abs, values)) <= HEALTH_LIMIT:
        return values
    return [max(-HEALTH_LIMIT, min(HEALTH_LIMIT, value)) for value in values]


def sum_by(groups: Ints, values: Exact, count: int) -> list[int]:
    """Return the exact sum of the values in each of `count` groups."""
    high, low = np.zeros((2, count), values.dtype)
    np.add.at(high, groups, values >> 32)
    np.add.at(low, groups, values & _LOW)
    return [(a << 32) + b for a, b in zip(high.tolist(), low.tolist(), strict=True)]
