"""Every borrower's balances in arrays, so that all health factors are computed in one pass.

A position is a few (slot, amount) legs. A slot is a number that the venue assigns to an asset: even
for collateral, and odd for debt. The venue gives the dollar value of one unit of each. Amounts are
scaled balances or shares, so interest changes those unit values and not the book.

The arrays hold floats and only select candidates. Exact amounts are kept beside them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from keeper.chain.port import BlockRef

Floats = npt.NDArray[np.float64]
Rows = npt.NDArray[np.intp]
Legs = Sequence[tuple[int, int]]

_LEG = np.dtype([("slot", ">u2"), ("high", ">u8"), ("low", ">u8")])
_ROW = np.dtype([("first", "i8"), ("read_at", "i8"), ("version", "i8")])
"""The index of a position's first leg, the block at which the position was last read, and the
book's version after its last change."""


def pack(legs: Legs) -> bytes:
    """Return legs as they are stored: 2 bytes of slot and 16 bytes of amount each."""
    return b"".join(slot.to_bytes(2) + amount.to_bytes(16) for slot, amount in sorted(legs))


@dataclass(frozen=True, slots=True)
class UnitValue:
    """Dollars of one unit of a slot; for collateral, also its liquidation threshold and bonus."""

    dollars: float
    threshold: float = 1.0
    bonus: float = 0.0


@dataclass(frozen=True, slots=True)
class HealthScores:
    """By row: the health factor, and the dollars of bonus if the whole position were liquidated.

    The health factor is infinite without debt, and NaN if a leg has no value.
    """

    health: Floats
    profit: Floats


@dataclass(frozen=True, slots=True)
class TotalDebt:
    """One debt in scaled units: the contract's total, the book's sum, and the dollars of a unit."""

    total: int
    known: float
    dollars: float

    @property
    def gap(self) -> float:
        """The units whose borrowers the book lacks."""
        return self.total - self.known


class PositionBook:
    """The positions of one venue. A key keeps its row for the life of the book.

    Args:
        offset: added to the slots of a key, so that each market can have slots of its own. A slot
            with its offset is a column.
    """

    def __init__(self, offset: Callable[[bytes], int] | None = None) -> None:
        self.keys: list[bytes] = []
        self.columns: set[int] = set()
        """The columns that have been used."""
        self.changes: dict[bytes, BlockRef] = {}
        """Keys whose legs changed, and where they were read. The indexer saves and clears them."""
        self.version = 0
        """Increases with every change."""
        self.changed_at = 0
        """The newest block at which a change was read."""
        self.corrections: dict[int, float] = {}
        """Row → the venue's own health factor divided by the local one, where they disagree."""
        self._offset = offset
        self._rows: dict[bytes, int] = {}
        self._packed: list[bytes] = []
        self._table = np.zeros(0, _ROW)
        self._cell = np.zeros(0, np.intp)
        """By leg: 2 + 2 * row + is debt. Replaced legs point at cell 0 until they are compacted."""
        self._column = np.zeros(0, np.intp)
        self._amount = np.zeros(0)
        self._used: int = 0
        self._replaced: int = 0

    def __len__(self) -> int:
        return len(self.keys)

    def __contains__(self, key: bytes) -> bool:
        return key in self._rows

    def row(self, key: bytes) -> int:
        """Return the row of a key that is in the book."""
        return self._rows[key]

    def packed(self, key: bytes) -> bytes:
        """Return a key's legs as they are stored; empty if it has no debt or is unknown."""
        row = self._rows.get(key)
        return b"" if row is None else self._packed[row]

    def legs(self, key: bytes) -> dict[int, int]:
        """Return slot → exact amount."""
        data = self.packed(key)
        return {
            int.from_bytes(data[at : at + 2]): int.from_bytes(data[at + 2 : at + _LEG.itemsize])
            for at in range(0, len(data), _LEG.itemsize)
        }

    def update(self, positions: Mapping[bytes, Legs], at: BlockRef) -> None:
        """Store positions that were read at a block, unless a later read is known."""
        changed = []
        for key, legs in positions.items():
            row, data = self._rows.get(key), pack(legs)
            if row is None or (
                self._table["read_at"][row] <= at.number and data != self._packed[row]
            ):
                changed.append((key, data))
                self.changes[key], self.changed_at = at, max(self.changed_at, at.number)
        self.load(changed)
        rows = [self._rows[key] for key in positions]
        self._table["read_at"][rows] = np.maximum(self._table["read_at"][rows], at.number)

    def changed_since(self, version: int) -> npt.NDArray[np.bool_]:
        """Return for each row whether it has changed after a version of the book."""
        return self._table["version"][: len(self.keys)] > version

    def reset_read_heights(self) -> None:
        """Accept reads at any height again, because the chain was reorganised."""
        self._table["read_at"] = self.changed_at = 0

    def load(self, positions: Sequence[tuple[bytes, bytes]]) -> None:
        """Store (key, packed legs) of distinct keys."""
        if not positions:
            return
        rows = np.array([self._replace(key, data) for key, data in positions], np.intp)
        self._table = with_capacity(self._table, len(self.keys))
        counts = np.array([len(data) // _LEG.itemsize for _, data in positions], np.intp)
        legs = np.frombuffer(b"".join(data for _, data in positions), _LEG)
        columns = legs["slot"].astype(np.intp)
        if self._offset is not None:
            columns += np.repeat([self._offset(key) for key, _ in positions], counts)
        start, self._used = self._used, self._used + len(legs)
        self._cell = with_capacity(self._cell, self._used)
        self._column = with_capacity(self._column, self._used)
        self._amount = with_capacity(self._amount, self._used)
        self._table["first"][rows] = start + np.cumsum(counts) - counts
        self._cell[start : self._used] = 2 + 2 * np.repeat(rows, counts) + (columns & 1)
        self._column[start : self._used] = columns
        self._amount[start : self._used] = legs["high"] * 2.0**64 + legs["low"]
        self.columns.update(np.unique(columns).tolist())
        self.version += 1
        self._table["version"][rows] = self.version
        if 2 * self._replaced > self._used:
            self._compact()

    def _replace(self, key: bytes, data: bytes) -> int:
        row = self._rows.setdefault(key, len(self.keys))
        if row == len(self.keys):
            self.keys.append(key)
            self._packed.append(data)
            return row
        first, count = int(self._table["first"][row]), len(self._packed[row]) // _LEG.itemsize
        self._cell[first : first + count] = 0
        self._replaced += count
        self._packed[row] = data
        self.corrections.pop(row, None)
        return row

    def _compact(self) -> None:
        live = self._cell[: self._used] > 0
        before = np.concatenate(([0], np.cumsum(live)))
        self._table["first"] = before[self._table["first"]]
        self._cell = self._cell[: self._used][live]
        self._column = self._column[: self._used][live]
        self._amount = self._amount[: self._used][live]
        self._used, self._replaced = len(self._cell), 0

    def sums(self) -> dict[int, float]:
        """Return the total amount of each column."""
        live = self._amount[: self._used] * (self._cell[: self._used] > 0)
        totals = np.bincount(self._column[: self._used], live)
        return {column: float(totals[column]) for column in self.columns if column < len(totals)}

    def debt_behind(
        self, values: Mapping[int, UnitValue], columns: Iterable[int]
    ) -> tuple[float, float]:
        """Return the dollars of debt of the positions with a leg in these columns, and of all."""
        cell, column = self._cell[: self._used], self._column[: self._used]
        dollars = np.zeros(max(self.columns, default=0) + 1)
        for used in self.columns.intersection(values):
            dollars[used] = values[used].dollars
        cells = 2 * len(self.keys) + 2
        debts = np.bincount(cell, dollars[column] * self._amount[: self._used], cells)[3::2]
        legs = np.bincount(cell[np.isin(column, list(columns))], minlength=cells)
        return float(debts[legs[2::2] + legs[3::2] > 0].sum()), float(debts.sum())

    def scores(self, values: Mapping[int, UnitValue], excluded: Iterable[int] = ()) -> HealthScores:
        """Return every row's health factor and profit.

        Args:
            values: by column. Positions with a leg in any other column get NaN.
            excluded: rows that get NaN too.
        """
        cell, column = self._cell[: self._used], self._column[: self._used]
        scores = self._scores(values, cell, column, self._amount[: self._used], len(self.keys))
        for row, factor in self.corrections.items():
            scores.health[row] *= factor
        scores.health[list(excluded)] = np.nan
        return scores

    def scores_of(self, rows: Rows, values: Mapping[int, UnitValue]) -> HealthScores:
        """Return what `scores` gives for some rows, in their order."""
        numbers = rows.tolist()
        counts = np.array([len(self._packed[row]) for row in numbers], np.intp) // _LEG.itemsize
        offsets = self._table["first"][rows] - (np.cumsum(counts) - counts)
        legs = np.repeat(offsets, counts) + np.arange(counts.sum())
        column = self._column[legs]
        cell = 2 + 2 * np.repeat(np.arange(len(rows)), counts) + (column & 1)
        scores = self._scores(values, cell, column, self._amount[legs], len(rows))
        scores.health[:] *= [self.corrections.get(row, 1.0) for row in numbers]
        return scores

    def _scores(
        self, values: Mapping[int, UnitValue], cell: Rows, column: Rows, amount: Floats, count: int
    ) -> HealthScores:
        table = np.full((3, max(self.columns, default=0) + 1), np.nan)
        for used in self.columns.intersection(values):
            value = values[used]
            table[:, used] = value.dollars, value.threshold, value.bonus
        dollars = table[0][column] * amount

        def sums(weights: Floats) -> Floats:
            return np.bincount(cell, weights, 2 * count + 2)[2:].astype(float, copy=False)

        total = sums(dollars)
        collateral, debt = total[::2], total[1::2]
        weighted_collateral = sums(dollars * table[1][column])[::2]
        reward = sums(dollars * table[2][column])[::2]
        with np.errstate(all="ignore"):
            health = np.where(debt == 0, np.inf, weighted_collateral / debt)
            bonus = np.where(collateral > 0, reward / collateral, 0.0)
            profit = np.minimum(debt, collateral / (1 + bonus)) * bonus
        return HealthScores(health, profit)


def with_capacity(array: npt.NDArray[np.generic], size: int) -> npt.NDArray[Any]:
    """Return the array with at least `size` entries. It grows by half, and new entries are 0."""
    if size <= len(array):
        return array
    return np.concatenate((array, np.zeros(size + size // 2 - len(array), array.dtype)))
