"""What the guard decides, by table: which means, how much, when, and why not."""

from dataclasses import replace
from typing import Any

import pytest
from eth_abi.abi import encode

from keeper.chain.port import BlockRef, Call, Simulation
from keeper.common.abi import calldata, word
from keeper.common.units import PPM, BlockNumber, ChainId
from keeper.guard.adapters.aave_v3 import AaveMarket
from keeper.guard.decision import (
    USD,
    FundingSource,
    PendingActions,
    RescueMethod,
    begin_of,
    begins_at,
    decide,
)
from keeper.guard.position import (
    NO_DEBT,
    Position,
    TokenPosition,
    after_fall,
    after_repaying,
    to_repay,
    to_unwind,
)
from keeper.guard.volatility import (
    CRASH_PPM,
    TIMES,
    Volatility,
    health_path,
    pace_of,
    position_pace,
)
from keeper.venues.aave_v3.calls import AaveDeployment
from tests.support.guard_chains import WISH

USDC, WETH, STAKED = b"\x01" * 20, b"\x02" * 20, b"\x07" * 20
DEBT = 10_000 * USD
HERE = FundingSource(RescueMethod.REPAY, "funds here", USDC, 5_000 * USD, 2, USD)
THERE = FundingSource(RescueMethod.BRING, "funds there", USDC, 50_000 * USD, 20, 2 * USD, 1_000)
SLOW = FundingSource(RescueMethod.BRING, "the slow lane", USDC, 50_000 * USD, 900, USD)
SELL = FundingSource(
    RescueMethod.UNWIND,
    "its own WETH",
    USDC,
    DEBT,
    2,
    2 * USD,
    3_500,
    830_000,
    1_050_000,
    1_200_000,
)


def at(health_ppm: int) -> Position:
    """Return a position of 10,000 dollars of debt."""
    value = DEBT * health_ppm // 830_000
    return Position(
        b"\x03" * 20,
        BlockRef(ChainId(1), BlockNumber(1), b""),
        health_ppm,
        (TokenPosition(USDC, "USDC", 6, DEBT, 10**8),),
        (TokenPosition(WETH, "WETH", 6, value, 10**8, 830_000),),
    )


@pytest.mark.parametrize(
    ("health", "means", "going", "way", "why"),
    [
        (1_300_000, [HERE, THERE], PendingActions(), None, "begins at 1.250"),
        (
            1_200_000,
            [HERE, THERE],
            PendingActions(),
            RescueMethod.REPAY,
            "funds here repays $2,500",
        ),
        (
            1_200_000,
            [THERE, SLOW],
            PendingActions(),
            RescueMethod.BRING,
            "the slow lane",
        ),  # cheaper, and in time
        (
            1_050_000,
            [THERE, SLOW],
            PendingActions(),
            RescueMethod.BRING,
            "funds there",
        ),  # the slow one is too slow
        (1_200_000, [THERE], PendingActions(coming=2_500 * USD), None, "are enough"),
        (1_150_000, [THERE], PendingActions(coming=1_000 * USD), None, "on their way"),
        (1_200_000, [HERE], PendingActions(coming=5_000 * USD), None, "are enough"),
        (
            1_015_000,
            [HERE],
            PendingActions(coming=5_000 * USD),
            RescueMethod.REPAY,
            "funds here repays $3,656",
        ),
        (1_200_000, [HERE], PendingActions(acting=True), None, "under way"),
        (1_200_000, [HERE], PendingActions(spent=WISH.most), None, "may be spent"),
        (1_200_000, [SELL], PendingActions(), None, "sold only below"),
        (1_015_000, [THERE, SELL], PendingActions(), RescueMethod.UNWIND, "its own WETH"),
        (1_015_000, [HERE, SELL], PendingActions(), RescueMethod.REPAY, "funds here"),
        (
            1_020_000,
            [THERE, SELL],
            PendingActions(coming=5_000 * USD),
            RescueMethod.UNWIND,
            "its own WETH",
        ),
        (
            1_200_000,
            [replace(HERE, fixed=600 * USD)],
            PendingActions(),
            None,
            "more than a liquidation",
        ),
        (1_200_000, [], PendingActions(), None, "no funds"),
        (NO_DEBT, [HERE], PendingActions(), None, "owes nothing"),
    ],
)
def test_the_cheapest_means_in_time(
    health: int,
    means: list[FundingSource],
    going: PendingActions,
    way: RescueMethod | None,
    why: str,
) -> None:
    choice = decide(WISH, at(health), Volatility(), means, going)
    assert (choice.means and choice.means.way) == way, choice.why
    assert why in choice.why


def test_it_begins_at_what_the_slowest_needed_means_asks_for() -> None:
    free, position = replace(WISH, floor_ppm=PPM), at(2_000_000)
    quick, slow = (begin_of(free, position, Volatility(), [one]) for one in (THERE, SLOW))
    assert 1_030_000 < quick < 1_050_000 < slow < 1_100_000
    assert begin_of(free, position, Volatility(), [HERE, SLOW]) in (quick, slow)
    much = replace(HERE, most=DEBT)
    assert begin_of(free, position, Volatility(), [much, SLOW]) == begins_at(Volatility(), 2)
    assert begin_of(free, position, Volatility(), [THERE, replace(SLOW, most=0)]) == quick
    low = replace(free, target_ppm=1_010_000)
    rescue = decide(low, at(slow - 1000), Volatility(), [SLOW], PendingActions())
    assert rescue.amount > 0, "a target below where it begins still leads out of danger"


def test_repaying_and_unwinding_lead_to_the_target() -> None:
    paid = to_repay(DEBT, 1_100_000, 1_500_000)
    assert abs(after_repaying(DEBT, 1_100_000, paid) - 1_500_000) <= 1
    sold = to_unwind(DEBT, 1_100_000, 1_200_000, 830_000, 3_500)
    good = DEBT * 1_100_000 - sold * 1_003_500 * 830_000 // PPM
    assert abs(good // (DEBT - sold) - 1_200_000) <= 2
    assert to_unwind(DEBT, PPM, 800_000, 830_000, 0) == DEBT
    assert after_fall(1_200_000, 100_000) == 1_080_000


def test_a_pace_is_learnt_from_the_past() -> None:
    calm = pace_of([(60 * n, 10**9 + 10**4 * (n % 2)) for n in range(1440)])
    wild = pace_of([(60 * n, 10**9 + 10**7 * (n % 5)) for n in range(1440)])
    unknown = Volatility()
    for place, seconds in enumerate(TIMES.bucket_s):
        assert calm.fall(seconds) <= unknown.fall(seconds) <= wild.fall(seconds)
        assert unknown.fall(seconds) > CRASH_PPM[place]
    crash = pace_of([(0, 1000), (10, 1000), (20, 700), (86_400, 900)])
    assert crash.worst_ppm[TIMES.bucket_s.index(15)] == 300_000
    assert unknown.holds_s(1_020_000) < unknown.holds_s(1_300_000)


def test_the_past_is_that_of_the_whole_position() -> None:
    """Two forms of ether hardly move against each other, whatever ether costs."""
    prices = [(60 * n, 10**9 + 10**8 * (n % 7)) for n in range(1440)]
    owed = TokenPosition(USDC, "wstETH", 18, 10**18, 10**9)
    held = TokenPosition(WETH, "WETH", 18, 2 * 10**18, 10**9, 900_000)
    position = replace(at(1_800_000), debts=(owed,), collaterals=(held,))
    both = pace_of(health_path(position, {USDC: prices, WETH: prices}))
    one = pace_of(health_path(position, {WETH: prices}))
    assert both.long_ppm == 0 < one.long_ppm
    assert health_path(position, {}) == ()


def test_a_part_whose_past_nobody_tells_may_be_lively() -> None:
    """A calm debt says nothing about a collateral that is sold in panic."""
    calm = [(3_600 * n, 10**8 + n % 2) for n in range(48)]
    position = at(1_100_000)
    quiet = position_pace(position, {USDC: calm, WETH: calm})
    unknown = position_pace(position, {USDC: calm})
    assert unknown.fall(15) == Volatility().fall(15) > 5 * quiet.fall(15)
    speck = TokenPosition(STAKED, "SPECK", 6, USD, 10**8, 800_000)
    given = replace(position, collaterals=(*position.collaterals, speck))
    assert position_pace(given, {USDC: calm, WETH: calm}).fall(15) == quiet.fall(15)


def test_a_past_counts_in_any_unit() -> None:
    """The feed of ether tells how staked ether moved, though that costs more."""
    prices = [(60 * n, 10**9 + 10**8 * (n % 7)) for n in range(1440)]
    in_wei = [(time, price * 10**10) for time, price in prices]
    position = at(1_100_000)
    assert health_path(position, {WETH: prices}) == health_path(position, {WETH: in_wei})


class Feeds:
    """A chain on which one feed has four rounds, one source adapts it, and another has none."""

    id = ChainId(1)

    async def calls(self, calls: list[Call], at: BlockRef) -> tuple[Simulation, ...]:
        return tuple(self._one(call) for call in calls)

    def _one(self, call: Call) -> Simulation:
        name, phase = call.data[:4], 3 << 64
        if name == calldata("getSourceOfAsset(address)", bytes(20))[:4]:
            return Simulation(True, call.data[4:])
        if call.to == WETH:
            return Simulation(False, b"")
        if call.to == STAKED:
            adapts = name == calldata("BASE_TO_USD_AGGREGATOR()")
            return Simulation(adapts, word(USDC) if adapts else b"")
        number = phase + 4
        if name == calldata("getRoundData(uint80)", 0)[:4]:
            number = int.from_bytes(call.data[4:], "big")
        elif name != calldata("latestRoundData()"):
            return Simulation(False, b"")
        at = number - phase
        kinds = ["uint80", "int256", "uint256", "uint256", "uint80"]
        row = encode(kinds, [number, at, 0, 60 * at, 0])
        return Simulation(True, row)


async def test_past_prices_are_those_of_the_feed() -> None:
    chain: Any = Feeds()
    pool = AaveDeployment(ChainId(1), b"\x04" * 20, b"\x05" * 20, b"\x06" * 20)
    market = AaveMarket(chain, pool, (), b"WETH")
    past = await market.past([USDC, WETH, STAKED], BlockRef(ChainId(1), BlockNumber(1), b""))
    rounds = (60, 1), (120, 2), (180, 3), (240, 4)
    assert past == {USDC: rounds, STAKED: rounds}
