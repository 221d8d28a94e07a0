"""Columns hold every leg exactly, and a damaged file of them is refused with its fault."""

from dataclasses import replace

import msgpack
import numpy as np
import pytest

from keeper.margin import positions
from tests.support.models.round_margins import (
    ETH,
    VENUE,
    A,
    account,
    collateral,
    debt,
    position,
)

EDGES = [1, 2**32, 2**62 - 1, 2**62, 2**64 + 5, 2**62 * 10**9 - 1, 2**62 * 10**9]
FIELDS = ("magic", "version", "keys", "accounts", "columns", "wide")


@pytest.mark.parametrize("amount", EDGES)
def test_legs_survive_the_columns_and_their_file(amount):
    empty = position(0)
    legs = [
        collateral(amount),
        debt(amount),
        replace(empty, size=amount, quote=amount, funding=amount),
    ]
    legs += [replace(empty, **{name: -amount}) for name in ("size", "quote", "funding")]
    built = positions.build({account(number): [leg] for number, leg in enumerate(legs)})
    for book in (built, positions.load(positions.dump(built))):
        assert [book.legs(number) for number in range(6)] == [[leg] for leg in legs]
        assert book.packed(np.arange(6)) == [leg.pack() for leg in legs]
        assert book.accounts == tuple(map(account, range(6)))
        clamped = min(amount, positions.INT_BOUND)
        assert book.size[2:].tolist() == [clamped, -clamped, 0, 0]
        assert book.quote[2:].tolist() == [clamped, 0, -clamped, 0]


def test_empty_columns_can_be_stored_and_filled():
    assert positions.dump(positions.Positions()) == positions.dump(positions.build({}))
    empty = positions.load(positions.dump(positions.Positions()))
    book, _ = empty.updated({account(1): (debt(5),)}, [account(1)])
    assert book.legs(0) == [debt(5)]


@pytest.mark.parametrize(
    ("others", "found"),
    [([], []), ([2], [(2, 0)]), ([1, 3], [(1, 0), (3, 1)]), ([0, 2, 9], [(0, 0), (2, 1)])],
)
def test_accounts_are_located_among_others(others, found):
    ids, among = (
        positions.ids_of([account(number) for number in numbers]) for numbers in (range(5), others)
    )
    indices, is_there = positions.locate(ids, among)
    assert [(number, indices[number]) for number in range(5) if is_there[number]] == found


def file_with(**changes):
    """Return the file of a balance and a position, with some fields or columns replaced."""
    book = positions.build({account(0): [collateral(5)], account(1): [position(1)]})
    file = dict(zip(FIELDS, msgpack.unpackb(positions.dump(book)), strict=True))
    for index, name in enumerate(("starts", "key", "size", "quote", "funding")):
        if name in changes:
            file["columns"][index] = np.array(changes.pop(name), "<i8").tobytes()
    return msgpack.packb(list((file | changes).values()))


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({"magic": "a"}, "of 'a'"),
        ({"magic": "z"}, "of 'z'"),
        ({"version": 0}, "version 0"),
        ({"further": 1}, "at most length 6"),
        ({"accounts": bytes(96)}, "do not fit"),
        ({"accounts": bytes(32)}, "do not fit"),
        ({"size": [0]}, "do not fit"),
        ({"size": [0, 0, 0]}, "do not fit"),
        ({"starts": [1, 1, 2]}, "do not fit"),
        ({"starts": [0, 1, 1]}, "do not fit"),
        ({"starts": [0, 3, 2]}, "do not fit"),
        ({"starts": [0, -1, 2]}, "do not fit"),
        ({"keys": [(3, A, VENUE, ETH)] * 2}, "no such kind"),
        ({"key": [-1, 1]}, "unknown key"),
        ({"key": [0, 2]}, "unknown key"),
        ({"key": [0, 3]}, "unknown key"),
        *(({"wide": [(index, ["1"] * 3)]}, "wide leg") for index in (-1, 2, 3)),
        *(({"size": [0, size]}, "62 bits") for size in (2**62, 2**62 + 1, -(2**62), -(2**62) - 1)),
        ({"quote": [10**9, 0]}, "low digits"),
        ({"quote": [-1, 0]}, "low digits"),
    ],
)
def test_a_damaged_file_is_refused(changes, fault):
    with pytest.raises(ValueError, match=f"not a book of accounts: .*{fault}"):
        positions.load(file_with(**changes))


def test_a_file_may_hold_one_empty_balance():
    book = positions.build({account(0): [], account(1): [collateral(0)]})
    assert positions.load(positions.dump(book)).legs(1) == [collateral(0)]


@pytest.mark.parametrize("scales", [[], [1, 1], [0], [1_000]])
def test_a_file_of_version_1_needs_one_known_scale_for_each_key(scales):
    book = positions.build({account(0): [collateral(0)]})
    magic, _, keys, accounts, columns, wide = msgpack.unpackb(positions.dump(book))
    file = [magic, 1, keys, scales, accounts, b"", [b"", b"", *columns], wide]
    with pytest.raises(ValueError, match="a scale is impossible"):
        positions.load(msgpack.packb(file))
    with pytest.raises(ValueError, match="at most length 8"):
        positions.load(msgpack.packb([*file, 0]))
