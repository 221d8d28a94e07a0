"""Exact liquidation tasks, their locks and their order. auction_cases.py gives the parameters."""

from dataclasses import replace
from itertools import product

import pytest

from keeper.common.units import PPM
from keeper.margin.book import Book
from keeper.margin.cover import PoolCover
from keeper.margin.feeds import FeedGap
from keeper.snapshot.competition.tasks import selection
from keeper.snapshot.competition.tasks.selection import liquidatable_markets, required_closes
from keeper.snapshot.competition.tasks.standing_bids import MAX_STANDING, standing_tasks
from keeper.snapshot.competition.tasks.task import (
    RequiredClose,
    bond_lock,
    covered_price,
    make_task,
)
from tests.support.models.auction_cases import (
    ACCOUNTS,
    FIRST_NETWORK,
    MARKETS,
    NETWORK,
    NOW,
    OWNER,
    PARAMETERS,
    SIXTH_NETWORK,
    SOL,
    VIEW,
    C,
    cash,
    changed,
    perp,
    price,
    task_of,
    usd,
    view_of,
)
from tests.support.models.clearing import BTC, E8, ETH, USD, A, B


def closes(context, awarded=(), max_value=None, rates=None):
    tasks = {earlier.target.position: earlier for earlier in awarded}
    return required_closes(
        context, context.engine, tasks, lambda _: max_value, {}, rates or {}, set()
    )


def values(*arguments, **options):
    return [close.value / USD for close in closes(*arguments, **options)]


def traders(*accounts, **fields):
    return view_of(others=dict(zip(ACCOUNTS, accounts, strict=False)), **fields)


def with_contracts(chain, **addresses):
    """Return the network with other contracts on one chain. None removes one."""
    contracts = dict(NETWORK.chain(chain).contracts) | addresses
    other = replace(
        NETWORK.chain(chain), contracts=tuple(row for row in contracts.items() if row[1])
    )
    return replace(
        NETWORK, chains=tuple(other if spec.id == chain else spec for spec in NETWORK.chains)
    )


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(
    ("seen", "position", "left"),
    [
        (100, 150, 30),
        (100, 100, 30),
        (100, 89, 19),
        (100, 71, 1),
        (100, 70, 0),
        (100, 20, 0),
        (100, -100, 0),
        (1, 1, 30),
        (0, 5, 30),
    ],
)
def test_an_award_closes_only_down_to_the_size_that_it_names(side, seen, position, left):
    assert task_of(0, size=30, seen_size=side * seen).left_to_close(side * position) == left


@pytest.mark.parametrize(("value", "bonus", "rate"), [(300, 1, 3_334), (1, 1, PPM), (0, 0, 0)])
def test_the_rate_of_a_bonus_is_rounded_up(value, bonus, rate):
    assert task_of(value / USD, bonus=bonus).bonus_ppm == rate


@pytest.mark.parametrize(
    ("value", "bid", "lock"),
    [(5_000, 6, 10), (5_000.000001, 6, 10.000001), (5_000, 8.000001, 12.000002)],
)
def test_the_lock_is_the_largest_of_its_three_terms(value, bid, lock):
    """They are $10, 0.2 % of the value, and 1.5 times the price."""
    parameters = changed("competition", lock_price_ppm=1_500_000)
    assert bond_lock(usd(value), usd(bid), parameters) == 3 * usd(lock)


@pytest.mark.parametrize(
    ("wei", "share", "covered"),
    [(45, 1_500_000, 10), (44, 1_500_000, 9), (44, 500_000, 28), (-9, PPM, 0), (6, 0, 2 * PPM)],
)
def test_the_price_that_a_bond_covers_is_rounded_down(wei, share, covered):
    assert covered_price(wei, changed("competition", lock_price_ppm=share)) == covered


@pytest.mark.parametrize(
    ("fields", "rate", "bonus", "reserve", "seen"),
    [
        ({}, 20_000, 2_001, 50, 7),  # 5 % of the minimum bonus of 1,000
        ({}, 2_222, 222, 12, 7),
        ({"network": FIRST_NETWORK}, 20_000, 1_000, 50, 0),
    ],
)
def test_a_tasks_bonus_is_rounded_down_and_its_reserve_up(fields, rate, bonus, reserve, seen):
    close = RequiredClose(task_of(0).target, 5, 100_070, rate, seen_size=7)
    made = make_task(view_of(**fields), VIEW, close)
    assert (made.bonus, made.reserve, made.seen_size) == (bonus, reserve, seen)
    assert (made.age, made.pool, made.is_short) == (0, 0, False)


@pytest.mark.parametrize(
    ("options", "closed"),
    [
        ({}, [50_000, 26_000]),
        ({"max_value": usd(47_000)}, [47_000, 29_000]),
        ({"max_value": usd(9_000)}, [9_000, 9_000]),
        ({"awarded": [task_of(55_000, bonus=0)]}, [21_000]),
        ({"awarded": [task_of(900_000)]}, []),
        ({"max_value": 0}, []),
    ],
)
def test_the_larger_position_is_closed_first_within_the_limits(options, closed):
    """Without a bonus, the target needs (17,600 − 9,240) / 0.11 = $76,000."""
    legs = cash(9_240), perp(-100_000), perp(-60_000, B, BTC)
    context = view_of(*legs, parameters=changed("liquidation", bonus_ppm=0))
    assert values(context, **options) == closed


def test_the_riskiest_account_comes_first():
    accounts = [(cash(equity), perp(100_000)) for equity in (9_600, 10_000, 9_000)]
    assert values(traders(*accounts)) == [20_000, 14_000]


@pytest.mark.parametrize(
    ("equity", "size"), [(29_000, 13_333.333334), (3_050, 100_000), (3_000, 100_000)]
)
def test_a_size_is_rounded_up_and_leaves_no_dust(equity, size):
    legs = cash(equity), perp(100_000, gain=-200_000)  # $300,000 without a gain
    (close,) = closes(view_of(*legs, prices=[price(300)]))
    assert (close.size, close.bonus_ppm) == (usd(size), 10_000)


def test_an_account_has_tasks_for_its_four_largest_positions():
    places = zip((300, 600, 100, 500, 200, 400), product((A, B), MARKETS), strict=True)
    legs = [perp(value, *place) for value, place in places]
    assert values(view_of(*legs)) == [600, 500, 400, 300]


def test_each_chain_gets_places(monkeypatch):
    monkeypatch.setattr(selection, "MAX_TASKS", 2)
    accounts = [perp(700)], [perp(900)], [perp(800)], [perp(100, A)], [perp(850, C)]
    assert values(traders(*accounts)) == [900, 100]


def test_small_positions_displace_no_large_one(monkeypatch):
    monkeypatch.setattr(selection, "MAX_TASKS", 2)
    accounts = [perp(200), perp(100, B, BTC)], [cash(1), perp(900)]
    assert values(traders(*accounts)) == [900]


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(("blocked", "closed"), [(1, [800, 50]), (2, [50])])
def test_only_as_many_blocked_hedges_as_places_get_a_plan(monkeypatch, side, blocked, closed):
    monkeypatch.setattr(selection, "MAX_TASKS", 2)
    accounts = [[perp(side * 9_000), perp(-side * 9_000, A)]] * blocked
    accounts += [[perp(side * 900), perp(-side * 100, A)], [perp(side * 50), perp(side * 40, A)]]
    assert values(traders(*accounts, network=with_contracts(A, Awards=None))) == closed


def test_an_account_without_equity_pays_only_for_gas():
    assert closes(view_of(perp(1_500)))[0].bonus_ppm == 3_334


@pytest.mark.parametrize(("market", "bonus"), [(ETH, 5_000), (BTC, 10_000)])
def test_an_awarded_rate_caps_only_its_own_underlying(market, bonus):
    rates = {(OWNER, PARAMETERS.margin.market_of[market].underlying): 5_000}
    assert closes(view_of(cash(9_600), perp(100_000)), rates=rates)[0].bonus_ppm == bonus


@pytest.mark.parametrize(("insolvent_s", "count"), [(599, 0), (600, 1)])
def test_an_unpayable_gain_liquidates_only_after_the_notice(insolvent_s, count):
    covers = {B: PoolCover(-1, 1, 500_000, NOW - insolvent_s)}
    context = view_of(perp(1_000, gain=150), covers=covers)
    book = Book(context.book.marks.replace(payable={B: 500_000}), context.legs)
    assert len(closes(replace(context, book=book))) == count


@pytest.mark.parametrize(("other", "closed"), [(100.1, [14_000]), (101, [])])
def test_no_task_follows_an_award_that_is_enough_at_another_feed(other, closed):
    legs = cash(9_600), perp(100_000), perp(50_000, B, BTC)
    context = view_of(*legs, prices=[price(other_e8=round(other * E8))])
    assert values(context, awarded=[task_of(50_000, B, BTC, bonus=0)]) == closed


def test_a_wrong_feed_stops_a_venues_tasks_only_in_version_6_and_a_doubt_stops_all():
    wrong = price(gaps=(FeedGap(A, 90 * E8, 0, 0, 0),))
    legs = perp(900, A), perp(500)
    assert values(view_of(*legs, prices=[wrong], network=SIXTH_NETWORK)) == [500]
    assert values(view_of(*legs, prices=[wrong])) == [900, 500]
    assert values(view_of(*legs, prices=[price(in_doubt=True)])) == []


@pytest.mark.parametrize("missing", ["Perps", "Awards"])
@pytest.mark.parametrize(("briefly_stale", "markets"), [(set(), (BTC, SOL)), ({ETH}, MARKETS)])
def test_a_market_needs_its_contracts_and_a_recent_price(missing, briefly_stale, markets):
    context = view_of(prices=[price(stale=True)], network=with_contracts(A, **{missing: None}))
    found = liquidatable_markets(context, briefly_stale)
    assert {(chain, market) for chain, _, market in found} == set(product((B, C), markets))


def standing(context):
    return standing_tasks(context.network, context.parameters, context.prices, context.book)


@pytest.mark.parametrize(
    ("legs", "sizes"),
    [
        ([cash(9_999), perp(100_000)], []),
        ([cash(10_000), perp(100_000)], [10_000]),
        ([cash(10_499), perp(-100_000)], [10_000]),
        ([cash(10_501), perp(100_000)], []),
        # The net $40,000 free 11.5 %: 460 / (0.1265 − 0.01).
        ([cash(4_600), perp(100_000), perp(-60_000, A)], [3_948.497855] * 2),
        ([cash(1_000), perp(100_000), perp(-100_000, A)], [50_000] * 2),
        ([cash(20_000), perp(100_000), perp(-100_000, B, BTC)], [9_523.809524] * 2),  # 2,000 / 0.21
        # 1,500 / (0.33 − 0.01) and 1,500 / (0.165 − 0.01)
        ([cash(15_000), perp(100_000), perp(-50_000, B, BTC)], [4_687.5, 9_677.419355]),
        ([cash(15_000), perp(100_000), perp(-50_000, B, SOL)], [9_677.419355, 4_687.5]),
    ],
)
def test_a_standing_task_is_the_close_at_a_health_of_one(legs, sizes):
    assert [made.size / USD for made in standing(view_of(*legs))] == sizes


def test_a_standing_task_is_rounded_like_a_real_one():
    (made,) = standing(view_of(cash(10_001), perp(100_000.0007)))
    assert (made.view, made.value, made.bonus) == (0, usd(10_000.00007), usd(100))
    assert (made.reserve, made.lock) == (usd(5), 3 * usd(20.000001))


@pytest.mark.parametrize(
    "fields",
    [
        {"prices": [price(stale=True)]},
        {"network": with_contracts(B, Awards=None)},
        {"network": with_contracts(B, Perps=b"\x00" * 20)},
        {"network": with_contracts(B, Perps=b"\xff" * 20)},
    ],
)
def test_a_position_that_cannot_be_liquidated_has_no_standing_task(fields):
    assert standing(view_of(cash(10_000), perp(100_000), **fields)) == []


def test_the_accounts_nearest_to_liquidation_get_the_standing_tasks():
    accounts = [(cash(10_100 - number), perp(100_000)) for number in range(MAX_STANDING + 1)]
    owners = tuple(made.target.account for made in standing(traders(*accounts)))
    assert owners == ACCOUNTS[MAX_STANDING:0:-1]


@pytest.mark.parametrize(
    ("legs", "options", "fields"),
    [
        ([cash(90), perp(900), perp(100, B, SOL)], {"awarded": [task_of(900)]}, {}),
        ([perp(900), perp(0, B, SOL)], {}, {"prices": [price(in_doubt=True)]}),
    ],
    ids=["enough awarded", "price in doubt"],
)
def test_an_account_that_can_get_no_task_leaves_its_place(monkeypatch, legs, options, fields):
    monkeypatch.setattr(selection, "MAX_TASKS", 1)
    assert values(traders(legs, [perp(50, B, BTC)], **fields), **options) == [50]


def test_an_account_takes_only_as_many_places_as_it_has_positions(monkeypatch):
    monkeypatch.setattr(selection, "MAX_TASKS", 3)
    accounts = [perp(900), perp(800, B, BTC), perp(0, B, SOL)], [perp(50)]
    assert values(traders(*accounts)) == [900, 800, 50]


def test_the_smallest_position_is_closed_for_its_value():
    assert values(view_of(perp(0.000001))) == [0.000001]
