"""Exact cases of the legs by which an account is judged, and of what an award has left to close."""

from dataclasses import replace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.margin.marks import Marks
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.snapshot.reports.answers import VenueChange, judged_legs
from tests.support.models.clearing import BTC, E8, ETH, UNIT, USD, USDC, WETH, A, B

PRICES = {ETH: 2_000 * E8, BTC: 40_000 * E8, USDC: E8}
MARKS = Marks(PRICES, {}, Parameters.devnet([A, B]).margin, {A: 0, B: 0})


def cash(dollars, chain=A, asset=USDC):
    return Leg(chain, b"v" * 20, asset, LegKind.COLLATERAL, dollars * USD)


def perp(coins, result=0, chain=B, market=ETH):
    quote = (result - coins * PRICES[market] // E8) * USD
    return Leg(chain, b"p" * 20, market, LegKind.PERP, coins * UNIT, quote)


LONG, HEDGED = [cash(500), perp(10)], [cash(10), perp(10), perp(-9, chain=A)]
CASES = {
    "a deposit": (LONG, [cash(70)], [], [cash(570), perp(10)]),
    "a deposit elsewhere": (LONG, [cash(70, B)], [], [*LONG, cash(70, B)]),
    "an unpriced deposit": (LONG, [cash(70, asset=WETH)], [], LONG),
    "a reduction": (LONG, [], [([perp(6)], -9)], [cash(500), perp(6, -9)]),
    "a close": (LONG, [], [([perp(0)], 30)], [cash(500), perp(0, 30)]),
    "a larger position": (LONG, [cash(70)], [([perp(11, -5)], 9)], [cash(570), perp(10, 4)]),
    "the other side": (LONG, [], [([perp(-1, -7)], 0)], [cash(500), perp(0, -7)]),
    "a swap of markets": (
        LONG,
        [],
        [([perp(0), perp(1, -20, market=BTC)], -3)],
        [cash(500), perp(0, -23)],
    ),
    "a new hedge at the same venue": (LONG, [], [([perp(10), perp(-1, market=BTC)], 0)], LONG),
    "an unpriced opening": (LONG, [], [([perp(0), replace(perp(1), market=WETH)], 0)], LONG),
    "a deposit beside one that is final": (
        LONG,
        [cash(70), cash(-9), cash(0, B)],
        [],
        [cash(570), perp(10)],
    ),
    "reductions in two markets": (
        [*LONG, perp(2, market=BTC)],
        [],
        [([perp(6), perp(1, market=BTC)], -9)],
        [cash(500), perp(6, -9), perp(1, market=BTC)],
    ),
    "an unpriced opening elsewhere": (
        LONG,
        [],
        [([replace(perp(1, chain=A), market=WETH)], 0), ([perp(6)], 0)],
        [cash(500), perp(6)],
    ),
    "a new hedge": (LONG, [], [([perp(-10, chain=A)], 0)], LONG),
    "a reduction at a large loss": (LONG, [], [([perp(9)], -400)], LONG),
    "a hedge's smaller side": (HEDGED, [cash(70)], [([perp(0, chain=A)], 0)], HEDGED),
    "both sides of a hedge": (
        HEDGED,
        [],
        [([perp(4)], -6), ([perp(-4, chain=A)], -5)],
        [cash(10), perp(4, -6), perp(-4, -5, A)],
    ),
}


@pytest.mark.parametrize(("final", "deposits", "trades", "judged"), CASES.values(), ids=CASES)
def test_judged_legs(final, deposits, trades, judged):
    changes = [VenueChange(positions, dollars * USD) for positions, dollars in trades]
    assert set(judged_legs(MARKS, final, deposits, changes)) == set(judged)


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(("now", "left"), [(30, 10), (24, 10), (20, 6), (14, 0), (0, 0), (-24, 0)])
def test_an_award_of_10_from_24_closes_only_down_to_14(side, now, left):
    task = LiquidationTask(b"", Target(B, b"", b"", ETH), 1, 10, 0, 0, 0, 0, seen_size=side * 24)
    assert task.left_to_close(side * now) == left
