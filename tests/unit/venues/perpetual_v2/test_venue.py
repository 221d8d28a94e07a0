"""The Perpetual Protocol v2 venue against stub contracts."""

import pytest

from keeper.chain.port import Simulation
from keeper.common.abi import decode_output
from keeper.common.legs import Leg, LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import symbol
from keeper.venues.perpetual_v2 import calls
from keeper.venues.perpetual_v2.venue import PerpVenue
from keeper.venues.port import account_of
from tests.support.protocols.stub_lenders import (
    ALICE,
    BOB,
    CAROL,
    CHAIN,
    DOLLAR,
    KEEPER,
    START_S,
    WAD,
    StubChain,
    words,
)

CLEARING, BALANCE, CONFIG, BASE, FEED, FLAT = (bytes([n]) * 20 for n in range(0x41, 0x47))
MARKET = calls.PerpMarket(CHAIN, CLEARING, BALANCE, CONFIG, BASE, symbol("ETH-USD"))
LIQUIDATE = "liquidate(address,address,int256)"
TRADERS = {ALICE: (999, -8), BOB: (1_199, 8), CAROL: (1_200, 8), FLAT: (1, 0)}
"""The account value in dollars and the size in ETH. Every requirement is $1,000."""


@pytest.fixture
def chain():
    chain = StubChain()
    chain.on(FEED, "latestRoundData()", [1, 2_000 * DOLLAR, 0, START_S, 1])
    chain.on(CONFIG, "getMmRatio()", 62_500)
    chain.on(CONFIG, "getLiquidationPenaltyRatio()", 25_000)
    chain.on(CLEARING, "getAccountValue(address)", lambda user: TRADERS[user][0] * WAD)
    chain.on(CLEARING, LIQUIDATE, b"")
    for signature, result in {
        "getMarkPrice(address)": 2_001 * WAD,
        "getMarginRequirementForLiquidation(address)": 1_000 * WAD,
        "getTakerPositionSize(address,address)": lambda user, _: TRADERS[user][1] * WAD,
        "getTakerOpenNotional(address,address)": 15_000 * WAD + 1,
        "getLiquidatablePositionSize(address,address,int256)": -4 * WAD,
    }.items():
        chain.on(BALANCE, signature, result)
    return chain


async def test_a_view_holds_traders_with_a_position_below_a_health_of_1_2(chain):
    venue = PerpVenue(chain, MARKET, KEEPER, FEED)
    view = await venue.view([FLAT, CAROL, BOB, ALICE], chain.header)
    rows = [(row.account[12:], row.health_ppm) for row in view.accounts]
    assert rows == [(ALICE, 999_000), (BOB, 1_199_000)]
    leg = Leg(CHAIN, CLEARING, MARKET.asset, LegKind.PERP, -8 * WAD, 15_000 * 10**6)
    assert view.accounts[0].legs == leg.pack()
    assert view.prices[0].price == 2_001 * DOLLAR
    (task,) = view.tasks
    assert (task.max_size, task.terms[0].bonus_ppm) == (4 * WAD, 12_500)
    assert (task.reserve, task.lock) == (0, 0)
    arguments = ("account", account_of(ALICE)), ("size", WAD)
    call = venue.call(Step("one", CHAIN, StepKind.LIQUIDATE, CLEARING, arguments), ())
    assert decode_output(("address", "address", "int256"), call.data[4:])[2] == -WAD


async def test_a_liquidation_that_fails_in_simulation_gets_no_task(chain):
    chain.on(CLEARING, LIQUIDATE, Simulation(False, b"", reason="CH_NEFCI"))
    venue = PerpVenue(chain, MARKET, KEEPER, FEED)
    assert not (await venue.view([ALICE], chain.header)).tasks
    assert venue.refused == "CH_NEFCI"


def test_a_feed_must_be_positive_and_at_most_two_days_old():
    assert calls.decode_feed_price(words(1, 7, 0, START_S, 1), START_S + 48 * 3_600) == 7
    with pytest.raises(ValueError, match="48 h"):
        calls.decode_feed_price(words(1, 7, 0, START_S, 1), START_S + 48 * 3_600 + 1)
    with pytest.raises(ValueError, match="no positive answer"):
        calls.decode_feed_price(words(1, 0, 0, START_S, 1), START_S)


async def test_a_trader_whose_read_reverts_is_named_and_stops_no_other(chain):
    chain.on(CLEARING, "getAccountValue(address)", lambda user: None if user == BOB else 999 * WAD)
    venue = PerpVenue(chain, MARKET, KEEPER, FEED)
    (task,) = (await venue.view([BOB, ALICE], chain.header)).tasks
    assert (task.account, BOB.hex() in venue.refused) == (account_of(ALICE), True)
