"""The filling policy, by example: what it takes, in which order, and why it leaves the rest."""

from typing import Any

import msgspec
import pytest

from keeper.common.units import symbol
from policies.api import (
    Act,
    Breaker,
    BridgeQuote,
    Defer,
    Gas,
    Holding,
    MarketView,
    Order,
    Price,
    Skip,
    Wide,
    plan_of,
)
from policies.filling import Filling, FillingConfig

USDC, WETH = symbol("USDC"), symbol("WETH")
USD = 10**6
NOW = 1_700_000_000_000
FREE = FillingConfig(return_ppm=0, holding_ppm_per_day=0, least_profit=0, least_profit_ppm=0)


def order(number: int = 1, **changes: Any) -> Order:
    """100 given on chain 1 for 99 on chain 2, within a minute."""
    default = Order(
        order=bytes([number]) * 32,
        origin=1,
        destination=2,
        settler=b"\x05" * 20,
        given=USDC,
        given_amount=Wide(100 * USD),
        asked=USDC,
        asked_amount=Wide(99 * USD),
        deadline_ms=NOW + 60_000,
    )
    return msgspec.structs.replace(default, **changes)


def view(*orders: Order, **changes: Any) -> MarketView:
    default = MarketView(
        view=7,
        now_ms=NOW,
        seed=1,
        prices=(Price(USDC, 10**8, 6, 0), Price(WETH, 2_000 * 10**8, 18, 0)),
        gas=tuple(Gas(chain, 10**9, 2_000 * 10**8) for chain in (1, 2)),
        inventory=(Holding(2, USDC, Wide(1_000 * USD)),),
        orders=orders,
    )
    return msgspec.structs.replace(default, **changes)


def decide(seen: MarketView, config: FillingConfig = FREE) -> list[Any]:
    decisions, state = Filling(config).decide(seen, b"")
    assert state == b""
    return list(decisions)


def test_an_order_that_pays_is_delivered_by_one_step() -> None:
    (act,) = decide(view(order()))
    assert isinstance(act, Act)
    assert act.profit == USD - 500_000  # gas: 250,000 units at a gwei, a coin at 2,000
    assert act.size == 99 * USD
    plan = plan_of(7, act)
    (step,) = plan.steps
    assert (step.chain, step.venue, step.arg("order")) == (2, b"\x05" * 20, bytes([1]) * 32)


@pytest.mark.parametrize(
    ("config", "profit"),
    [
        ({"return_ppm": 1_000}, 400_000),
        ({"holding_ppm_per_day": 1_000, "settle_ms": 86_400_000}, 401_000),
        ({"gas_units": 500_000}, 0),
    ],
)
def test_every_cost_reduces_the_profit_of_a_fill(config: dict[str, int], profit: int) -> None:
    (act,) = decide(view(order()), msgspec.structs.replace(FREE, **config))
    assert (type(act), act.profit) == (Act, profit)


@pytest.mark.parametrize("capacity", [0, 10**12])
def test_the_lowest_expected_fee_returns_the_funds_whatever_the_capacity(capacity) -> None:
    def lane(fee_ppm: int, expected: int | None = None, origin: int = 1) -> BridgeQuote:
        terms = origin, 3 - origin, USDC, fee_ppm, 0, 1, 1, 0, Wide(capacity)
        return BridgeQuote(b"\1" * 20, *terms, expected_fee_ppm=expected)

    (act,) = decide(view(order(), bridges=(lane(1_400, 100), lane(300), lane(1, origin=2))))
    assert act.profit == 500_000 - 10_000


def test_a_filler_bids_the_same_with_and_without_a_lane_of_cctp() -> None:
    terms = 1, 2, USDC, 1_400, 0, 1, 1, 0, Wide(0)
    lane = BridgeQuote(b"\1" * 20, *terms, coin_cost=4_000, expected_fee_ppm=100)
    (act,) = decide(view(order(), bridges=(lane,)), FillingConfig())
    assert [act] == decide(view(order()), FillingConfig())
    assert isinstance(act, Act)


@pytest.mark.parametrize(
    ("changes", "seen", "config", "why"),
    [
        ({"asked_amount": Wide(100 * USD)}, {}, {}, "would earn -500000"),
        ({}, {}, {"least_profit": 600_000}, "less than 600000"),
        ({}, {}, {"least_profit_ppm": 10_000}, "less than 990000"),
        ({}, {}, {"most_value": 98 * USD}, "above the limit of 98000000"),
        ({"asked_amount": Wide(1_000_000 * USD)}, {}, {}, "it would lose"),
        ({"deadline_ms": NOW + 9_999}, {}, {}, "the deadline is only 9999 ms away"),
        ({"given": symbol("EUR")}, {}, {}, "no price"),
        ({}, {"gas": ()}, {}, "no price"),
        ({"asked": WETH, "asked_amount": Wide(10**15)}, {}, {}, "more than the 0 held"),
        ({}, {"inventory": (Holding(2, USDC, Wide(98 * USD)),)}, {}, "more than the 98000000"),
        (
            {},
            {"inventory": (Holding(2, USDC, Wide(99 * USD), Wide(0), Wide(1)),)},
            {},
            "more than the 98999999 held",
        ),
        ({}, {"breakers": (Breaker(bytes(32), 2, 2),)}, {}, "stops everything"),
    ],
)
def test_an_order_is_skipped_with_its_reason(
    changes: dict[str, Any], seen: dict[str, Any], config: dict[str, int], why: str
) -> None:
    (skip,) = decide(view(order(**changes), **seen), msgspec.structs.replace(FREE, **config))
    assert isinstance(skip, Skip)
    assert why in skip.why


def test_the_filler_waits_for_its_turn() -> None:
    (defer,) = decide(view(order(turn_ms=NOW + 1)))
    assert (type(defer), defer.until_ms) == (Defer, NOW + 1)
    (act,) = decide(view(order(turn_ms=NOW)))
    assert isinstance(act, Act)


def test_an_order_that_an_account_needs_comes_first_and_for_less_profit() -> None:
    poor = {"asked_amount": Wide(99_500_000)}  # no profit at all
    orders = (
        order(1, asked_amount=Wide(98 * USD)),
        order(2, **poor, needed_ms=NOW + 60_000),
        order(3, **poor, needed_ms=NOW + 50_000),
        order(4, **poor),
    )
    strict = msgspec.structs.replace(FREE, least_profit=1)
    decisions = decide(view(*orders), strict)
    assert [decision.task[0] for decision in decisions] == [3, 2, 1, 4]
    assert [type(decision) for decision in decisions] == [Act, Act, Act, Skip]
    # a rescue is no gift: below cost it is left too
    (skip,) = decide(view(order(asked_amount=Wide(99_500_001), needed_ms=NOW + 1)), strict)
    assert isinstance(skip, Skip)


def test_funds_are_spent_once_whatever_the_order_of_the_list() -> None:
    orders = [order(at, asked_amount=Wide((90 + at) * USD)) for at in range(1, 6)]
    funds = {"inventory": (Holding(2, USDC, Wide(190 * USD)),)}
    forward, other = decide(view(*orders, **funds)), decide(view(*reversed(orders), **funds))
    assert forward == other
    filled = [act.task[0] for act in forward if isinstance(act, Act)]
    assert filled == [1, 2]  # the two that bring most, and no third


@pytest.mark.parametrize(("max_rebate", "rebate"), [(USD, 400_000), (7, 7)])
def test_the_filler_bids_the_profit_above_its_minimum(max_rebate, rebate) -> None:
    config = msgspec.structs.replace(FREE, least_profit=100_000)
    (act,) = decide(view(order(auctioned=True, max_rebate=max_rebate)), config)
    assert act.price == rebate
    assert ("can pay a rebate of only" in act.why) == (max_rebate == 7)


def test_measured_gas_above_the_configured_amount_lowers_the_bid() -> None:
    def bid(gas_units):
        shown = view(order(auctioned=True, max_rebate=USD, gas_units=gas_units))
        priced = tuple(
            msgspec.structs.replace(g, price_wei=10**8, coin_price=10**11) for g in shown.gas
        )
        config = msgspec.structs.replace(FREE, gas_units=250_000)
        (act,) = decide(msgspec.structs.replace(shown, gas=priced), config)
        return act.price

    assert bid(0) == bid(200_000) == bid(450_000) + 20_000


def test_an_expired_breaker_stops_no_fill() -> None:
    (decision,) = decide(view(order(), breakers=(Breaker(bytes(32), 2, 2, 1),)), FREE)
    assert isinstance(decision, Act)
