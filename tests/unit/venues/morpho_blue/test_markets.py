"""Markets of Morpho Blue: failing oracles, and debts about as large as their collateral."""

from typing import Any

import pytest

from keeper.common.abi import decode_output
from keeper.common.plan import Step, StepKind
from keeper.common.units import PPM
from keeper.venues.morpho_blue.calls import PRICE_SCALE
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.morpho_blue.venue import MorphoVenue
from keeper.venues.swaps.collateral_sales import Sales
from tests.unit.venues.morpho_blue.stub_market import (
    BLUE,
    CHAIN,
    COIN,
    COLLATERAL,
    DEX,
    HEAD,
    MARKET,
    OWED,
    PRICES,
    WHO,
    Chain,
)

CLOSE = (
    "address", "(address,address,address,address,uint256)", "address", "uint256", "uint256",
    "(address,bool,bytes)", "uint256",
)  # fmt: skip


def venue_of(chain: Any) -> MorphoVenue:
    return MorphoVenue(chain, MorphoSpec(BLUE, PRICES, COIN, b"", DEX), Sales(DEX))


async def test_a_failing_oracle_makes_no_position_liquidatable() -> None:
    """No position can be liquidated there, so a repayment would be wasted."""
    for price, liquidatable in ((PRICE_SCALE, True), (None, False), (0, False)):
        chain: Any = Chain(price)
        venue = venue_of(chain)
        view = await venue.view([MARKET + WHO], HEAD)
        assert bool(view.tasks) == bool(venue.near) == liquidatable


@pytest.mark.parametrize(
    ("cover_ppm", "collateral"), [(1_000_400, False), (1_100_000, False), (999_000, True)]
)
async def test_all_collateral_is_seized_only_if_the_debt_exceeds_it(
    cover_ppm: int, collateral: bool
) -> None:
    """Morpho rejects a repayment of more debt shares than the borrower has."""
    probe = venue_of(Chain(OWED * PRICE_SCALE // COLLATERAL))
    (task,) = (await probe.view([MARKET + WHO], HEAD)).tasks
    due = OWED * (PPM + task.terms[0].bonus_ppm) // PPM * cover_ppm // PPM
    venue = venue_of(Chain(due * PRICE_SCALE // COLLATERAL))
    view = await venue.view([MARKET + WHO], HEAD)
    size = min(OWED, OWED * cover_ppm // PPM)
    args = (("account", view.tasks[0].account), ("size", size))
    atomic = venue.whole([Step("a", CHAIN, StepKind.LIQUIDATE, BLUE, args)])
    assert atomic is not None
    seized, shares = decode_output(CLOSE, atomic.call.data[4:])[3:5]
    assert (seized, shares) == ((COLLATERAL, 0) if collateral else (0, OWED * 10**6))
