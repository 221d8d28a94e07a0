"""Collateral migration: a route's payments conserve every wei and respect current lane state."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from keeper.common.abi import word
from keeper.common.errors import ConfigError
from keeper.common.units import PPM, symbol_text
from keeper.contracts.records.escrow import ZERO_ADDRESS
from keeper.flows.migration import (
    collateral_shortfall,
    quote_exact_output,
    route_legs,
    token_amount_for,
)
from keeper.flows.offers import MakerOffer, OfferState, build_graph, build_lane, read_offers
from keeper.route.congestion import ObservedDelivery
from keeper.route.graph import Graph, Lane, Place, SwapPool
from keeper.route.quote import RouteRequest, check_quote, quote
from keeper.settings.parameters import BridgeClass
from tests.properties.maker_lanes import (
    ACCOUNT,
    CHAINS,
    HERE,
    NETWORK,
    OWNER,
    THERE,
    USDC,
    WETH,
    offers,
)

makers = st.lists(st.integers(0, 20_000), min_size=3, max_size=8)
funds = st.lists(st.integers(0, 10**10), min_size=8, max_size=8)


@given(makers, funds, st.integers(1, 2 * 10**10), st.integers(0, 50_000))
@pytest.mark.slow
def test_payments_match_the_quote_and_the_makers_funds(
    fees: list[int], held: list[int], wanted: int, deposit_ppm: int
) -> None:
    conditions = {
        offer: OfferState(has, 0, 10**12, deposit_ppm)
        for offer, has in zip(offers(fees), held, strict=False)
    }
    route = quote_exact_output(build_graph(NETWORK, conditions), RouteRequest(HERE, THERE, wanted))
    if route is None:
        return
    assert route.delivered >= wanted
    legs = route_legs(NETWORK, route, owner=OWNER, account=ACCOUNT, deposit_ppm=deposit_ppm)
    assert len(set(legs)) == len(legs)
    assert sum(leg.amount for leg in legs if leg.payer == OWNER) == route.sent
    arrived = [leg for leg in legs if leg.receiver == ACCOUNT]
    assert sum(leg.amount for leg in arrived) == route.delivered
    assert all(leg.vault == bytes([13]) * 20 for leg in arrived)
    assert all(leg.vault == ZERO_ADDRESS for leg in legs if leg not in arrived)
    # No maker pays more on a chain than it holds there, and each keeps at least its fee.
    for offer, now in conditions.items():
        paying = [leg for leg in legs if (leg.payer, leg.chain) == (offer.maker, offer.destination)]
        pays = sum(leg.amount for leg in paying)
        gets = sum(
            leg.amount
            for leg in legs
            if (leg.receiver, leg.chain) == (word(offer.maker), offer.origin)
        )
        assert pays + sum(leg.deposit for leg in paying) <= now.funds
        assert pays * PPM <= gets * (PPM - offer.fee_ppm)
    for leg in legs:
        assert leg.deposit * PPM >= leg.amount * deposit_ppm
        assert leg.escrow == bytes([leg.chain]) * 20


@given(st.integers(0, 10**15), st.integers(0, 10**15), st.integers(0, 3 * PPM))
def test_the_shortfall_is_the_smallest_amount_that_restores_health(
    equity: int, requirement: int, floor: int
) -> None:
    short = collateral_shortfall(equity, requirement, floor)
    assert (equity + short) * PPM >= requirement * floor
    assert short == 0 or (equity + short - 1) * PPM < requirement * floor


@given(st.integers(0, 10**15), st.integers(1, 10**12), st.integers(0, 18), st.integers(0, 900_000))
def test_token_units_are_the_fewest_that_cover_the_shortfall(
    micro_usd: int, price: int, decimals: int, haircut: int
) -> None:
    amount = token_amount_for(micro_usd, price, decimals, haircut)
    counts = amount * price * (PPM - haircut)
    assert counts >= micro_usd * 10 ** (decimals + 2) * PPM
    assert (
        amount == 0
        or (amount - 1) * price * (PPM - haircut) < micro_usd * 10 ** (decimals + 2) * PPM
    )


def best(conditions: dict[MakerOffer, OfferState], target: int = 10**6) -> list[bytes]:
    graph = build_graph(NETWORK, conditions)
    route = quote_exact_output(graph, RouteRequest(HERE, THERE, target, 60_000))
    assert route is not None
    assert check_quote(graph, route.request, route, 10**6) is None
    assert not route.request.exclude
    return [hop.edge.way.bridge for hop in route.hops if isinstance(hop.edge.way, Lane)]


def test_a_full_or_halted_lane_is_skipped() -> None:
    near, over, on, far = offers([300, 200, 200, 900])
    far = replace(far, maker=b"\x77" * 20)
    now = dict.fromkeys((near, over, on, far), OfferState(10**9, 0, 10**9))
    assert best(now) == [near.maker]
    assert best(now | {near: OfferState(0, 0, 10**9)}) == [over.maker, on.maker]
    assert best(now | {near: OfferState(10**9, 10**9, 10**9)}) == [over.maker, on.maker]
    stopped = OfferState(10**9, 0, 10**9, stopped=True)
    assert best(now | {near: stopped}) == [over.maker, on.maker]
    assert best(now | {near: stopped, on: stopped}) == [far.maker]
    # The governance cap on a lane also applies.
    assert set(best(now | {near: OfferState(10**9, 0, 10**5)})) == {
        near.maker,
        over.maker,
        on.maker,
    }


def test_a_unit_lost_to_rounding_does_not_count_as_a_full_lane() -> None:
    """When a transfer is split over two paths, rounding may leave a unit unsent. Send more."""
    now = {offer: OfferState(5 * 10**8, 0, 10**9, 10_000) for offer in offers([1, 1, 1])}
    graph = build_graph(NETWORK, now)
    room = sum(lane.available for lane in graph.lanes if lane.origin == HERE.chain)
    for target in range(6 * 10**8, 6 * 10**8 + 20):
        route = quote_exact_output(graph, RouteRequest(HERE, THERE, target))
        assert route is not None
        assert route.delivered >= target
    assert quote_exact_output(graph, RouteRequest(HERE, THERE, room)) is None
    steep = {offer: OfferState(5 * 10**8, 0, 10**9, 10_000) for offer in offers([7_467, 328, 23])}
    route = quote_exact_output(
        build_graph(NETWORK, steep), RouteRequest(HERE, THERE, 6 * 10**8, 60_000)
    )
    assert route is not None
    assert 0 <= route.delivered - 6 * 10**8 < 8


def test_observed_deliveries_change_a_lanes_latency_but_never_lower_its_fee() -> None:
    (offer,) = offers([500])[:1] or ()
    slow = tuple(ObservedDelivery(100, 90_000) for _ in range(10))
    lane = build_lane(NETWORK, offer, OfferState(5, 0, 10, deliveries=slow))
    assert (lane.fee_ppm, lane.p95_ms, lane.capacity) == (500, 90_000, 5)
    assert (lane.security, lane.verifier) == (BridgeClass.BONDED, NETWORK.id)


def test_a_route_with_a_swap_cannot_become_a_flow() -> None:
    lanes = (build_lane(NETWORK, offers([1])[0], OfferState(10**9, 0, 10**9)),)
    pool = SwapPool(CHAINS[2], b"\x01" * 20, (USDC, WETH), (10**12, 10**21), 3_000)
    route = quote(Graph((pool,), lanes), RouteRequest(HERE, Place(CHAINS[2], WETH), 10**6))
    with pytest.raises(ValueError, match="cannot swap"):
        route_legs(NETWORK, route, owner=OWNER, account=ACCOUNT, deposit_ppm=0)


def plain_offers(offers: Sequence[MakerOffer]) -> list[dict[str, Any]]:
    """Return the JSON list that `read_offers` parses."""
    return [
        {
            "maker": "0x" + offer.maker.hex(),
            "origin": offer.origin,
            "destination": offer.destination,
            "asset": symbol_text(offer.asset),
            "fee_ppm": offer.fee_ppm,
            "fee_fixed": offer.fee_fixed,
            "p50_ms": offer.p50_ms,
            "p95_ms": offer.p95_ms,
        }
        for offer in offers
    ]


def test_offers_round_trip_and_invalid_ones_are_refused() -> None:
    maker_offers = offers([300, 200, 200])
    rows = plain_offers(maker_offers)
    assert read_offers(rows, "offers.json") == tuple(maker_offers)
    for change in (
        {"maker": "0x11"},
        {"destination": 1},
        {"fee_ppm": PPM},
        {"fee_ppm": -1},
        {"fee_fixed": -1},
        {"p50_ms": 0},
        {"p95_ms": 1},
        {"asset": None},
        {"p95_ms": float("inf")},
    ):
        with pytest.raises(ConfigError):
            read_offers([rows[0] | change], "offers.json")
    for bad in ({}, "x", [None], rows * 400, [rows[0], rows[0] | {"fee_ppm": 5}]):
        with pytest.raises(ConfigError):
            read_offers(bad, "offers.json")
