"""Keep the health factors of a position book, without the accounts that this keeper guards."""

from collections.abc import Collection, Mapping

import numpy as np

from keeper.common.units import PPM
from keeper.venues.lending.candidates import CANDIDATE_HEALTH_FACTOR
from keeper.venues.lending.position_book import HealthScores, PositionBook, UnitValue
from keeper.venues.port import WATCH_PPM

_MIN_PARTIAL_ROWS, _MAX_PARTIAL_SHARE = 2_000, 0.1
"""In a smaller book, or beyond this share of the rows, it is as fast to score all of them."""
_AT_RISK_HEALTH = CANDIDATE_HEALTH_FACTOR + 1e-9
Values = Mapping[int, UnitValue]


class BookScores:
    """The latest scores of one book. `version` is the book's version when they were computed."""

    def __init__(self, book: PositionBook) -> None:
        self.latest = HealthScores(np.zeros(0), np.zeros(0))
        self.version = -1
        self._book = book
        self._complete: tuple[int, Values, HealthScores] = -1, {}, self.latest
        """The last scores of all rows, after the book's version and the unit values then."""
        self._excluded: tuple[frozenset[bytes], int, list[int]] = frozenset(), 0, []
        """The guarded addresses, how many rows were searched for them, and the rows found."""

    @property
    def near_count(self) -> int:
        """The number of positions near liquidation."""
        return int(np.count_nonzero(self.latest.health < WATCH_PPM / PPM))

    @property
    def debtor_count(self) -> int:
        """The number of positions with debt."""
        return int(np.count_nonzero(self.latest.health != np.inf))

    def is_liquidatable(self, key: bytes) -> bool:
        """Return whether a position of the book is a candidate by the latest scores."""
        row, health = self._book.row(key), self.latest.health
        return row < len(health) and bool(health[row] < CANDIDATE_HEALTH_FACTOR)

    def update(self, values: Values, guarded: Collection[bytes]) -> None:
        """Score every row."""
        addresses, (before, searched, rows) = frozenset(guarded), self._excluded
        if addresses != before:
            searched, rows = 0, []
        new = enumerate(self._book.keys[searched:], searched) if addresses else ()
        rows = rows + [row for row, key in new if key[-20:] in addresses]
        self._excluded = addresses, len(self._book), rows
        self.latest, self.version = self._book.scores(values, rows), self._book.version
        self._complete = self.version, values, self.latest

    def update_at_risk(self, values: Values, guarded: Collection[bytes]) -> None:
        """Score the rows that have changed or can be liquidatable. The others keep older scores."""
        book, (version, before, complete) = self._book, self._complete
        is_same = len(book) == len(complete.health) and frozenset(guarded) == self._excluded[0]
        if is_same and len(book) >= _MIN_PARTIAL_ROWS and before.keys() == values.keys():
            lowest = complete.health * _lowest_ratio(before, values)
            is_due = (lowest < _AT_RISK_HEALTH) | book.changed_since(version)
            is_due[self._excluded[2]] = False
            rows = np.flatnonzero(is_due)
            if len(rows) <= _MAX_PARTIAL_SHARE * len(book):
                part = book.scores_of(rows, values)
                self.latest = HealthScores(complete.health.copy(), complete.profit.copy())
                self.latest.health[rows], self.latest.profit[rows] = part.health, part.profit
                self.version = book.version
                return
        self.update(values, guarded)


def _lowest_ratio(before: Values, after: Values) -> float:
    """Return a lower bound, at most 1, of any new health factor divided by the old one."""
    collateral = debt = 1.0
    for column, old in before.items():
        new = after[column]
        if column & 1 and new.dollars:
            debt = min(debt, old.dollars / new.dollars)
        elif not column & 1 and (weight := old.dollars * old.threshold):
            collateral = min(collateral, new.dollars * new.threshold / weight)
    return collateral * debt
