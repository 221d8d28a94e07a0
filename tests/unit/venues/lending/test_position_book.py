"""The position book equals a plain computation, and no position can hide another."""

import math
import random

import numpy as np

from keeper.chain.port import BlockRef
from keeper.venues.lending.candidates import ACTIVE_S, MAX_CANDIDATES, REVIEW_S, CandidateSelector
from keeper.venues.lending.position_book import HealthScores, PositionBook, UnitValue, pack

VALUES = {0: UnitValue(2e-15, 0.8, 0.05), 1: UnitValue(1e-6), 2: UnitValue(3e-4, 0.7, 0.1)}


def block(number):
    return BlockRef(1, number, bytes(32))


def test_random_updates_match_a_plain_computation():
    rng, book, model = random.Random(1), PositionBook(), {}
    for number in range(200):
        batch = {}
        for _ in range(rng.randrange(1, 8)):
            slots = [1, *rng.sample([0, 2], rng.randrange(3))] if rng.random() < 0.8 else []
            batch[bytes([rng.randrange(40)])] = [(slot, rng.randrange(1, 2**100)) for slot in slots]
        book.update(batch, block(number))
        model |= batch
        health = book.scores(VALUES).health
        for key, legs in model.items():
            assert book.legs(key) == dict(legs)
            worth = {slot: amount * VALUES[slot].dollars for slot, amount in legs}
            backing = sum(worth.get(slot, 0) * VALUES[slot].threshold for slot in (0, 2))
            assert math.isclose(health[book.row(key)], backing / worth[1] if legs else math.inf)


def test_a_missing_price_affects_only_the_positions_that_need_it():
    book = PositionBook()
    book.update({b"a": [(0, 10**18), (1, 10**9)], b"b": [(4, 1), (1, 1)]}, block(1))
    book.update({b"c": [(4, 1), (1, 1)]}, block(1))
    book.update({b"c": [(0, 10**18), (1, 2 * 10**9)]}, block(2))
    scores = book.scores(VALUES)
    assert np.allclose(scores.health, [1.6, np.nan, 0.8], equal_nan=True)
    assert math.isclose(scores.profit[2], 2_000 / 1.05 * 0.05), "the collateral limits the profit"


def test_an_older_read_does_not_replace_a_newer_one_until_a_reorg():
    book = PositionBook()
    book.update({b"a": [(1, 5)]}, block(9))
    book.update({b"a": [(1, 4)]}, block(8))
    assert book.legs(b"a") == {1: 5}
    book.reset_read_heights()
    book.update({b"a": [(1, 4)]}, block(8))
    assert book.legs(b"a") == {1: 4}


def test_large_unsellable_positions_hide_no_profitable_one_and_stop_costing_reads():
    selector, count = CandidateSelector(), 200
    health, profit = np.full(count + 1, 0.5), np.full(count + 1, 1e9)
    health[count], profit[count] = 1.01, 100.0
    scores, seen = HealthScores(health, profit), set()
    for now in range(8):
        seen |= set(selector.select(scores, 1.0, now).rows)
    assert seen == set(range(count)), "every position gets its turn"
    assert len(selector.select(scores, 1.0, REVIEW_S).rows) == MAX_CANDIDATES
    assert selector.select(scores, 1.0, ACTIVE_S + 1).rows == []
    health[count] = 0.99
    assert selector.select(scores, 1.0, ACTIVE_S + 2).new == [count]
    health[:count] = 0.4  # all of them become active again
    health[count] = 1.01
    selector.select(scores, 1.0, ACTIVE_S + 3)
    health[count] = 0.99
    assert count in selector.select(scores, 1.0, ACTIVE_S + 4).rows


def test_bad_debt_and_dust_are_counted_and_never_read():
    scores = HealthScores(np.array([0.0, 0.9, 0.9, np.nan]), np.array([0.0, 0.5, 50.0, 1e6]))
    selection = CandidateSelector().select(scores, 1.0, 0)
    assert (selection.rows, selection.dust) == ([2], 2)


def test_the_arrays_are_compacted_when_more_than_half_of_their_legs_were_replaced():
    book, used = PositionBook(), []
    for amount in range(1, 6):
        book.load([(b"key", pack([(0, amount), (1, 1)]))])
        used.append(book._used)
    assert used == [2, 4, 2, 4, 2]
