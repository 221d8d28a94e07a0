"""Reductions close net exposure first, and are safe whichever chains are final first."""

from dataclasses import replace
from itertools import compress, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, ceil_div, symbol
from keeper.contracts.records.escrow import ZERO_ADDRESS
from keeper.flows.deleverage import Reducer, Reduction, plan, reducible_positions, reduction_legs
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET

ETH, BTC, USDC = symbol("ETH-USD"), symbol("BTC-USD"), symbol("USDC")
E8 = 10**8
CHAINS = tuple(ChainId(at) for at in (1, 2, 3))
VENUES = {chain: bytes([40 + chain]) * 20 for chain in CHAINS}
VAULT, OWNER = b"\x21" * 20, b"\x0a" * 20
PARAMETERS = Parameters.devnet(CHAINS)
NETWORK = NetworkSpec(
    b"\x01" * 32,
    0,
    500,
    CHAINS[0],
    tuple(
        ChainSpec(chain, (("Escrow", bytes([chain]) * 20), ("Perps", VENUES[chain])))
        for chain in CHAINS
    ),
    PARAMETERS.encode(),
    rule_set=RULE_SET,
)
PRICES = {ETH: 2_000 * E8, BTC: 60_000 * E8, USDC: E8}
FEES = {(chain, market): 500 for chain in CHAINS for market in (ETH, BTC)}


FUNDING = {(chain, venue, market): 0 for chain, venue in VENUES.items() for market in (ETH, BTC)}
ENGINE = Engine(Marks(PRICES, FUNDING, PARAMETERS.margin, dict.fromkeys(CHAINS, 2)))


def perp(chain: int, market: bytes, size: int) -> Leg:
    """Return a position opened at the mark."""
    at = ChainId(chain)
    unit = 10 ** (PARAMETERS.margin.market_of[market].decimals + 2)
    return Leg(at, VENUES[at], market, LegKind.PERP, size, -size * PRICES[market] // unit)


def after_closing(leg: Leg, size: int) -> Leg:
    """Return the position after closing `size` at the mark price and paying the fee."""
    part = size if leg.size > 0 else -size
    worth = part * PRICES[leg.market] // 10**10
    fee = ceil_div(ceil_div(size * PRICES[leg.market], 10**10) * 500, PPM)
    return replace(leg, size=leg.size - part, quote=leg.quote + worth - fee)


def cash(dollars: int) -> Leg:
    return Leg(CHAINS[0], VAULT, USDC, LegKind.COLLATERAL, dollars * 10**6)


def planned(legs: list[Leg], health_ppm: int) -> Reduction | None:
    return plan(ENGINE, legs, reducible_positions(NETWORK, legs), FEES, health_ppm)


def executed(legs: list[Leg], reduction: Reduction, chains=CHAINS) -> list[Leg]:
    closes = {leg: size for leg, size in reduction.closes if leg.chain in chains}
    return [after_closing(leg, closes[leg]) if leg in closes else leg for leg in legs]


def margin_of(legs: list[Leg]) -> AccountMargin:
    return ENGINE.margin(ENGINE.rows(legs))


def assert_safe(legs: list[Leg], reduction: Reduction) -> None:
    surplus = reduction.before.equity - reduction.before.requirement
    for is_final in product((False, True), repeat=len(CHAINS)):
        seen = margin_of(executed(legs, reduction, tuple(compress(CHAINS, is_final))))
        assert seen.equity - seen.requirement >= min(surplus, surplus // 2), is_final


sizes = st.integers(-50 * E8, 50 * E8)


@pytest.mark.slow
@given(
    st.lists(st.tuples(st.integers(1, 3), st.sampled_from((ETH, BTC)), sizes), max_size=5),
    st.integers(0, 300),
    st.integers(PPM, 3 * PPM),
)
def test_a_step_is_safe_whichever_chains_are_final_first(
    rows: list[tuple[int, bytes, int]], percent: int, health_ppm: int
) -> None:
    unique = {(chain, market): size for chain, market, size in rows}
    legs = [perp(*key, size) for key, size in unique.items()]
    legs.append(cash(margin_of(legs).requirement * percent // (100 * PPM)))
    reduction = planned(legs, health_ppm)
    positions = reducible_positions(NETWORK, legs)
    if reduction is None:
        closed = [after_closing(leg, abs(leg.size)) if leg in positions else leg for leg in legs]
        margin = ENGINE.margin(ENGINE.rows(closed))
        assert not margin.healthy or margin.health_ppm < health_ppm
        return
    assert_safe(legs, reduction)
    assert reduction.reaches_target == (
        margin_of(executed(legs, reduction)).health_ppm >= health_ppm
    )
    if reduction.before.health_ppm > 1_010_000 and len({leg.size > 0 for leg in positions}) == 1:
        assert reduction.reaches_target
    for leg, size in reduction.closes:
        assert 0 < size <= abs(leg.size)
    if reduction.closes:
        assert reduction.before.health_ppm < health_ppm or not reduction.before.healthy


def test_net_exposure_is_closed_first_and_needs_no_finality() -> None:
    legs = [cash(18_000), perp(1, ETH, 500 * E8), perp(2, ETH, -450 * E8)]
    step = Reducer(ENGINE, legs, FEES).next_step(legs[1:], 1_800_000, is_final=False)
    assert [leg for leg, _ in step.closes] == [legs[1]]
    assert 1_800_000 <= step.after.health_ppm < 1_800_010


def test_a_hedge_reaches_the_target_in_steps_that_wait_for_finality() -> None:
    legs = [cash(2_100), perp(1, ETH, 100 * E8), perp(2, ETH, -100 * E8)]
    assert not Reducer(ENGINE, legs, FEES).next_step(legs[1:], 2 * PPM, is_final=False).closes
    steps = 0
    while (step := planned(legs, 2 * PPM)) and step.closes:
        assert_safe(legs, step)
        legs, steps = executed(legs, step), steps + 1
        assert legs[1].size == -legs[2].size
    assert margin_of(legs).health_ppm >= 2 * PPM
    assert 1 < steps <= 10


def test_a_hedged_pair_stays_hedged() -> None:
    legs = [cash(2_700), perp(1, ETH, 100 * E8), perp(2, ETH, -100 * E8)]
    reduction = planned(legs, 2 * PPM)
    assert reduction is not None
    (long, closes_long), (short, closes_short) = reduction.closes
    assert (long.chain, short.chain) == (1, 2)
    assert 0 < closes_long == closes_short < 100 * E8
    less = closes_long - 100 * E8 // PPM  # a smaller share would not do
    margin = ENGINE.margin(ENGINE.rows([legs[0], *(after_closing(leg, less) for leg in legs[1:])]))
    assert margin.health_ppm < 2 * PPM <= reduction.after.health_ppm


def test_an_unreachable_target_gives_no_plan() -> None:
    legs = [cash(0), replace(perp(1, ETH, 10 * E8), quote=-40_000 * 10**6)]
    assert planned(legs, PPM) is None  # closing it all leaves a loss


def test_an_account_that_is_healthy_closes_nothing() -> None:
    reduction = planned([cash(100_000), perp(1, ETH, E8)], PPM)
    assert reduction is not None
    assert reduction.closes == ()
    assert reduction.before == reduction.after


def test_only_venues_on_a_chain_with_an_escrow_are_reduced() -> None:
    outsider = replace(perp(1, ETH, E8), venue=b"\x77" * 20)
    alone = replace(NETWORK, chains=(replace(NETWORK.chains[0], contracts=()), *NETWORK.chains[1:]))
    legs = [perp(1, BTC, E8), perp(2, ETH, E8), outsider, cash(5)]
    assert [leg.chain for leg in reducible_positions(NETWORK, legs)] == [1, 2]
    assert [leg.chain for leg in reducible_positions(alone, legs)] == [2]


def test_the_flow_has_a_leg_for_every_reduction() -> None:
    legs = [cash(10_000), perp(1, ETH, 100 * E8), perp(2, ETH, -90 * E8), perp(3, BTC, 2 * E8)]
    reduction = planned(legs, 2 * PPM)
    assert reduction is not None
    flow_legs = reduction_legs(NETWORK, reduction, OWNER, 3)
    assert [(leg.chain, leg.market, leg.amount) for leg in flow_legs] == [
        (leg.chain, leg.market, size) for leg, size in reduction.closes
    ]
    assert {(leg.payer, leg.token, leg.receiver, leg.due) for leg in flow_legs} == {
        (OWNER, ZERO_ADDRESS, (3).to_bytes(32, "big"), 0)
    }
    values = reduction.values(ENGINE)
    (leg, size) = reduction.closes[0]
    assert values[leg.chain, leg.market] == ceil_div(size * PRICES[leg.market], 10**10)
