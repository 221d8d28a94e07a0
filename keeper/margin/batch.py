"""Compute the margin of all accounts, with either of two engines that give identical results.

    numpy    vectorised over columns; accounts that could overflow 64 bits go to the reference
    python   the reference, account by account

A rate holds the constants that value one kind of leg (marks.py).
"""

from collections.abc import Iterable, Sequence

import numpy as np

from keeper.common.legs import LegKind
from keeper.common.units import PPM
from keeper.margin import numpy_engine
from keeper.margin.columns import EQUITY, HEALTH, LEG_EQUITY, LEG_FIELDS, Margins
from keeper.margin.engine import FUNDING_UNIT, HEALTH_LIMIT, Engine, Row
from keeper.margin.marks import Marks, Rate, RateKey, Unpriced
from keeper.margin.positions import Positions
from keeper.settings.parameters import RiskGroup

NUMPY, PYTHON = "numpy", "python"
ENGINES = {NUMPY: NUMPY, PYTHON: PYTHON, "numba": NUMPY}
"""The names that `keeper audit risk --engine` accepts, and the engine that each selects."""
_PERP, _DEBT, _STABLE = int(LegKind.PERP), int(LegKind.DEBT), int(RiskGroup.STABLE)


def leg_values(row: Row) -> tuple[int, int, int, int]:
    """Return a leg's entries in `Margins.legs`."""
    rate, size, quote, funding = row
    value = (-size if rate.kind == _DEBT else size) * rate.price // rate.divisor
    if rate.kind != _PERP:
        return value, value * rate.weight // PPM, 0, 0
    equity = value + quote + -size * (rate.funding - funding) // FUNDING_UNIT
    return value, equity, -(-abs(size) * rate.price // rate.divisor), abs(size)


def exposures(legs: Iterable[Row]) -> tuple[int, int]:
    """Return an account's gross notional and its net exposure to prices, in µUSD.

    The first sums its perps and debts. The second is the equity that it would lose if all prices
    except those of stablecoins fell to zero.
    """
    gross = direction = 0
    for row in legs:
        rate, (value, equity, notional, _) = row[0], leg_values(row)
        gross += -value if rate.kind == _DEBT else notional
        if rate.group != _STABLE:
            direction += value if rate.kind == _PERP else equity
    return gross, direction


def rates_of(keys: Iterable[RateKey], marks: Marks) -> list[Rate | None]:
    """Return the rate of each key, or None if it has no price or no parameters."""
    rates: list[Rate | None] = []
    for key in keys:
        try:
            rates.append(marks.rate_of(key))
        except Unpriced:
            rates.append(None)
    return rates


def evaluate_book(book: Positions, marks: Marks, engine: str = NUMPY) -> Margins:
    """Return the margin of every account whose legs all have a price, and the value of each leg.

    Raises:
        ValueError: `engine` is not in `ENGINES`, or a holding has a negative size.
    """
    if engine not in ENGINES:
        raise ValueError(f"engine {engine!r} is not one of {', '.join(ENGINES)}")
    rates = rates_of(book.keys, marks)
    if ENGINES[engine] == PYTHON:
        out, outside = Margins.empty(len(book), len(book.key)), np.ones(len(book), np.bool_)
    else:
        out, outside = numpy_engine.margins(book, marks, rates)
        if marks.payable:
            _deduct_unpayable(book, marks, out)
            outside |= (np.abs(out.health) == HEALTH_LIMIT) & (out.requirement > 0)
    if None in rates:
        unpriced = book.owner[np.array([rate is None for rate in rates])[book.key]]
        out.values[:, unpriced] = Margins.empty(1).values
        out.local[unpriced], out.priced[unpriced] = True, False
    if outside.any():
        _with_reference(book, Engine(marks), rates, out, outside.nonzero()[0].tolist())
    return out


def _deduct_unpayable(book: Positions, marks: Marks, out: Margins) -> None:
    """Lower the vectorised engine's results by the gains that insolvent pools cannot pay."""
    for chain, share in marks.payable.items():
        legs = np.array(
            [(key.kind, key.chain) == (_PERP, chain) for key in book.keys], np.bool_
        ).take(book.key)
        results = np.zeros(len(book), np.int64)
        np.add.at(results, book.owner[legs], out.legs[LEG_EQUITY][legs])
        out.values[EQUITY] -= numpy_engine.ppm_ceil(np.maximum(results, 0), PPM - share)
    out.values[HEALTH] = numpy_engine.health(out.equity, out.requirement)


def _with_reference(
    book: Positions, engine: Engine, rates: Sequence[Rate | None], out: Margins, indices: list[int]
) -> None:
    for index in indices:
        legs, values = [], []
        for key, size, quote, funding in book.entries(index):
            if (rate := rates[key]) is None:
                values.append((0,) * LEG_FIELDS)
            else:
                legs.append((rate, size, quote, funding))
                values.append(leg_values(legs[-1]))
        if out.priced[index]:
            out.put(index, engine.margin(legs), *exposures(legs))
        if sum(abs(value) for leg in values for value in leg) >= HEALTH_LIMIT:
            out.legs = out.legs.astype(object, copy=False)
        for at, leg in enumerate(values, int(book.starts[index])):
            out.legs[:, at] = leg
