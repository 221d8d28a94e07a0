"""Incrementally updated margins equal a full recomputation and need fewer computations."""

import random
from collections.abc import Iterable

import pytest

from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol
from keeper.margin.engine import AccountMargin, Engine, Row
from keeper.margin.incremental import IncrementalMargins, Legs
from keeper.margin.marks import Marks
from tests.support import margin_books as support


def legs(draw: random.Random) -> tuple[Leg, ...]:
    """Return a trader's legs: collateral, a position or two, perhaps a debt; some have no price."""
    chain, other = draw.sample(support.CHAINS[:2], 2)
    market = draw.choice([*support.MARKETS, "NONE"] if draw.random() < 0.1 else support.MARKETS)
    size = draw.randrange(10**6, 10**9) * draw.choice([1, -1])
    found = [Leg(chain, support.VENUES[0], symbol("USDC"), LegKind.COLLATERAL, 10**10)]
    if draw.random() < 0.7:
        found.append(Leg(chain, support.VENUES[1], symbol(market), LegKind.PERP, size, -size))
    if draw.random() < 0.3:
        found.append(Leg(other, support.VENUES[0], symbol("WETH"), LegKind.DEBT, 10**15))
    return tuple(found)


def moved(marks: Marks, draw: random.Random) -> Marks:
    """Return the next tick's marks: older, and sometimes with a changed price or funding."""
    prices, funding = dict(marks.prices), dict(marks.funding)
    if draw.random() < 0.4:
        market = draw.choice(sorted(prices))
        prices[market] = prices[market] * draw.randrange(900_000, 1_100_000) // PPM
    if draw.random() < 0.2:
        funding[draw.choice(sorted(funding))] += draw.randrange(1_000)
    ages = {chain: seconds + draw.choice([0, 1, 60]) for chain, seconds in marks.ages.items()}
    return Marks(prices, funding, marks.parameters, ages)


class CountingEngine(Engine):
    """Counts the margins it computes."""

    computed = 0

    def margin(self, rows: Iterable[Row]) -> AccountMargin:
        self.computed += 1
        return super().margin(rows)


@pytest.mark.parametrize("seed", [1, 2])
def test_incremental_margins_equal_a_full_recomputation(seed: int) -> None:
    draw = random.Random(seed)
    marks = Marks(
        support.PRICES, support.funding(draw), support.parameters(local=seed == 2), support.AGES
    )
    held: Legs = {keccak(bytes([number])): legs(draw) for number in range(80)}
    live = IncrementalMargins(Engine(marks), held)
    saved = 0
    for _ in range(40):
        if draw.random() < 0.5:
            held = dict(held) | {keccak(bytes([draw.randrange(100)])): legs(draw)}
        marks = moved(marks, draw)
        engine = CountingEngine(marks)
        live = IncrementalMargins(engine, held, live)
        assert live.margins == IncrementalMargins(Engine(marks), held).margins
        saved += len(held) - engine.computed
    assert saved > 40 * 80 // 3


@pytest.mark.parametrize("local", [False, True])
def test_new_funding_alone_gives_the_reference_margins_without_a_full_computation(local):
    draw, parameters = random.Random(3), support.parameters(local=local)
    held = {}
    for number in range(200):
        by_key = {leg.key: leg for _ in range(3) for leg in legs(draw)}
        held[keccak(bytes([number]))] = tuple(by_key[key] for key in sorted(by_key))
    live, flips = None, set()
    for _ in range(12):
        funding = {key: draw.randrange(-(10**15), 10**15) for key in support.funding(draw)}
        inputs = support.PRICES, funding, parameters, support.AGES
        engine, before = CountingEngine(Marks(*inputs)), live
        live = IncrementalMargins(engine, held, before)
        assert live.margins == IncrementalMargins(Engine(Marks(*inputs)), held).margins
        if before is not None:
            assert engine.computed == 0
            flips |= {
                at for at, m in live.margins.items() if m.healthy != before.margins[at].healthy
            }
    assert flips


def test_derived_values_are_cached_while_margins_and_inputs_are_unchanged() -> None:
    marks = Marks(support.PRICES, {}, support.parameters(), support.AGES)
    held = {keccak(b"a"): legs(random.Random(5))}
    one, other, made = object(), object(), []
    first = IncrementalMargins(Engine(marks), held)
    same = IncrementalMargins(
        Engine(Marks(support.PRICES, {}, marks.parameters, support.AGES)), held, first
    )
    for live, given in ((first, one), (same, one), (same, other)):
        live.cached("name", (given,), lambda: made.append(1))
    assert len(made) == 2
    risen = {market: price * 2 for market, price in support.PRICES.items()}
    later = IncrementalMargins(Engine(Marks(risen, {}, marks.parameters, support.AGES)), held, same)
    later.cached("name", (other,), lambda: made.append(1))
    assert len(made) == 3
