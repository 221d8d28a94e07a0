"""The liquidation price of loans as people have them."""

import pytest

from keeper.common.units import PPM
from keeper.guard.planner import covered_fall
from keeper.guard.protection import move_text
from keeper.venues.loans.position import Position, TokenPosition

PRICES = {"USDC": 1, "sUSDe": 1.2, "WETH": 2_000, "wstETH": 2_400, "cbBTC": 80_000}


def loan(collaterals, debts, threshold_ppm=800_000):
    """Return a loan from the dollars that it holds and owes in each token."""

    def parts(values, threshold):
        return tuple(
            TokenPosition(
                name.encode(), name, 18, int(value * 10**18 / PRICES[name]) + 10**6,
                int(PRICES[name] * 10**8), threshold,
            )
            for name, value in values.items()
        )  # fmt: skip

    health = sum(collaterals.values()) * threshold_ppm // sum(debts.values())
    return Position(b"", 1, health, parts(debts, 0), parts(collaterals, threshold_ppm))


@pytest.mark.parametrize(
    ("position", "price", "move"),
    [
        (
            loan({"WETH": 100_000}, {"USDC": 60_000}),
            "WETH at $1,500.00, after a fall of 25 %",
            "fall of 24 %",
        ),
        (
            loan({"USDC": 100_000}, {"WETH": 50_000}),
            "WETH at $3,200.00, after a rise of 60 %",
            "rise of WETH by 60 %",
        ),
        (
            loan({"wstETH": 60_000, "WETH": 40_000}, {"USDC": 50_000}),
            "WETH at $1,250.00, after a fall of 37 %",
            "fall of 37 %",
        ),
        (
            loan({"wstETH": 100_000}, {"WETH": 91_200}, 950_000),
            "wstETH at 1.1520 WETH, after a fall of 4 %",
            "fall of wstETH by 3.9 % against WETH",
        ),
        (
            loan({"sUSDe": 100_000}, {"USDC": 81_000}, 900_000),
            "sUSDe at 1.0800 USDC, after a fall of 10 %",
            "fall of sUSDe by 9.9 % against USDC",
        ),
        (
            loan({"cbBTC": 100_000}, {"WETH": 50_000}),
            "cbBTC at $50,000.00, after a fall of 37 %",
            "fall of 37 %",
        ),
        (
            loan({"WETH": 100_000}, {"USDC": 100_000}),
            "WETH at $2,500.00, which it has passed",
            "fall of 0 %",
        ),
        (loan({"USDC": 100_000}, {"USDC": 50_000}), "", "fall of 37 %"),
    ],
)
def test_the_price_names_the_asset_and_the_direction(position, price, move):
    assert position.liquidation_price == price
    assert move_text(position, covered_fall(position)) == move


def test_funds_for_the_whole_debt_cover_any_rise():
    assert "any size" in move_text(loan({"USDC": 100_000}, {"WETH": 50_000}), PPM)
