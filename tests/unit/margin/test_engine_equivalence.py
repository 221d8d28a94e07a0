"""The Python, numpy and numba engines give identical results, including extremes and fallbacks."""

from dataclasses import replace

import msgpack
import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol
from keeper.margin import positions
from keeper.margin.batch import available_engines, evaluate_book
from keeper.margin.columns import book_columns, excluded
from tests.support import margin_books as support
from tests.support.margin_books import evaluate

FAST = [name for name in available_engines() if name != "python"]


def test_all_three_engines_are_installed() -> None:
    assert available_engines() == [
        "numba",
        "numpy",
        "python",
    ]  # the locked environment has all three


@pytest.mark.parametrize("engine", FAST)
@pytest.mark.parametrize(
    ("seed", "extreme", "local"), [(1, 0.0, True), (2, 0.04, False), (3, 0.02, True)]
)
def test_every_engine_equals_the_reference(
    engine: str, seed: int, extreme: float, local: bool
) -> None:
    book = positions.build(support.accounts(1_500, seed, extreme))
    marks = support.marks(seed, local)
    slow, fast = evaluate_book(book, marks, "python"), evaluate_book(book, marks, engine)
    for index in range(len(book)):
        assert slow.row(index) == fast.row(index), f"account {index}: {book.legs(index)}"
        assert slow.gross[index] == fast.gross[index]
        assert slow.direction[index] == fast.direction[index]
    assert slow.totals() == fast.totals()
    left = int(excluded(book, book_columns(book, marks).usable).sum())
    assert left < len(book) // 2  # the fast path is what was compared


def test_the_reference_equals_evaluate() -> None:
    rows = support.accounts(50, 9)
    book, marks = positions.build(rows), support.marks(9)
    margins = evaluate_book(book, marks, "python")
    for index, (_, _, _, legs) in enumerate(rows):
        assert book.legs(index) == legs
        expected = evaluate(legs, marks.prices, marks.funding, marks.parameters, marks.ages)
        assert margins.row(index)[0] == expected.equity
        assert margins.row(index)[4:7] == (
            expected.requirement,
            expected.initial_requirement,
            expected.health_ppm,
        )


def test_positions_round_trip_through_their_file() -> None:
    book = positions.build(support.accounts(300, 4, 0.2))
    raw = positions.dump(book)
    again = positions.load(raw)
    assert positions.dump(again) == raw
    assert [again.legs(i) for i in range(300)] == [book.legs(i) for i in range(300)]
    for broken in (b"", b"\xc0", raw[:-9], raw.replace(b"flowkeeper", b"flowkeepez")):
        with pytest.raises(ValueError, match="not a book"):
            positions.load(broken)


@pytest.mark.parametrize("engine", FAST)
def test_a_quote_or_funding_index_beyond_the_fast_range_stays_exact(engine):
    place = support.CHAINS[0], support.VENUES[0], symbol("ETH-USD")
    leg = Leg(*place, LegKind.PERP, 1, 0, 0)
    legs = [
        replace(leg, quote=2**62 - 1),
        replace(leg, funding=1 - 2**62),
        replace(leg, size=10**8),
    ]
    book = positions.build([(bytes([n]) * 32, 0, 0, [expected]) for n, expected in enumerate(legs)])
    marks = support.marks()
    fast, exact = evaluate_book(book, marks, engine), evaluate_book(book, marks, "python")
    assert [fast.row(at) for at in range(3)] == [exact.row(at) for at in range(3)]


@pytest.mark.parametrize("engine", FAST)
def test_a_quote_on_a_collateral_leg_has_no_value(engine):
    leg = Leg(support.CHAINS[0], support.VENUES[0], symbol("USDC"), LegKind.COLLATERAL, 10**9)
    rows = [(bytes([n]) * 32, 0, 0, [replace(leg, quote=n * 10**6)]) for n in (0, 1)]
    margins = evaluate_book(positions.build(rows), support.marks(), engine)
    assert margins.row(0) == margins.row(1)


def test_a_file_of_positions_in_format_1_still_loads():
    book = positions.build(support.accounts(3, 4))
    magic, _, *body = msgpack.unpackb(positions.dump(book))
    assert positions.load(msgpack.packb([magic, 1, *body])).legs(1) == book.legs(1)
    with pytest.raises(ValueError, match="version 2"):
        positions.load(msgpack.packb([magic, 2, *body]))


@pytest.mark.parametrize("engine", ["cuda", "rust"])
def test_an_unknown_engine_is_refused(engine: str) -> None:
    book = positions.build(support.accounts(1, 9))
    with pytest.raises(ValueError, match=f"engine '{engine}' is not one of numba, numpy, python"):
        evaluate_book(book, support.marks(9), engine)
