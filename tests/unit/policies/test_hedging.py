"""Examples of the hedging policy: which side it trades, where, its limits and its refusals."""

from typing import Any

import msgspec
import pytest

from keeper.common.units import PPM, symbol
from policies.api import (
    COLLATERAL,
    DEBT,
    PERP,
    Account,
    Act,
    Breaker,
    Gas,
    Holding,
    Leg,
    MarketView,
    Price,
    Skip,
    Venue,
    Wide,
    pack_legs,
    plan_of,
)
from policies.backtest.simulators.hedging import BAND, HedgingSimulator
from policies.data.initial_state import ETH as MARKET
from policies.data.initial_state import PRICE_UNIT, USDC
from policies.hedging import Hedging, HedgingConfig

ETH, WETH = symbol("ETH"), symbol("WETH")
ONE, OTHER = b"\x01" * 32, b"\x02" * 32
NOW, UNIT, USD = 1_700_000_000_000, 10**8, 10**6
HOUR = 3_600_000
EXACT = HedgingConfig(band=1_000 * USD, start_ppm=PPM, target_ppm=0)


def place(chain: int, **changes: Any) -> Venue:
    default = Venue(
        ONE, chain, bytes([chain]) * 20, MARKET, 100_000 * USD, NOW + HOUR, 500, 0, 0, 10_000
    )
    return msgspec.structs.replace(default, **changes)


def perp(chain: int, size: int) -> Leg:
    return Leg(chain, bytes([chain]) * 20, MARKET, PERP, size * UNIT, 0, 0)


def view(*legs: Leg, venues: tuple[Venue, ...] = (), **changes: Any) -> MarketView:
    """An account with some legs, ETH at 2,000 dollars, two venues alike."""
    default = MarketView(
        view=7,
        now_ms=NOW,
        seed=1,
        accounts=(Account(ONE, 0, 0, 0, 0, 0, pack_legs(legs)),),
        prices=(
            Price(MARKET, 2_000 * 10**8, 8, 0, coin=ETH),
            Price(WETH, 2_000 * 10**8, 8, 0, coin=ETH),
            Price(USDC, 10**8, 6, 0),
        ),
        gas=tuple(Gas(chain, 10**7, 2_000 * 10**8) for chain in (1, 2)),
        venues=venues or (place(1), place(2)),
    )
    return msgspec.structs.replace(default, **changes)


def trades(seen: MarketView, config: HedgingConfig = EXACT) -> list[tuple[int, str, int]]:
    """Return (chain, step, size in whole coins) of the actions decided for ETH."""
    (decision,) = Hedging(config).decide(seen, b"")[0]
    if isinstance(decision, Skip):
        return []
    assert isinstance(decision, Act)
    assert plan_of(seen.view, decision).steps
    return [(x.chain, x.kind, round(int(x.numbers[0][1]) / UNIT)) for x in decision.steps]


def why(seen: MarketView, config: HedgingConfig = EXACT) -> str:
    return Hedging(config).decide(seen, b"")[0][0].why


def test_exposure_sums_all_holdings_of_a_coin_across_chains() -> None:
    legs = (
        perp(1, 5),
        perp(2, -3),
        Leg(1, b"\x07" * 20, WETH, COLLATERAL, 4 * UNIT, 0, 0),
        Leg(2, b"\x07" * 20, WETH, DEBT, 2 * UNIT, 0, 0),
    )
    funds = (Holding(2, WETH, Wide(UNIT), Wide(2 * UNIT)), Holding(2, USDC, Wide(10**12)))
    # 5 - 3 + 4 - 2 + 1 + 2 = 7 long
    assert sum(size for _, _, size in trades(view(*legs, inventory=funds))) == -7
    assert "14,000.00 USD long" in why(view(*legs, inventory=funds))
    without = msgspec.structs.replace(EXACT, inventory=False)
    assert sum(size for _, _, size in trades(view(*legs, inventory=funds), without)) == -4


def test_the_policy_trades_outside_its_band_and_returns_to_the_target() -> None:
    config = HedgingConfig(band=10_000 * USD, start_ppm=800_000, target_ppm=200_000)
    assert trades(view(perp(1, 4)), config) == []
    assert "within its band" in why(view(perp(1, 4)), config)
    assert trades(view(perp(1, 5)), config) == [(1, "reduce", 4)]


def test_the_smaller_side_of_a_basis_position_is_increased() -> None:
    assert trades(view(perp(1, 10), perp(2, -8))) == [(2, "open", -2)]
    assert trades(view(perp(1, 8), perp(2, -10))) == [(1, "open", 2)]
    # unless the larger one costs more to hold than to close
    dear = (place(1, funding_ppm=3_000), place(2, fee_ppm=900))
    assert trades(view(perp(1, 10), perp(2, -8), venues=dear)) == [(1, "reduce", 2)]


def test_an_open_position_is_closed_before_the_other_side_is_opened() -> None:
    seen = view(perp(1, -10), inventory=(Holding(1, WETH, Wide(4 * UNIT)),))
    assert trades(seen) == [(1, "reduce", 6)]
    # a chain that takes ten minutes is not waited for
    busy = (place(1, latency_ms=600_000), place(2))
    assert trades(msgspec.structs.replace(seen, venues=busy)) == [(2, "open", 6)]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({}, {"fee_ppm": 400}),
        ({"funding_ppm": -3_000}, {}),  # who is short pays
        ({"borrowing_ppm": 3_000}, {}),
        ({"latency_ms": 600_000}, {}),
        ({"fee_fixed": 20 * USD}, {}),
        ({"room": 0}, {}),
        ({"until_ms": NOW + 5_000}, {}),
    ],
)
def test_the_cheaper_venue_is_taken(first: dict[str, int], second: dict[str, int]) -> None:
    seen = view(
        venues=(place(1, **first), place(2, **second)),
        inventory=(Holding(1, WETH, Wide(5 * UNIT)),),
    )
    assert trades(seen) == [(2, "open", -5)]
    assert "chain 2" in why(seen)


def test_a_trade_stays_within_every_limit_and_goes_on_elsewhere() -> None:
    inventory = (Holding(1, WETH, Wide(20 * UNIT)),)
    capacities = (place(1, room=6_000 * USD), place(2))
    assert trades(view(venues=capacities, inventory=inventory)) == [(2, "open", -20)]
    capacities = (place(1, room=6_000 * USD, fee_ppm=100), place(2))
    assert trades(view(venues=capacities, inventory=inventory)) == [
        (1, "open", -3),
        (2, "open", -17),
    ]
    small = msgspec.structs.replace(EXACT, most_value=8_000 * USD)
    assert trades(view(inventory=inventory), small) == [(1, "open", -4), (2, "open", -4)]


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"prices": ()}, "no price for ETH-USD"),
        ({"prices": (Price(MARKET, 2_000 * 10**8, 8, 90_000, coin=ETH),)}, "90000 ms old"),
        ({"prices": (Price(MARKET, 2_000 * 10**8, 8, 0, coin=ETH),)}, "no price for WETH"),
        ({"gas": ()}, "gas is not known"),
        ({"breakers": (Breaker(bytes(32), 1, 2),)}, "a breaker stops it"),
        ({"venues": (place(1, room=0), place(2, room=0))}, "the limit is reached"),
    ],
)
def test_a_skipped_hedge_has_a_reason(changes: dict[str, Any], reason: str) -> None:
    seen = view(**{"inventory": (Holding(1, WETH, Wide(5 * UNIT)),), **changes})
    assert trades(seen) == []
    assert reason in why(seen)


def test_the_policy_never_trades_against_its_own_accounts() -> None:
    both = (place(1), place(1, account=OTHER))
    other = Account(OTHER, 0, 0, 0, 0, 0, pack_legs([perp(1, 2)]))
    seen = view(perp(2, 5), venues=both)
    seen = msgspec.structs.replace(seen, accounts=(*seen.accounts, other))
    assert trades(seen) == [(1, "reduce", 2)]  # the other account's long, no short beside it
    waits = (place(1, waiting=Wide(9 * UNIT)), place(2, fee_ppm=2_000))
    assert trades(view(venues=waits)) == [(2, "open", -9)]


def test_orders_that_wait_are_not_placed_again() -> None:
    inventory = (Holding(1, WETH, Wide(5 * UNIT)),)
    assert (
        trades(view(venues=(place(1, waiting=Wide(-5 * UNIT)), place(2)), inventory=inventory))
        == []
    )


def played(hedged: bool) -> HedgingSimulator:
    """Six hours of a still price."""
    start = MarketView(
        0, NOW, 1, prices=(Price(MARKET, 2_000 * PRICE_UNIT, 18, 0), Price(USDC, 10**8, 6, 0))
    )
    env, policy = HedgingSimulator("hedging", start, 1), Hedging()
    for step in range(1, 6 * 360):
        seen = env.view(NOW + 10_000 * step, ((MARKET, 2_000 * PRICE_UNIT),))
        env.apply_decisions(seen, tuple(policy.decide(seen, b"")[0]) if hedged else ())
    env.finish()
    return env


@pytest.mark.slow
def test_a_day_of_trades_stays_in_its_band_and_drifts_without_the_policy() -> None:
    score = played(hedged=True).score
    assert score.inside_ppm >= 990_000
    assert score.void == 0
    assert score.net == score.funding - score.paid - score.gas < 0
    alone = played(hedged=False)
    assert alone.score.inside_ppm < 900_000
    assert max(map(abs, alone.net().values())) > BAND or alone.score.exposure > BAND
