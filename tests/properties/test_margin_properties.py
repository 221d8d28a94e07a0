"""Margin properties: rounding, additivity, monotonicity, liquidation sizing and exact ADL."""

import random
from collections import defaultdict
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from keeper.common.formulas.liquidation_size import (
    Bound,
    bonus_ppm,
    close_to_target,
    size_position,
)
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, symbol
from keeper.margin.adl import pro_rata
from keeper.margin.engine import AccountMargin, Engine
from keeper.settings.parameters import Parameters
from tests.support.models import margin_books as support
from tests.support.models.margin_books import evaluate

LIQUIDATION = Parameters.devnet().liquidation
seeds = st.integers(0, 2**32)


def margin(legs: list[Leg], seed: int = 1) -> AccountMargin:
    marks = support.marks(seed)
    return evaluate(legs, marks.prices, marks.funding, marks.parameters, marks.ages)


def exact(legs: list[Leg], seed: int) -> tuple[Fraction, Fraction, Fraction]:
    """Return equity, IMR and MMR as exact fractions. Only the rates are rounded."""
    engine = Engine(support.marks(seed))
    equity = imr = mmr = Fraction(0)
    cost = engine.parameters.leg_cost
    for rate, size, quote, paid in engine.rows(legs):
        value = Fraction(size * rate.price, rate.divisor)
        if rate.kind == LegKind.PERP:
            equity += value + quote - Fraction(size * (rate.funding - paid), 10**12)
            if size:
                root = Fraction(rate.concentration, 10**6) * Fraction(
                    abs(size) ** 0.5 * (1 - 1e-12)
                )
                keep = max(Fraction(rate.maintenance), rate.maintenance * Fraction(8, 10) + root)
                open_ = max(Fraction(rate.initial), rate.initial * Fraction(8, 10) + root)
                mmr += abs(value) * (keep + rate.latency) / PPM + cost
                imr += abs(value) * (open_ + rate.latency) / PPM + cost
        elif rate.kind == LegKind.COLLATERAL:
            equity += value * rate.weight / PPM
        elif size:
            equity -= value * rate.weight / PPM
            imr += cost
            mmr += cost
    return equity, imr, mmr


@given(seeds)
def test_rounding_never_favours_the_account(seed: int) -> None:
    legs = support.account_legs(random.Random(seed), extreme=0.1)
    computed, (equity, imr, mmr) = margin(legs, seed), exact(legs, seed)
    assert computed.equity <= equity
    assert computed.initial_equity <= computed.equity
    assert computed.imr >= imr
    assert computed.mmr >= mmr
    assert equity - computed.equity < 3 * len(legs) + 1  # the difference is only rounding


@given(seeds)
def test_equity_and_requirements_are_additive_over_venues(seed: int) -> None:
    legs = support.account_legs(random.Random(seed), extreme=0.1)
    combined = margin(legs, seed)
    split: dict[tuple[int, bytes], list[Leg]] = defaultdict(list)
    for leg in legs:
        split[leg.chain, leg.venue].append(leg)
    parts = [margin(venue_legs, seed) for _, venue_legs in sorted(split.items())]
    assert sum(part.equity for part in parts) == combined.equity
    assert sum(part.initial_equity for part in parts) == combined.initial_equity
    assert sum(part.mmr for part in parts) == combined.mmr == sum(v.mmr for v in combined.venues)
    assert [p.equity for p in parts] == [v.equity for v in combined.venues]


@given(seeds, st.integers(1, 10**24))
def test_more_collateral_never_lowers_health(seed: int, more: int) -> None:
    draw = random.Random(seed)
    legs = support.account_legs(draw, extreme=0.05)
    before = margin(legs, seed)
    chain, venue, asset = draw.choice(support.CHAINS), draw.choice(support.VENUES), symbol("WETH")
    collateral = next((x for x in legs if x.key == (chain, venue, asset, 0)), None)
    rest = [leg for leg in legs if leg is not collateral]
    size = more + (collateral.size if collateral else 0)
    after = margin([*rest, Leg(chain, venue, asset, LegKind.COLLATERAL, size)], seed)
    assert after.health_ppm >= before.health_ppm
    assert after.free_collateral >= before.free_collateral
    assert after.requirement == before.requirement
    assert after.equity >= before.equity
    assert after.healthy_local or not before.healthy_local


@given(seeds)
def test_older_state_never_raises_equity_or_lowers_maintenance_margin(seed: int) -> None:
    legs = support.account_legs(random.Random(seed), extreme=0.0)
    marks = support.marks(seed)
    older = {chain: age + 700 for chain, age in support.AGES.items()}
    now = evaluate(legs, marks.prices, marks.funding, marks.parameters, marks.ages)
    late = evaluate(legs, marks.prices, marks.funding, marks.parameters, older)
    assert late.equity <= now.equity
    assert late.mmr >= now.mmr


amounts = st.integers(0, 10**15)
rates = st.integers(0, 10**6)


@given(st.integers(-(10**14), 10**15), amounts, rates, st.integers(0, 50_000))
def test_a_close_reaches_the_target_or_is_toxic(
    equity: int, requirement: int, freed: int, bonus: int
) -> None:
    target = 1_020_000
    size = close_to_target(equity, requirement, freed, bonus, target)

    def reached(closed: int) -> bool:
        rest = Fraction(requirement) - Fraction(closed * freed, PPM)
        return (equity - Fraction(closed * bonus, PPM)) * PPM >= target * rest

    if size is None:
        assert target * freed <= bonus * PPM
        return
    assert reached(size)
    assert size == 0 or not reached(size - 1)


@given(amounts, st.integers(-(10**14), 10**15), amounts, rates, st.none() | amounts)
def test_a_size_respects_every_limit(
    value: int, equity: int, requirement: int, freed: int, left: int | None
) -> None:
    size = size_position(value, equity, requirement, freed, LIQUIDATION, left)
    assert 0 <= size.value <= value
    assert left is None or size.value <= left
    rest = value - size.value
    allowed = (Bound.WINDOW,) if left is not None else ()
    assert rest == 0 or rest >= LIQUIDATION.dust_value or size.bound in allowed or size.value == 0
    assert LIQUIDATION.bonus_ppm <= size.bonus_ppm <= LIQUIDATION.bonus_max_ppm


@given(amounts, amounts, st.integers(1, 10**15))
def test_the_bonus_grows_with_the_violation(first: int, second: int, requirement: int) -> None:
    low, high = sorted((first, second))
    assert bonus_ppm(low, requirement, LIQUIDATION) >= bonus_ppm(high, requirement, LIQUIDATION)


@given(amounts, st.dictionaries(st.binary(min_size=1, max_size=3), st.integers(-(10**12), 10**12)))
def test_adl_takes_exactly_the_deficit_and_never_more_than_a_profit(
    amount: int, profits: dict[bytes, int]
) -> None:
    shares = pro_rata(amount, profits)
    total = sum(p for p in profits.values() if p > 0)
    assert sum(shares.values()) == min(amount, total)
    for account, share in shares.items():
        assert 0 < share <= profits[account]
        assert abs(share * total - min(amount, total) * profits[account]) < total
    reordered = dict(sorted(profits.items(), reverse=True))
    assert pro_rata(amount, reordered) == shares


def test_a_negative_amount_is_refused() -> None:
    with pytest.raises(ValueError, match="negative"):
        pro_rata(-1, {})
