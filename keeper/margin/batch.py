"""Compute the margin of all accounts, with a choice of engines that give identical results.

    python   the reference, account by account
    numpy    vectorized over columns          ┐ accounts that could overflow 64 bits
    numba    one compiled loop                ┘ fall back to the reference

The book holds the legs of all accounts. A rate holds the constants that value one kind of leg
(marks.py): size · price / divisor is µUSD, and `weight` is the ppm of that value that counts
towards equity. A perp's `quote` is the µUSD exchanged for its size, and its `funding` is the
market's funding index at its last settlement.
"""

from collections.abc import Callable, Iterable

import numpy as np

from keeper.common.legs import LegKind
from keeper.common.units import PPM
from keeper.margin import numpy_engine
from keeper.margin.columns import Margins, book_columns
from keeper.margin.engine import Engine, Row
from keeper.margin.marks import Marks
from keeper.margin.positions import Positions
from keeper.settings.parameters import RiskGroup

NUMBA, NUMPY, PYTHON = "numba", "numpy", "python"


def available_engines() -> list[str]:
    """Return the installed engines, fastest first."""
    try:
        import numba
    except ImportError:
        return [NUMPY, PYTHON]
    return [NUMBA, NUMPY, PYTHON] if numba.__version__ else [NUMPY, PYTHON]


def exposures(legs: Iterable[Row]) -> tuple[int, int]:
    """Return an account's gross notional and its net exposure to prices, in µUSD.

    The first sums its perps and debts. The second is the equity that it would lose if all prices
    except those of stablecoins fell to zero.
    """
    gross = direction = 0
    for rate, size, _, _ in legs:
        signed = -size if rate.kind == LegKind.DEBT else size
        value = signed * rate.price // rate.divisor
        if rate.kind != LegKind.COLLATERAL:
            gross -= -abs(size) * rate.price // rate.divisor
        if rate.group != RiskGroup.STABLE:
            direction += value if rate.kind == LegKind.PERP else value * rate.weight // PPM
    return gross, direction


def evaluate_book(book: Positions, marks: Marks, engine: str = NUMPY) -> Margins:
    """Return the margin of every account.

    Args:
        book: the accounts.
        marks: prices, funding and ages of the tick.
        engine: one of `available_engines()`.

    Raises:
        Unpriced: a key has no price or parameters.
        ValueError: there is no such engine, or a holding has a negative size.
    """
    if engine == PYTHON:
        return _with_reference(book, marks, Margins.empty(len(book)), range(len(book)))
    if engine != NUMPY and engine not in available_engines():  # the call imports numba: slow
        raise ValueError(f"engine {engine!r} is not one of {', '.join(available_engines())}")
    run: Callable[..., tuple[Margins, np.ndarray]] = numpy_engine.margins
    if engine == NUMBA:
        from keeper.margin import numba_engine

        run = numba_engine.margins
    # `outside_guards` marks the accounts that could overflow 64 bits.
    margins, outside_guards = run(book, book_columns(book, marks))
    return _with_reference(book, marks, margins, [int(i) for i in np.flatnonzero(outside_guards)])


def _with_reference(book: Positions, marks: Marks, out: Margins, indices: Iterable[int]) -> Margins:
    engine = Engine(marks)
    rates = [marks.rate_of(key) for key in book.keys]
    for index in indices:
        legs = [(rates[k], size, quote, funding) for k, size, quote, funding in book.entries(index)]
        out.put(index, engine.margin(legs), *exposures(legs))
    return out
