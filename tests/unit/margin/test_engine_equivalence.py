"""The reference and the vectorised engine give identical results, including extremes."""

import random
from dataclasses import replace
from pathlib import Path

import msgpack
import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol
from keeper.margin import numpy_engine, positions
from keeper.margin.batch import NUMPY, PYTHON, evaluate_book, rates_of
from tests.support.models import margin_books as support
from tests.support.models.margin_books import evaluate


def columns(book, marks, engine):
    margins = evaluate_book(book, marks, engine)
    return margins.values.T.tolist(), margins.local.tolist(), margins.legs.tolist(), margins.exact


@pytest.mark.parametrize(
    ("seed", "extreme", "local"), [(1, 0.0, True), (2, 0.04, False), (3, 0.02, True)]
)
def test_the_vectorised_engine_equals_the_reference(seed: int, extreme: float, local: bool) -> None:
    book = positions.build(support.accounts(1_800, seed, extreme))
    marks = support.marks(seed, local)
    assert len(book.key) > numpy_engine.CHUNK_LEGS
    assert columns(book, marks, NUMPY) == columns(book, marks, PYTHON)
    _, outside = numpy_engine.margins(book, marks, rates_of(book.keys, marks))
    assert outside.sum() <= len(book) * 8 * extreme  # the fast path is what was compared


@pytest.mark.parametrize("bits", range(20, 62, 4))
def test_both_engines_agree_on_accounts_of_every_magnitude(bits):
    draw = random.Random(bits)

    def scaled(leg):
        size = draw.randrange(2**bits) << (30 if leg.market == symbol("WETH") else 0)
        quote = draw.randrange(-(2**bits), 2**bits) * (leg.kind is LegKind.PERP)
        return replace(leg, size=size if leg.size > 0 else -size, quote=quote)

    accounts = support.accounts(150, bits, 0)
    book = positions.build({name: list(map(scaled, legs)) for name, legs in accounts.items()})
    insolvent = support.marks().replace(payable={support.CHAINS[0]: 333_333, support.CHAINS[1]: 0})
    results = [columns(book, marks, NUMPY) for marks in (support.marks(), insolvent)]
    assert results == [columns(book, marks, PYTHON) for marks in (support.marks(), insolvent)]
    assert results[0] != results[1]


def test_the_reference_equals_evaluate() -> None:
    rows = support.accounts(50, 9)
    book, marks = positions.build(rows), support.marks(9)
    margins = evaluate_book(book, marks, PYTHON)
    for index, legs in enumerate(rows.values()):
        assert book.legs(index) == legs
        m = evaluate(legs, marks.prices, marks.funding, marks.parameters, marks.ages)
        assert margins.amounts(index) == (m.equity, m.imr, m.mmr, m.requirement, m.health_ppm)


def test_positions_round_trip_through_their_file() -> None:
    book = positions.build(support.accounts(300, 4, 0.2))
    raw = positions.dump(book)
    again = positions.load(raw)
    assert positions.dump(again) == raw
    assert [again.legs(i) for i in range(300)] == [book.legs(i) for i in range(300)]
    for broken in (b"", b"\xc0", raw[:-9], raw.replace(b"flowkeeper", b"flowkeepez")):
        with pytest.raises(ValueError, match="not a book"):
            positions.load(broken)


def test_a_quote_or_funding_index_beyond_the_fast_range_stays_exact():
    place = support.CHAINS[0], support.VENUES[0], symbol("ETH-USD")
    leg = Leg(*place, LegKind.PERP, 1, 0, 0)
    legs = [
        replace(leg, quote=2**62 - 1),
        replace(leg, funding=1 - 2**62),
        replace(leg, size=10**8),
    ]
    book = positions.build({bytes([n]) * 32: [one] for n, one in enumerate(legs)})
    assert columns(book, support.marks(), NUMPY) == columns(book, support.marks(), PYTHON)


def test_a_quote_on_a_collateral_leg_has_no_value():
    leg = Leg(support.CHAINS[0], support.VENUES[0], symbol("USDC"), LegKind.COLLATERAL, 10**9)
    rows = {bytes([n]) * 32: [replace(leg, quote=n * 10**6)] for n in (0, 1)}
    margins = evaluate_book(positions.build(rows), support.marks())
    assert margins.amounts(0) == margins.amounts(1)


def test_a_file_of_version_1_still_loads_and_a_later_version_is_refused():
    raw = (Path(__file__).parents[2] / "vectors" / "book-version-1.bin").read_bytes()
    book, written = positions.load(raw), support.accounts(12, 4, 0.3)
    assert book.wide
    assert {name: book.legs(at) for at, name in enumerate(book.accounts)} == written
    magic, _, *body = msgpack.unpackb(raw)
    with pytest.raises(ValueError, match="version 3"):
        positions.load(msgpack.packb([magic, 3, *body]))


def test_the_released_name_numba_still_selects_an_engine():
    book = positions.build(support.accounts(20))
    assert columns(book, support.marks(), "numba") == columns(book, support.marks(), PYTHON)


@pytest.mark.parametrize("engine", ["cuda", "rust"])
def test_an_unknown_engine_is_refused(engine: str) -> None:
    book = positions.build(support.accounts(1, 9))
    with pytest.raises(ValueError, match=f"engine '{engine}' is not one of numpy, python"):
        evaluate_book(book, support.marks(9), engine)
