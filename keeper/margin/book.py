"""Keep the book of one view: the legs and margins of all accounts, as columns sorted by account.

    parent's book ─▶ replace the changed accounts ─▶ vectorised engine ─▶ masks, sums, rankings
                                                     reference engine ──▶ margins[account]

A question about all accounts reads the columns. A question about one account goes to the reference
engine, and the book compares each such answer with the columns. `check` asks for a sample. After a
difference, `mismatch` describes it, and the reference engine evaluates all later books.

While no rate changes, only the changed accounts are evaluated. If there are none, a book shares its
parent's columns and cached values.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, zip_longest
from typing import Any

import numpy as np

from keeper.common.hashing import keccak
from keeper.common.legs import LegKind
from keeper.common.units import PPM
from keeper.margin import columns as col
from keeper.margin.batch import NUMPY, PYTHON, evaluate_book, exposures, leg_values, rates_of
from keeper.margin.columns import Exact, Margins, sum_by
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks, RateKey
from keeper.margin.positions import Bools, Ints, LegKey, Legs, Positions, build

FEW_ACCOUNTS = 16
"""For fewer accounts, the reference engine is faster than the vectorised one."""
SAMPLE_ROUND = 512
"""`check` compares one account in this many, and at least two. That adds 2 % to a view's work."""


@dataclass(slots=True)
class EngineAudit:
    """Holds the first difference between the engines that any of a member's books has found."""

    mismatch: str = ""


@dataclass(slots=True, eq=False)
class _Margins(Mapping[bytes, AccountMargin]):
    """The margin of each priced account, which the reference engine computes at first use."""

    engine: Engine
    legs: Legs
    positions: Positions
    columns: Margins
    audit: EngineAudit
    known: dict[bytes, AccountMargin] = field(default_factory=dict)

    def index(self, account: object) -> int | None:
        if not isinstance(account, bytes) or account not in self.legs:
            return None
        at = bisect_left(self.positions.accounts, account)
        return at if self.columns.priced[at] else None

    def __contains__(self, account: object) -> bool:
        return self.index(account) is not None

    def __getitem__(self, account: bytes) -> AccountMargin:
        margin = self.known.get(account)
        if margin is None:
            if (at := self.index(account)) is None:
                raise KeyError(account)
            margin = self.known[account] = self.engine.margin(self.engine.rows(self.legs[account]))
            expected = margin.equity, margin.imr, margin.mmr, margin.requirement, margin.health_ppm
            found = self.columns.amounts(at)
            self._compare(
                account, (*found, self.columns.local[at]), (*expected, margin.healthy_local)
            )
        return margin

    def check(self, at: int) -> None:
        """Compare all of an account's entries, also those that its margin does not contain."""
        account, columns = self.positions.accounts[at], self.columns
        if self.get(account) is not None:
            rows, first = self.engine.rows(self.legs[account]), self.positions.starts[at]
            found = columns.values[col.GROSS :, at].tolist()
            found += columns.legs[:, first : first + len(rows)].T.ravel().tolist()
            values = chain.from_iterable(map(leg_values, rows))
            self._compare(account, found, [*col.clamp([*exposures(rows)]), *values])

    def _compare(self, account: bytes, found: Sequence[int], expected: Sequence[int]) -> None:
        if found != expected and not self.audit.mismatch:
            wrong, right = next((a, b) for a, b in zip_longest(found, expected) if a != b)
            self.audit.mismatch = (
                f"for account 0x{account.hex()}, numpy {np.__version__} gave {wrong} where the "
                f"reference engine gave {right}"
            )

    def __iter__(self) -> Iterator[bytes]:
        return map(self.positions.accounts.__getitem__, self.columns.priced.nonzero()[0].tolist())

    def __len__(self) -> int:
        return int(self.columns.priced.sum())


class Book:
    """The legs and margins of all accounts at one view's marks.

    Args:
        marks: the view's prices, funding indices and state ages.
        legs: the legs of every account, in any order.
        parent: the book of the previous view, if it is known. This book does not refer to it.
        changed: the accounts whose legs may differ from the parent's; None if any may.
        audit: the record of differences between the engines. It adopts the parent's.

    A mask has one entry per account, in the order of `accounts`.
    """

    def __init__(
        self,
        marks: Marks,
        legs: Legs,
        parent: Book | None = None,
        changed: Collection[bytes] | None = None,
        audit: EngineAudit | None = None,
    ) -> None:
        self.marks, self.legs = marks, legs
        splice = None
        if parent is None or changed is None:
            positions = build({account: legs[account] for account in sorted(legs)})
        elif changed:
            positions, splice = parent.positions.updated(legs, changed)
        else:
            positions = parent.positions
        self.positions: Positions = positions
        self.accounts = positions.accounts
        self._rates = rates_of(positions.keys, marks)
        self._prices = [marks.prices.get(key.market) for key in positions.keys]
        self._cache: dict[str, tuple[tuple[object, ...], Any]] = {}
        audit = audit or (EngineAudit() if parent is None else parent._margins.audit)
        if parent is not None and parent.mismatch:
            audit.mismatch = parent.mismatch
        self.by_reference = bool(audit.mismatch)
        """Whether the reference engine computed the columns."""
        if parent is None or changed is None or not self._values_legs_as(parent, audit):
            columns = self._evaluate(positions)
            self._margins: _Margins = _Margins(Engine(marks), legs, positions, columns, audit)
        elif splice is not None:
            columns = parent.columns.updated(self._evaluate(splice.new), splice)
            self._margins = _Margins(Engine(marks), legs, positions, columns, audit)
        else:
            self._margins, self._cache = parent._margins, parent._cache
        self.columns: Margins = self._margins.columns

    def _evaluate(self, positions: Positions) -> Margins:
        by_reference = self.by_reference or len(positions) < FEW_ACCOUNTS
        return evaluate_book(positions, self.marks, PYTHON if by_reference else NUMPY)

    def _values_legs_as(self, parent: Book, audit: EngineAudit) -> bool:
        return (
            audit is parent._margins.audit
            and self.marks.parameters is parent.marks.parameters
            and self._rates == parent._rates
            and self.marks.payable == parent.marks.payable
            and self._prices == parent._prices
            and self.by_reference == parent.by_reference
        )

    @property
    def margins(self) -> Mapping[bytes, AccountMargin]:
        """The margin of each account whose legs all have a price. Only tests iterate over it."""
        return self._margins

    @property
    def mismatch(self) -> str:
        """The first difference between the engines in this book or a related one, or no text."""
        return self._margins.audit.mismatch

    def check(self, view: int) -> None:
        """Compare a sample of new columns with the reference engine. Each view has its own."""
        self.cached("sample", (), lambda: self._sample(view))

    def _sample(self, view: int) -> None:
        step = max(1, min(SAMPLE_ROUND, len(self.accounts) // 2))
        first = int.from_bytes(keccak(view.to_bytes(8, "big"))) % step
        for at in range(first, len(self.accounts), step):
            self._margins.check(at)

    def cached[T](self, name: str, inputs: tuple[object, ...], make: Callable[[], T]) -> T:
        """Return a value that depends on the columns and on `inputs`, compared by identity."""
        entry = self._cache.get(name)
        if entry is None or any(a is not b for a, b in zip(entry[0], inputs, strict=True)):
            entry = self._cache[name] = inputs, make()
        value: T = entry[1]
        return value

    def equity(self, account: bytes) -> int | None:
        """Return an account's equity in µUSD, or None if it has no margin."""
        at = self._margins.index(account)
        return None if at is None else self.columns.amounts(at)[col.EQUITY]

    def mmr(self, account: bytes) -> int | None:
        """Return an account's maintenance margin before netting, or None if it has no margin."""
        at = self._margins.index(account)
        return None if at is None else self.columns.amounts(at)[col.MMR]

    def health_ppm(self, account: bytes) -> int | None:
        """Return an account's health factor, or None if it has no margin."""
        at = self._margins.index(account)
        return None if at is None else int(self.columns.values[col.HEALTH, at])

    def is_unhealthy(self, account: bytes) -> bool:
        """Return whether an account has a margin that allows its liquidation."""
        at, columns = self._margins.index(account), self.columns
        if at is None or (columns.local[at] and columns.values[col.HEALTH, at] >= PPM):
            return False
        return not self._margins[account].healthy  # this compares both engines

    def without(self, accounts: Iterable[bytes]) -> Bools:
        """Return the mask of all accounts except some."""
        mask = np.ones(len(self.accounts), np.bool_)
        mask[[bisect_left(self.accounts, at) for at in accounts if at in self.legs]] = False
        return mask

    def select(self, mask: Bools) -> list[bytes]:
        """Return the accounts of a mask, sorted."""
        return list(self._named(mask.nonzero()[0]))

    def lowest_health(self, mask: Bools) -> Iterator[bytes]:
        """Yield the accounts of a mask by ascending health factor, then by account."""
        chosen = mask.nonzero()[0]
        return self._named(chosen[self.columns.health[chosen].argsort(kind="stable")])

    def largest(self, mask: Bools) -> Iterator[bytes]:
        """Yield the accounts of a mask by descending MMR, then by account."""
        chosen = mask.nonzero()[0]
        mmr = self.exact(col.MMR)[chosen]
        return self._named(chosen[(-mmr).argsort(kind="stable")])

    def _named(self, indices: Ints) -> Iterator[bytes]:
        return map(self.accounts.__getitem__, indices.tolist())

    def exact(self, row: int) -> Exact:
        """Return a row of `Margins.values` up to `HEALTH`, without clamping."""
        column: Exact = self.columns.values[row]
        if self.columns.exact:
            column = column.astype(object)
            for index in self.columns.exact:
                column[index] = self.columns.amounts(index)[row]
        return column

    def legs_where(self, test: Callable[[LegKey], bool], owners: Bools | None = None) -> Ints:
        """Return the indices of the legs whose key passes a test, of the accounts of a mask."""
        positions = self.positions
        chosen = np.array([test(key) for key in positions.keys], np.bool_).take(positions.key)
        return (chosen if owners is None else chosen & owners.take(positions.owner)).nonzero()[0]

    def open_positions(
        self, owners: Bools, test: Callable[[LegKey], bool] = lambda key: True
    ) -> Ints:
        """Return those of `legs_where` that are perps and have a size."""
        legs = self.legs_where(lambda key: key.kind == LegKind.PERP and test(key), owners)
        chosen: Ints = legs[self.positions.size[legs] != 0]
        return chosen

    def sum_by_key(self, row: int, legs: Ints) -> dict[RateKey, int]:
        """Return the exact sum of a row of `Margins.legs` for each key of some legs, sorted."""
        keys, key = self.positions.keys, self.positions.key[legs]
        sums = sum_by(key, self.columns.legs[row][legs], len(keys))
        present = np.bincount(key, minlength=len(keys)).nonzero()[0].tolist()
        return dict(sorted((keys[at], sums[at]) for at in present))

    def sum_by_account(self, row: int, legs: Ints) -> Exact:
        """Return each account's exact sum of a row of `Margins.legs` over some legs."""
        sums = np.zeros(len(self.accounts), self.columns.legs.dtype)
        np.add.at(sums, self.positions.owner[legs], self.columns.legs[row][legs])
        return sums

    def owners(self, legs: Ints) -> Bools:
        """Return the mask of the accounts that have one of some legs."""
        mask = np.zeros(len(self.accounts), np.bool_)
        mask[self.positions.owner[legs]] = True
        return mask

    def is_priced(self, key: RateKey) -> bool:
        """Return whether one of the book's keys has a price and parameters."""
        return key in self.marks.rates
