"""The price move of a rehearsal, and the loss without a guard."""

import pytest

from keeper.common.units import PPM, USD, ChainId
from keeper.devnet.drill.guard.crash import liquidation, next_fall, plan_crash
from keeper.venues.loans.position import Position, TokenPosition


def loan(held: str, owed: str, debt: int, threshold_ppm: int = 800_000) -> Position:
    """Return a loan against $100,000 of collateral."""
    collateral = TokenPosition(b"c", held, 0, 100_000, 10**8, threshold_ppm)
    debts = (TokenPosition(b"d", owed, 0, debt, 10**8),)
    return Position(b"", ChainId(1), 100_000 * threshold_ppm // debt, debts, (collateral,))


@pytest.mark.parametrize(
    ("position", "moved", "steady"),
    [
        (loan("WETH", "USDC", 50_000), "wstETH", "cbBTC"),
        (loan("USDC", "WETH", 50_000), "WETH", "USDC"),
        (loan("wstETH", "WETH", 90_000, 950_000), "wstETH", "WETH"),
    ],
)
def test_a_long_a_short_and_a_loop_end_just_liquidatable(
    position: Position, moved: str, steady: str
) -> None:
    crash = plan_crash([(position, 0)])
    assert crash.unguarded(position, crash.end_ppm).health_ppm == pytest.approx(990_000, abs=10)
    assert crash.factor(moved, crash.end_ppm) != 1 == crash.factor(steady, crash.end_ppm)


def test_a_safer_loan_extends_the_crash_only_while_the_others_funds_should_last() -> None:
    near, far = loan("WETH", "USDC", 60_000), loan("WETH", "USDC", 40_000)
    assert plan_crash([(far, PPM), (near, 600_000)]).end_ppm == pytest.approx(505_000, abs=5)
    assert plan_crash([(far, PPM), (near, 400_000)]).end_ppm == pytest.approx(257_500, abs=5)
    assert plan_crash([(far, PPM), (near, 400_000)], 700_000).end_ppm == 700_000


@pytest.mark.parametrize("trigger", [1_020_000, 1_120_000])
def test_several_steps_lie_between_the_trigger_and_the_liquidation(trigger: int) -> None:
    fall, healths = 0, [1_300_000]
    while healths[-1] >= PPM:
        fall = next_fall(fall, [(healths[-1], trigger)])
        healths.append(healths[0] * (PPM - fall) // PPM)
    assert sum(PPM <= health < trigger for health in healths) >= 3


def test_aave_liquidates_half_at_first_and_morpho_all() -> None:
    position = loan("WETH", "USDC", 82_000)
    assert liquidation(position, is_aave=True) == (41_000 * USD, 2_050 * USD)
    assert liquidation(position, is_aave=False) == (82_000 * USD, 4_100 * USD)
    assert liquidation(loan("WETH", "USDC", 79_000), is_aave=True) == (0, 0)
