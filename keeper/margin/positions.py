"""Hold the legs of all accounts as columns, replace some accounts' legs, and store the columns.

    keys    (kind, chain, venue, market)…          the distinct ones, once
    starts  0 ─ 6 ─ 11 ─ …                         legs of account i: starts[i] … starts[i+1]
    key, size, quote, funding                      one entry per leg, 8 bytes each

For a perpetual position, `quote` is its cash balance in µUSD and `funding` the funding index at its
last settlement. A balance or debt of a token with 18 decimals does not fit 64 bits, so the amount
of every balance and debt is `size` · `SCALE` + `quote`. A leg that still overflows is kept as
Python integers in `wide`, and the reference engine (engine.py) evaluates its account.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from typing import Any, NamedTuple

import msgspec
import numpy as np
import numpy.typing as npt

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.margin.marks import RateKey

Ints = npt.NDArray[np.int64]
Bools = npt.NDArray[np.bool_]
Ids = npt.NDArray[np.bytes_]
Legs = Mapping[bytes, tuple[Leg, ...]]
"""Account → its legs, sorted by key."""

VERSION = 2
MAGIC = "flowkeeper-book"
SCALE = 10**9
INT_BOUND = 2**62
"""Columns are signed 64 bit; one bit is left for sums of two."""
PACKED_BYTES = 109
_PERP = LegKind.PERP


class LegKey(NamedTuple):
    """What the legs with one valuation have in common. It equals their `RateKey`."""

    kind: int
    chain: ChainId
    venue: bytes
    market: bytes


@dataclass(frozen=True, eq=False)
class Positions:
    """The columns described in the module docstring. No array is modified after construction.

    Args:
        ids: the accounts as an array.
        rows: the four columns key, size, quote and funding.
        wide: index of a leg → its size, quote and funding. In `rows`, its funding is `INT_BOUND`,
            and a position's size and quote are clamped to that bound.

    Invariants: `starts` has one entry more than there are accounts and never decreases. The order
    of `keys` depends on the history of changes, so no result may depend on it.
    """

    keys: tuple[LegKey, ...] = ()
    accounts: Sequence[bytes] = ()
    ids: Ids = field(default_factory=lambda: ids_of(()))
    starts: Ints = field(default_factory=lambda: np.zeros(1, np.int64))
    rows: Ints = field(default_factory=lambda: np.zeros((4, 0), np.int64))
    wide: Mapping[int, tuple[int, int, int]] = field(default_factory=dict)

    def __len__(self) -> int:
        return len(self.accounts)

    @property
    def key(self) -> Ints:
        """Each leg's index in `keys`."""
        column: Ints = self.rows[0]
        return column

    @property
    def size(self) -> Ints:
        """Each position's signed size, and the high part of each other leg's amount."""
        column: Ints = self.rows[1]
        return column

    @property
    def quote(self) -> Ints:
        """Each position's cash balance, and the low part of each other leg's amount."""
        column: Ints = self.rows[2]
        return column

    @cached_property
    def owner(self) -> Ints:
        """Each leg's index in `accounts`."""
        return np.repeat(np.arange(len(self)), self.starts[1:] - self.starts[:-1])

    def entries(self, index: int) -> Iterator[tuple[int, int, int, int]]:
        """Yield (key index, size, quote, funding) of an account's legs."""
        first, end = self.starts[index : index + 2].tolist()
        for at, (key, size, quote, funding) in enumerate(self.rows[:, first:end].T.tolist(), first):
            if at in self.wide:
                yield key, *self.wide[at]
            elif self.keys[key].kind == _PERP:
                yield key, size, quote, funding
            else:
                yield key, size * SCALE + quote, 0, 0

    def legs(self, index: int) -> list[Leg]:
        """Return an account's legs."""
        legs = []
        for key, size, quote, funding in self.entries(index):
            kind, chain, venue, market = self.keys[key]
            legs.append(Leg(chain, venue, market, LegKind(kind), size, quote, funding))
        return legs

    def packed(self, indices: Ints) -> list[bytes]:
        """Return the joined `Leg.pack()` of each of some accounts."""
        source, starts = _gather(self.starts, indices)
        key, size, quote, funding = self.rows.take(source, axis=1)
        heads = [
            Leg(chain, venue, market, LegKind(kind), 0).pack()
            for kind, chain, venue, market in self.keys
        ]
        packed = np.frombuffer(b"".join(heads), np.uint8).reshape(-1, PACKED_BYTES)[key]
        is_perp = np.array([key.kind == _PERP for key in self.keys], np.bool_)[key]
        words = np.zeros((len(key), 3, 2), ">i8")  # three numbers of 128 bits
        words[:, :, 1] = (np.array([size, quote, funding]) * is_perp).T
        words[:, :, 0] = words[:, :, 1] >> 63
        high, low = size[~is_perp], quote[~is_perp]
        upper = (high >> 32) * SCALE + ((high & 0xFFFF_FFFF) * SCALE + low >> 32)
        words[~is_perp, 0] = np.array([upper >> 32, high * SCALE + low]).T
        packed[:, -48:] = words.view(np.uint8).reshape(-1, 48)
        raw, bounds = packed.tobytes(), (starts * PACKED_BYTES).tolist()
        out = [raw[first:end] for first, end in pairwise(bounds)]
        for at in (starts.searchsorted((funding == INT_BOUND).nonzero()[0], "right") - 1).tolist():
            out[at] = b"".join(leg.pack() for leg in self.legs(int(indices[at])))
        return out

    def updated(self, legs: Legs, changed: Collection[bytes]) -> tuple[Positions, Splice]:
        """Return the columns of `legs`, in which only the accounts `changed` may differ.

        The accounts are sorted here, and stay so. Only the legs of the changed accounts are read.
        """
        old, count = self.accounts, len(self.accounts)
        replaced, places, added = [], [], {}
        for account in sorted(changed):
            at = bisect_left(old, account)
            if at < count and old[at] == account:
                replaced.append(at)
            if account in legs:
                places.append(at)
                added[account] = legs[account]
        new = build(added, self.keys)
        order = np.concatenate([np.arange(count) * 2 + 1, np.array(places, np.int64) * 2]).argsort(
            kind="stable"
        )
        is_kept = np.ones(count + len(new), np.bool_)
        is_kept[replaced] = False
        order = order[is_kept[order]]
        firsts = np.concatenate([self.starts[:-1], new.starts + self.starts[-1]])
        source, starts = _gather(firsts, order)
        rows = spliced(self.rows, new.rows, source)
        wide = {**self.wide, **{at + len(self.key): values for at, values in new.wide.items()}}
        if wide:
            moved = np.flatnonzero(rows[3] == INT_BOUND).tolist()
            wide = {at: wide[int(source[at])] for at in moved}
        accounts, ids = old, self.ids
        if [old[at] for at in replaced] != list(added):
            ids = spliced(ids, new.ids, order)
            accounts = ids.view("V32").tolist()
        return Positions(new.keys, accounts, ids, starts, rows, wide), Splice(new, order, source)


class Splice(NamedTuple):
    """How `Positions.updated` has merged the changed accounts into the old ones.

    `accounts` and `legs` are the result's indices among the old entries, followed by `new`.
    """

    new: Positions
    accounts: Ints
    legs: Ints


def spliced(old: npt.NDArray[Any], new: npt.NDArray[Any], indices: Ints) -> npt.NDArray[Any]:
    """Return the columns that a `Splice` makes of old and new ones."""
    return np.concatenate([old, new], axis=-1).take(indices, axis=-1)


def _placeholder(kind: int, size: int, quote: int) -> tuple[int, int, int]:
    """Return the entries in `rows` of a leg that is in `wide`."""
    if kind != _PERP:
        return 0, 0, INT_BOUND
    return max(-INT_BOUND, min(INT_BOUND, size)), max(-INT_BOUND, min(INT_BOUND, quote)), INT_BOUND


def _gather(starts: Ints, accounts: Ints) -> tuple[Ints, Ints]:
    """Return the indices of some accounts' legs, and where each account starts among them."""
    lengths = starts[accounts + 1] - starts[accounts]
    gathered = np.zeros(len(accounts) + 1, np.int64)
    lengths.cumsum(out=gathered[1:])
    return np.repeat(starts[accounts] - gathered[:-1], lengths) + np.arange(gathered[-1]), gathered


def ids_of(accounts: Sequence[bytes]) -> Ids:
    """Return accounts as an array, which sorts as they do."""
    return np.frombuffer(b"".join(accounts), "S32")


def locate(ids: Ids, among: Ids) -> tuple[Ints, Bools]:
    """Return each account's index among other sorted accounts, and whether it is there."""
    if not len(among):
        return np.zeros(len(ids), np.int64), np.zeros(len(ids), np.bool_)
    index = np.minimum(among.searchsorted(ids), len(among) - 1)
    return index, among[index] == ids


def build(legs: Mapping[bytes, Sequence[Leg]], keys: Sequence[RateKey] = ()) -> Positions:
    """Return the columns of some accounts in their order. `keys` keep their indices."""
    index = {key: at for at, key in enumerate(keys)}
    starts, wide = [0], {}
    cells: list[int] = []
    for held in legs.values():
        for leg in held:
            key = index.setdefault((leg.kind, leg.chain, leg.venue, leg.market), len(index))
            size, quote, funding = leg.size, leg.quote, leg.funding
            if leg.kind != _PERP:
                (size, quote), funding = divmod(size, SCALE), 0
            if abs(size) | abs(quote) | abs(funding) >= INT_BOUND:
                wide[len(cells) // 4] = leg.size, leg.quote, leg.funding
                size, quote, funding = _placeholder(leg.kind, size, quote)
            cells += key, size, quote, funding
        starts.append(len(cells) // 4)
    rows = np.array(cells, np.int64).reshape(-1, 4).T.copy()
    accounts = tuple(legs)
    return Positions(
        tuple(map(LegKey._make, index)),
        accounts,
        ids_of(accounts),
        np.array(starts, np.int64),
        rows,
        wide,
    )


class _Version(msgspec.Struct, array_like=True):
    """The first fields of every version of the file."""

    magic: str
    version: int


class _File(_Version, forbid_unknown_fields=True):
    """The file's fields in order. The columns are `starts` and the four rows, little endian."""

    keys: list[tuple[int, int, bytes, bytes]]
    accounts: bytes
    columns: tuple[bytes, bytes, bytes, bytes, bytes]
    wide: list[tuple[int, tuple[str, str, str]]]


class _FirstFile(_Version, forbid_unknown_fields=True):
    """Version 1 also has the fields of the state leaves, and splits only the amounts of some keys.

    A key's scale is `SCALE` if its amounts are split, and otherwise 1.
    """

    keys: list[tuple[int, int, bytes, bytes]]
    scales: list[int]
    accounts: bytes
    hashes: bytes
    columns: tuple[bytes, bytes, bytes, bytes, bytes, bytes, bytes]
    wide: list[tuple[int, tuple[str, str, str]]]


def dump(book: Positions) -> bytes:
    """Return the file of the columns."""
    starts, key, size, quote, funding = (
        column.astype("<i8", copy=False).tobytes() for column in (book.starts, *book.rows)
    )
    keys = [(int(kind), int(chain), venue, market) for kind, chain, venue, market in book.keys]
    wide = [(at, (str(s), str(q), str(f))) for at, (s, q, f) in sorted(book.wide.items())]
    columns = starts, key, size, quote, funding
    return msgspec.msgpack.encode(_File(MAGIC, VERSION, keys, book.ids.tobytes(), columns, wide))


def load(raw: bytes) -> Positions:
    """Return the columns of a file.

    Raises:
        ValueError: it is not a book, of an unknown version, or its columns do not fit each other.
    """
    try:
        head = msgspec.msgpack.decode(raw, type=_Version)
        if head.magic != MAGIC or head.version not in (1, VERSION):
            raise ValueError(f"version {head.version!r} of {head.magic!r}")
        if head.version == 1:
            return _read(msgspec.msgpack.decode(raw, type=_FirstFile))
        return _read(msgspec.msgpack.decode(raw, type=_File))
    except (ValueError, RecursionError) as error:
        raise ValueError(f"not a book of accounts: {error}") from error


def _read(file: _File | _FirstFile) -> Positions:
    starts, *columns = (np.frombuffer(blob, "<i8").astype(np.int64) for blob in file.columns[-5:])
    legs = len(columns[0])
    if (
        len(file.accounts) != 32 * (len(starts) - 1)
        or any(len(column) != legs for column in columns)
        or starts[0] != 0
        or starts[-1] != legs
        or (starts[1:] < starts[:-1]).any()
    ):
        raise ValueError("columns do not fit each other")
    rows = np.array(columns, np.int64)
    if any(kind not in set(LegKind) for kind, *_ in file.keys):
        raise ValueError("there is no such kind of leg")
    if legs and not 0 <= rows[0].min() <= rows[0].max() < len(file.keys):
        raise ValueError("a leg names an unknown key")
    wide = {at: (int(s), int(q), int(f)) for at, (s, q, f) in file.wide}
    if not all(0 <= at < legs for at in wide):
        raise ValueError("a wide leg is impossible")
    rows[1:, list(wide)] = 0
    if legs and not -INT_BOUND < rows.min() <= rows.max() < INT_BOUND:
        raise ValueError("a number is beyond 62 bits")
    is_amount = np.array([kind != _PERP for kind, *_ in file.keys], np.bool_)
    if isinstance(file, _FirstFile):
        if len(file.scales) != len(file.keys) or set(file.scales) - {1, SCALE}:
            raise ValueError("a scale is impossible")
        whole = (is_amount & (np.array(file.scales) == 1))[rows[0]]
        rows[1:3, whole] = np.divmod(rows[1, whole], SCALE)
    if (rows[2, is_amount[rows[0]]] // SCALE).any():
        raise ValueError("the low digits of an amount are impossible")
    for at, (size, quote, _) in wide.items():
        rows[1:, at] = _placeholder(file.keys[rows[0, at]][0], size, quote)
    keys = tuple(
        LegKey(kind, ChainId(chain), venue, market) for kind, chain, venue, market in file.keys
    )
    accounts = tuple(file.accounts[at : at + 32] for at in range(0, len(file.accounts), 32))
    return Positions(keys, accounts, ids_of(accounts), starts, rows, wide)
