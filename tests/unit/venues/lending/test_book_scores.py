"""Scoring only the rows at risk finds the same candidates as scoring all."""

import random

import numpy as np

from keeper.chain.port import BlockRef
from keeper.venues.lending.book_scores import BookScores
from keeper.venues.lending.position_book import PositionBook, UnitValue


def test_scoring_the_rows_at_risk_misses_no_candidate():
    rng, book, partial = random.Random(1), PositionBook(), 0
    keys = [number.to_bytes(20) for number in range(2_000)]
    for changed in (keys, keys[::3]):  # the second update leaves replaced legs behind
        legs = {
            key: [
                *((column, rng.randint(700, 5_000)) for column in rng.sample((0, 2, 4), 2)),
                (rng.choice((1, 3)), rng.randint(500, 2_500)),
            ]
            for key in changed
        }
        book.update(legs, BlockRef(1, 1, b""))
    book.corrections[5], guarded, scores = 0.01, {keys[7]}, BookScores(book)
    for spread in (0.001, 0.02, 0.05, 0.5) * 5:
        before, after = (
            {c: UnitValue(rng.uniform(1 - by, 1 + by), 0.8, 0.05) for c in range(5)}
            for by in (0, spread)
        )
        scores.update(before, guarded)
        book.update(
            {key: [(0, 1), (1, 9)] for key in (keys[7], rng.choice(keys))}, BlockRef(1, 1, b"")
        )
        scores.update_at_risk(after, guarded)
        exact, found = book.scores(after, [7]), scores.latest
        rows = np.flatnonzero((exact.health < 1) | (found.health < 1))
        assert 5 in rows
        assert np.array_equal(found.health[rows], exact.health[rows])
        assert np.array_equal(found.profit[rows], exact.profit[rows])
        partial += not np.array_equal(found.health, exact.health, equal_nan=True)
    assert 10 <= partial < 20, "small moves score a part, and large ones everything"
