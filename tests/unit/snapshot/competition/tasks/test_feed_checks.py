"""Exact limits within which one wrong feed can cause a liquidation or set its price."""

from dataclasses import replace

import pytest

from keeper.margin.feeds import FeedGap
from keeper.snapshot.competition.tasks.feed_checks import (
    closes_at_wrong_price,
    is_healthy_at_another_feed,
    unhealthy_at_all_feeds,
)
from tests.support.models.auction_cases import (
    ACCOUNTS,
    MARKETS,
    OWNER,
    PARAMETERS,
    C,
    cash,
    perp,
    price,
    view_of,
)
from tests.support.models.clearing import BTC, E8, ETH, USDC, A, B


@pytest.mark.parametrize("size", [0.000001, -0.000001, 900])
@pytest.mark.parametrize(
    ("advantage_e8", "in_doubt", "is_wrong"),
    [
        (-2 * E8, False, False),
        (-2 * E8 - 1, False, True),
        (-10 * E8, True, False),
        (-10 * E8 - 1, True, True),
        (50 * E8 + 9_999, False, False),  # less than a millionth of the price above the limit
        (50 * E8 + 10_000, False, True),
    ],
)
def test_a_venues_feed_may_cost_an_owner_two_percent_or_ten_in_doubt(
    size, advantage_e8, in_doubt, is_wrong
):
    gap = FeedGap(B, 100 * E8 + (advantage_e8 if size > 0 else -advantage_e8), 0, 0, 0)
    prices = {ETH: price(gaps=(gap,), in_doubt=in_doubt)}
    assert closes_at_wrong_price(prices, PARAMETERS.breakers, perp(size)) is is_wrong


@pytest.mark.parametrize(
    "leg", [perp(1, A), perp(1, C), perp(1, B, BTC), replace(cash(1), chain=B)]
)
def test_a_wrong_feed_affects_only_the_positions_at_its_venue(leg):
    prices = {market: price(100, market, gaps=(FeedGap(B, 1, 0, 0, 0),)) for market in (ETH, USDC)}
    assert not closes_at_wrong_price(prices, PARAMETERS.breakers, leg)


@pytest.mark.parametrize("bystanders", [0, 40])
@pytest.mark.parametrize(
    ("sides", "answers", "shortfall", "is_healthy"),
    [
        ((1, 1, 1), (0, 0, 0), 1, False),
        ((1, 1, 1), (101, 0, 0), 9, True),  # a long gains $10 and requires $1 more
        ((1, 1, 1), (101, 0, 0), 10, False),
        ((1, 1, 1), (101, 102, 97), 27, True),  # all higher answers
        ((1, 1, 1), (101, 102, 97), 28, False),
        ((-1, -1, -1), (99, 98, 103), 33, True),  # all lower answers
        ((-1, 1, -1), (101, 102, 103), 18, True),  # one asset alone
        ((1, -1, 1), (101, 101, 0), 1, False),  # equal answers are one asset
        ((1, -1, 1), (101, 99, 0), 12, False),
    ],
)
def test_an_account_must_be_unhealthy_at_the_other_answers_too(
    bystanders, sides, answers, shortfall, is_healthy
):
    legs = [perp(side * 1_000, B, market) for side, market in zip(sides, MARKETS, strict=True)]
    prices = [
        price(100, market, other_e8=other * E8)
        for other, market in zip(answers, MARKETS, strict=True)
    ]
    others = {account: [cash(1)] for account in ACCOUNTS[1 : 1 + bystanders]}
    context = view_of(cash(300 - shortfall), *legs, prices=prices, others=others)
    book = context.book
    confirmed = unhealthy_at_all_feeds(book, context.prices, book.columns.unhealthy)
    assert list(book.select(confirmed)) == ([] if is_healthy else [OWNER])
    assert is_healthy_at_another_feed(book.marks, context.prices, book.legs[OWNER]) is is_healthy
