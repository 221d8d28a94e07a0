"""A book that follows its parent answers every question as the reference engine does."""

import random
from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol
from keeper.margin.batch import leg_values
from keeper.margin.book import Book
from keeper.margin.columns import LEG_EQUITY
from keeper.margin.engine import Engine
from keeper.margin.marks import Marks, Unpriced
from tests.support.models import margin_books as support

NAMES = [keccak(bytes([number]))[:30] + bytes([0, number % 2]) for number in range(90)]


def moved(marks, draw):
    """Return the next marks: perhaps with another price or funding, or without one price."""
    prices, funding = dict(support.PRICES), dict(marks.funding)
    market = draw.choice(sorted(prices))
    if draw.random() < 0.4:
        prices[market] = prices[market] * draw.randrange(900_000, 1_100_000) // PPM
    elif draw.random() < 0.3:
        del prices[market]
    if draw.random() < 0.2:
        funding[draw.choice(sorted(funding))] += draw.randrange(10**9)
    return Marks(prices, funding, marks.parameters, marks.ages)


def history(seed, extreme):
    """Yield books in which accounts come, change and leave."""
    draw, marks, legs, book = random.Random(seed), support.marks(seed, local=seed % 2), {}, None
    for turn in range(40):
        changed = draw.sample(NAMES, 60 if turn == 1 else draw.choice([0, 1, 5, 30]))
        legs = legs | {name: tuple(support.account_legs(draw, 5, extreme)) for name in changed}
        legs = {name: held for name, held in sorted(legs.items()) if held}
        marks = moved(marks, draw)
        yield (book := Book(marks, legs, book, changed))


def reference(book):
    engine, margins = Engine(book.marks), {}
    for account, legs in book.legs.items():
        try:
            margins[account] = engine.margin(engine.rows(legs))
        except Unpriced:
            continue
    return margins


@pytest.mark.parametrize(("seed", "extreme"), [(1, 0.0), (2, 0.1), (3, 0.3)])
def test_every_question_has_the_reference_answer(seed, extreme):
    for book in history(seed, extreme):
        margins, columns = reference(book), book.columns
        assert list(book.accounts) == list(book.legs)
        assert list(book.margins.items()) == list(margins.items())
        book.check(seed)
        assert not book.mismatch
        assert columns.totals() == tuple(
            sum(getattr(margin, name) for margin in margins.values())
            for name in ("equity", "imr", "mmr")
        )
        for name in NAMES:
            margin = margins.get(name)
            assert book.equity(name) == (margin and margin.equity)
            assert book.mmr(name) == (margin and margin.mmr)
            assert book.is_unhealthy(name) == (margin is not None and not margin.healthy)
        priced = columns.priced
        assert list(book.largest(priced)) == sorted(margins, key=lambda at: -margins[at].mmr)
        by_health = sorted(margins, key=lambda at: margins[at].health_ppm)
        assert list(book.lowest_health(priced)) == by_health
        packed = [b"".join(leg.pack() for leg in legs) for legs in book.legs.values()]
        assert book.positions.packed(np.arange(len(packed))[::2]) == packed[::2]


@pytest.mark.parametrize(("seed", "extreme"), [(4, 0.0), (5, 0.3)])
def test_sums_by_key_and_by_account_include_the_priced_legs_of_unpriced_accounts(seed, extreme):
    for book in history(seed, extreme):
        by_key, by_account = Counter(), dict.fromkeys(book.legs, 0)
        for account in book.legs.keys() - NAMES[:3]:
            for leg in book.legs[account]:
                if leg.kind is LegKind.PERP and leg.size:
                    key, gain = (leg.kind, leg.chain, leg.venue, leg.market), 0
                    if leg.market in book.marks.prices:
                        gain = leg_values(Engine(book.marks).rows([leg])[0])[LEG_EQUITY]
                    by_key[key] += gain
                    by_account[account] += gain
        positions = book.open_positions(book.without(NAMES[:3]))
        assert list(book.sum_by_key(LEG_EQUITY, positions).items()) == sorted(by_key.items())
        assert book.sum_by_account(LEG_EQUITY, positions).tolist() == list(by_account.values())


def test_a_health_factor_just_below_the_limit_is_exact():
    marks = support.marks(local=False)
    marks = Marks(marks.prices, {}, replace(marks.parameters, leg_cost=0), marks.ages)
    place = support.CHAINS[0], support.VENUES[0], symbol("SOL-USD"), LegKind.PERP
    book = Book(marks, dict.fromkeys(sorted(NAMES), (Leg(*place, 1, 2**62 // PPM - 1),)))
    assert 2**62 - PPM < book.margins[NAMES[0]].health_ppm < 2**62
    assert not book.mismatch


def test_a_value_is_cached_until_a_leg_a_rate_or_one_of_its_inputs_changes():
    marks, legs = support.marks(), {NAMES[0]: tuple(support.account_legs(random.Random(5), 9, 0))}
    same = Marks(marks.prices, marks.funding, marks.parameters, marks.ages)
    prices = {market: price * 2 for market, price in marks.prices.items()}
    first = Book(marks, legs)
    quiet = Book(same, legs, first, ())
    risen = Book(Marks(prices, marks.funding, marks.parameters, marks.ages), legs, quiet, ())
    one, other = object(), object()
    asked = [(first, one), (quiet, one), (quiet, other), (risen, other)]
    made = [book.cached("name", (key,), lambda at=at: at) for at, (book, key) in enumerate(asked)]
    assert made == [0, 0, 2, 3]
