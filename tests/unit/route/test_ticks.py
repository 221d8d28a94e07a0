"""Uniswap v3 tick math: published constants, swap properties and invalid pool states."""

import json
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.route.files import parse_graph
from keeper.route.graph import Graph, Place, edges_of, output_for
from keeper.route.quote import RouteRequest, check_quote, quote
from keeper.route.ticks import (
    MAX_SQRT,
    MAX_TICK,
    MIN_SQRT,
    MIN_TICK,
    sell,
    sqrt_ratio,
    tick_at,
)
from tests.support.bridges.route_markets import HOME, START, WETH, tick_book, tick_swap

BACK = Place(HOME, WETH)


def test_the_price_limits_match_the_published_constants() -> None:
    """The whitepaper's constants MIN_SQRT_RATIO and MAX_SQRT_RATIO."""
    assert MIN_SQRT == 4295128739
    assert MAX_SQRT == 1461446703485210103287273052203988822378723970342
    assert sqrt_ratio(0) == 1 << 96
    with pytest.raises(ValueError, match="outside"):
        sqrt_ratio(MAX_TICK + 1)
    with pytest.raises(ValueError, match="outside"):
        tick_at(MAX_SQRT)


@given(st.integers(MIN_TICK, MAX_TICK - 1), st.integers(0, 10**6))
def test_a_price_is_in_the_tick_below_it(tick: int, ppm: int) -> None:
    low, high = sqrt_ratio(tick), sqrt_ratio(tick + 1)
    assert tick_at(low) == tick
    assert tick_at(low + (high - 1 - low) * ppm // PPM) == tick


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.integers(0, 50), st.integers(10**6, 10**26), st.integers(1, 10**24), st.booleans())
def test_a_larger_swap_returns_more_at_a_worse_price(
    seed: int, amount: int, more: int, down: bool
) -> None:
    book = tick_book(seed)
    smaller, larger = sell(book, amount, down), sell(book, amount + more, down)
    assert 0 <= smaller.amount_out <= larger.amount_out
    assert smaller.amount_in <= amount
    if smaller.amount_in == amount and larger.amount_in == amount + more:
        # The marginal price never beats the average price, except for a few units of rounding.
        assert (larger.amount_out - smaller.amount_out - 3) * amount <= (
            smaller.amount_out + 3
        ) * more


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(st.integers(0, 30), st.integers(31, 60), st.integers(10**6, 10**24))
def test_a_quote_over_tick_pools_is_exact_and_bounded(seed: int, other: int, amount: int) -> None:
    graph = Graph((tick_swap(1, seed), tick_swap(2, other)))
    route = quote(graph, RouteRequest(START, BACK, amount))
    assert check_quote(graph, route.request, route, 10**9) is None
    assert route.delivered == sum(output_for(hop.edge, hop.amount) for hop in route.hops)
    assert route.delivered <= route.certificate.bound
    alone = max(output_for(edges_of(swap)[0], amount) for swap in graph.swaps)
    assert route.delivered * 1001 >= alone * 1000  # and not worse than either pool


def test_impossible_pool_states_are_refused() -> None:
    book = tick_book(1)
    (first, net), *rest = book.initialized_ticks
    for change in (
        {"tick": book.tick + 1},
        {"spacing": 0},
        {"fee_ppm": PPM},
        {"liquidity": 0},
        {"initialized_ticks": ((first, net), *rest[:-1], (rest[-1][0], -(10**30)))},
        {"initialized_ticks": ((first + 1, net), *rest)},
        {"initialized_ticks": (*rest, (first, net))},
        {"first_word": 1},
        {"sqrt_price": 5},
    ):
        with pytest.raises(ValueError, match=r"."):
            replace(book, **change)  # type: ignore[arg-type]  # deliberately wrong
    for amount in (0, -1, 1 << 255):
        with pytest.raises(ValueError, match="cannot be sold"):
            sell(book, amount, True)


def test_a_pool_with_ticks_in_a_graph_file() -> None:
    book = tick_book(2)
    row = {
        "chain": 1, "venue": "0x" + "11" * 20, "assets": ["USDC", "WETH"], "fee_ppm": 500,
        "spacing": 10, "sqrt_price": str(book.sqrt_price), "tick": book.tick,
        "liquidity": str(book.liquidity), "ticks": [[t, str(n)] for t, n in book.initialized_ticks],
        "words": [book.first_word, book.last_word],
    }  # fmt: skip
    (read,) = parse_graph(json.dumps({"swaps": [row]}), "here").swaps
    assert read == replace(tick_swap(0x11, 2))
    with pytest.raises(ConfigError, match="not a routing graph"):
        parse_graph(json.dumps({"swaps": [{**row, "tick": 7}]}), "here")
