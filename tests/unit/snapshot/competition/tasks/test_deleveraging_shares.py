"""Exact shares of a pool's deleveraging in µUSD, and the closes that follow from them."""

from collections import Counter
from dataclasses import replace

import pytest

from keeper.chain.index.observation import ObservationBody, SeenPrice
from keeper.margin.cover import PoolCover
from keeper.margin.feeds import FeedGap
from keeper.snapshot.competition.state import AwardState, BrokenHedge
from keeper.snapshot.competition.tasks.deleveraging import (
    MAX_TASKS,
    Deleveraging,
    broken_hedges,
    needs_members,
    without_failed_closes,
)
from keeper.snapshot.competition.tasks.deleveraging_shares import (
    Excess,
    RankedPosition,
    share_excesses,
)
from keeper.snapshot.competition.tasks.task import RequiredClose
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.older_venues.lagging_feeds import awaits_feed, is_near, lagging_markets
from tests.support.models.auction_cases import (
    ACCOUNTS,
    CHAINS,
    MEMBERS,
    NETWORK,
    NOW,
    OWNER,
    SIXTH_NETWORK,
    SOL,
    VIEW,
    C,
    award_of,
    cash,
    perp,
    price,
    task_of,
    usd,
    view_of,
    with_execution,
)
from tests.support.models.clearing import BTC, E8, ETH, USD, A, B

RICH, KEY, TOMORROW = cash(10**6), (OWNER, ETH), NOW + 86_400
INSOLVENT = {B: PoolCover(-1, 1, payable_ppm=500_000)}
both_sides = pytest.mark.parametrize("side", [1, -1])


def shares(excesses, positions, min_value=0, max_tasks=9, exhausted=None):
    """Return the closed value of each (market, gain per dollar, value), or None without a task."""
    queues = {market: [] for market in excesses}
    for account, (market, gain, value) in zip(ACCOUNTS, positions, strict=False):
        queues[market].append(RankedPosition(gain, market, account, perp(0), value))

    def close_of(position, value):
        target, value = task_of(0, account=position.account).target, min(value, position.value)
        return None if position.market == exhausted else RequiredClose(target, value, value, 0)

    closes = share_excesses(excesses, queues, close_of, min_value, max_tasks)
    values = {close.target.account: close.value for close in closes}
    return list(map(values.get, ACCOUNTS[: len(positions)]))


@pytest.mark.parametrize("move", [0, 7])
@pytest.mark.parametrize(
    ("excess", "options", "closed"),
    [
        (100, {}, [100, None, None]),
        (101, {}, [100, 1, None]),
        (400, {}, [100, 200, 100]),
        (200, {}, [100, 67, 34]),  # thirds are rounded up
        (200, {"min_value": 33}, [100, 67, 34]),
        (200, {"min_value": 34}, [100, 67, None]),  # only 33 are still needed
        (200, {"min_value": 80}, [100, 80, None]),
        (400, {"max_tasks": 2}, [100, 300, None]),
        (400, {"max_tasks": 1}, [100, None, None]),
    ],
)
def test_the_highest_gain_closes_first_and_equal_gains_in_proportion(move, excess, options, closed):
    positions = [(ETH, 9, 100), (ETH, 5, 600), (ETH, 5, 300)]
    assert shares({ETH: Excess(excess, -1_000, move)}, positions, **options) == closed


@pytest.mark.parametrize(
    ("gains", "net", "exhausted", "closed"),
    [
        ((9, 5), 1_000, None, [267, None]),  # 800 / 3
        ((5, 9), 1_000, None, [None, 160]),  # 800 / 5
        ((5, 5), 1_000, None, [100, 100]),
        ((9, 5), 150, None, [150, 70]),  # ETH stops at a net value of 0
        ((5, 5), 200, None, [29, 143]),  # a seventh of 200 and of 1,000
        ((9, 5), 1_000, ETH, [None, 160]),
        ((5, 5), 1_000, ETH, [None, 100]),
    ],
)
def test_markets_replace_each_other_by_their_risk(gains, net, exhausted, closed):
    """The risk to remove is 100 · 3 + 100 · 5."""
    excesses = {ETH: Excess(100, net, 3), BTC: Excess(100, 1_000, 5)}
    positions = [(ETH, gains[0], 1_000), (BTC, gains[1], 1_000)]
    assert shares(excesses, positions, exhausted=exhausted) == closed


def pool(value, requirement=30_000):
    return {B: PoolCover(usd(value), usd(requirement))}


def closes(context, hedges=None, awards=(), doublings=None, max_value=None):
    awarded = {award.task.target.position: award.task for award in awards}
    planner = Deleveraging(context, awarded, lambda _: max_value, doublings or {}, set())
    return planner.closes(hedges or {}, awards)


def values(*arguments, **options):
    return [close.value / USD for close in closes(*arguments, **options)]


def traders(*positions, **fields):
    accounts = zip(ACCOUNTS, positions, strict=False)
    return view_of(others={account: (RICH, leg) for account, leg in accounts}, **fields)


def broken(dollars, chain=B, until=NOW + 1):
    return {KEY: BrokenHedge(chain, usd(dollars), until)} if dollars else {}


@pytest.mark.parametrize(
    ("position", "pool_value", "closed"),
    [
        (300_000, 30_000, []),
        (300_000, 29_999, [100_006.666667]),  # it keeps its value / 0.15
        (-300_000, 15_000, [200_000]),
        (300_000, 30, [299_800]),
        (300_000, 29.99, [300_000]),  # less than $200 could not pay $5 for gas at 2.5 %
        (300_000, -5, [300_000]),
        (450, 44, [200]),
        (200, 0, [200]),
        (199.999999, 0, []),
    ],
)
def test_a_pool_keeps_what_it_covers_one_and_a_half_times(position, pool_value, closed):
    covers = pool(pool_value, abs(position) / 10)
    assert values(traders(perp(position), covers=covers)) == closed


@pytest.mark.parametrize(
    ("first", "closed"),
    [
        (199_800, [199_800, 200]),
        (199_801, [199_801]),
        (70_000, [70_000, 130_000]),
        (199, [200_000]),
    ],
)
def test_the_next_position_closes_the_rest(first, closed):
    positions = perp(first, gain=9), perp(300_000 - first, gain=-900)
    context = traders(*positions, covers=pool(15_000))
    assert values(context) == closed


@both_sides
@pytest.mark.parametrize(
    ("awarded", "chain", "closed"),
    [
        (30_000, B, [70_000]),
        (50_000, B, []),  # the other $150,000 are covered
        (60_000, B, []),
        (30_000, A, [100_000]),
        (30_000, C, [100_000]),
    ],
)
def test_an_open_award_at_the_pool_counts_as_executed(side, awarded, chain, closed):
    legs = [perp(side * 60_000, venue) for venue in CHAINS]
    other = {ACCOUNTS[1]: (RICH, perp(side * 140_000, gain=900))}
    context = view_of(RICH, *legs, others=other, covers=pool(15_000, 20_000))
    assert values(context, awards=[award_of(task_of(awarded, chain))]) == closed


@pytest.mark.parametrize(
    ("gain", "closed"), [(3_000, [180_000]), (-3_000, [200_000]), (15_000, [])]
)
def test_a_gain_at_a_disputed_price_causes_no_close(gain, closed):
    positions, doubt = (perp(300_000), perp(90_000, B, BTC, gain)), price(100, BTC, in_doubt=True)
    assert values(traders(*positions, covers=pool(15_000, 39_000), prices=[doubt])) == closed


@pytest.mark.parametrize(
    ("eth", "network", "closed"),
    [
        (price(), NETWORK, [100_000]),
        (price(stale=True), NETWORK, [50_000]),
        (price(gaps=(FeedGap(B, E8, 0, 0, 0),)), NETWORK, [100_000]),
        (price(gaps=(FeedGap(B, E8, 0, 0, 0),)), SIXTH_NETWORK, [50_000]),
        (price(gaps=(FeedGap(A, E8, 0, 0, 0), FeedGap(C, E8, 0, 0, 0))), SIXTH_NETWORK, [100_000]),
    ],
)
def test_a_blocked_market_passes_no_excess_to_another(eth, network, closed):
    positions = perp(100_000), perp(100_000, B, BTC, gain=900)
    context = traders(*positions, covers=pool(15_000, 20_000), prices=[eth], network=network)
    assert values(context) == closed


def test_the_highest_gains_get_the_places_whatever_their_market():
    positions = [perp(900, gain=9)] * (MAX_TASKS + 1) + [perp(900, B, BTC)]
    planned = closes(traders(*positions, covers=pool(0)))
    assert Counter(close.target.market for close in planned) == {ETH: MAX_TASKS}


@pytest.mark.parametrize(("equity", "closed"), [(30_000, 200_000), (29_999, 300_000)])
def test_an_unhealthy_position_is_closed_whole(equity, closed):
    assert values(view_of(cash(equity), perp(300_000), covers=pool(15_000))) == [closed]


@pytest.mark.parametrize(
    ("value", "doublings", "bonus"),
    [
        (100_000, 0, 500),
        (100_000, 3, 4_000),
        (100_000, 5, 10_000),  # a liquidation's bonus
        (3_000, 0, 1_667),  # $5 for gas
        (3_000, 3, 13_334),
        (3_000, 4, 25_000),  # the highest bonus
    ],
)
def test_the_bonus_doubles_while_no_keeper_bids(value, doublings, bonus):
    by_account = {OWNER: doublings} if doublings else {}
    (close,) = closes(traders(perp(value), covers=pool(0)), doublings=by_account)
    assert close.bonus_ppm == bonus


@both_sides
@pytest.mark.parametrize(
    ("max_value", "sizes"), [(None, [66_666_666_667]), (1_000, [333]), (3, [1]), (2, [])]
)
def test_a_size_is_rounded_up_to_the_excess_and_down_to_a_limit(side, max_value, sizes):
    context = traders(perp(side * 100_000), covers=pool(15_000), prices=[price(300)])
    planned = closes(context, max_value=max_value)
    assert [(close.size, close.is_short) for close in planned] == [
        (size, side < 0) for size in sizes
    ]


@both_sides
@pytest.mark.parametrize(
    ("size", "held", "closed"),
    [
        (700, {A: -1_000}, {A: 700}),
        (700, {A: -400, C: -900}, {A: 400, C: 300}),
        (700, {A: -500, C: -900}, {A: 500, C: 200}),
        (700, {A: -501, C: -900}, {A: 501}),  # the rest would not pay for its gas
        (700, {A: 600, C: -900}, {C: 300}),
        (700, {B: -900, C: -900}, {C: 700}),
        (700, {A: 900, C: -900}, {}),
        (700, {A: 900}, {}),
    ],
)
def test_the_other_side_follows_as_far_as_the_account_is_exposed(side, size, held, closed):
    legs = [perp(side * value, chain) for chain, value in held.items()]
    context = view_of(RICH, *legs, perp(-5_000, A, BTC), perp(-5_000, A, SOL))
    planned = closes(context, broken(side * size))
    assert {close.target.chain: close.value / USD for close in planned} == closed
    assert all((close.pool, close.target.market) == (B, ETH) for close in planned)


@pytest.mark.parametrize(
    ("age", "payer", "covers", "equity", "awaited"),
    [
        (0, B, {}, 100, [1]),
        (74, B, {}, 100, [1]),
        (75, B, {}, 100, []),  # the award has expired, and its outcome is unknown
        (0, A, {}, 100, [0]),
        (0, C, {}, 100, [0]),
        (0, B, INSOLVENT, 125, [1]),
        (75, B, INSOLVENT, 124, [0]),
    ],
)
def test_the_other_side_awaits_the_award_of_the_first(age, payer, covers, equity, awaited):
    context = view_of(cash(equity), perp(1_000), perp(-1_000, A), covers=covers)
    first = award_of(task_of(1_000, pool=payer), NOW - age)
    assert [len(close.awaits) for close in closes(context, broken(1_000), [first])] == awaited


@pytest.mark.parametrize(
    ("covers", "equity", "chains"),
    [
        (INSOLVENT, 200, [B]),
        (INSOLVENT, 125, [B]),
        (INSOLVENT, 124.999999, [B, A]),
        (pool(0), 100, [B]),
    ],
)
def test_a_weak_hedge_at_an_insolvent_pool_closes_both_sides_at_once(covers, equity, chains):
    context = view_of(cash(equity), perp(1_000), perp(-1_000, A), covers=covers)
    assert [close.target.chain for close in closes(context)] == chains


def test_the_hedges_of_larger_accounts_come_first():
    context = traders(perp(-500, A), perp(-900, A), perp(-700, A))
    hedges = {(account, ETH): BrokenHedge(B, usd(1_000), TOMORROW) for account in ACCOUNTS[:4]}
    assert values(context, hedges) == [900, 700, 500]


@both_sides
@pytest.mark.parametrize(
    ("before", "chain", "closed", "after", "until"),
    [
        (0, B, 300, 300, TOMORROW),
        (500, B, 300, 800, TOMORROW),
        (500, A, -300, 200, NOW + 1),
        (500, A, -500, 0, 0),
        (-100, B, 300, 200, TOMORROW),
        (0, A, 300, 0, 0),
        (0, C, 300, 0, 0),
        (900, B, 300, 1_000, TOMORROW),  # the account's whole exposure
    ],
)
def test_an_award_adds_to_a_broken_hedge_or_repairs_it(side, before, chain, closed, after, until):
    context = view_of(RICH, perp(-side * 1_000, A), now_ms=1_000 * NOW + 999)
    won = award_of(task_of(abs(closed), chain, pool=B, is_short=side * closed < 0))
    assert broken_hedges(context, broken(side * before), [won], []) == broken(
        side * after, B, until
    )


@pytest.mark.parametrize(("until", "stays"), [(NOW + 1, True), (NOW, False), (NOW - 1, False)])
def test_a_broken_hedge_expires_and_a_liquidation_does_not_renew_it(until, stays):
    hedges, won = broken(500, until=until), [award_of(task_of(300))]
    after = broken_hedges(view_of(RICH, perp(-1_000, A)), hedges, won, won)
    assert after == (hedges if stays else {})


@both_sides
@pytest.mark.parametrize(
    ("before", "chain", "awarded", "executed", "after", "until"),
    [
        (500, B, 300, 300, 500, NOW + 1),
        (500, B, 300, 110, 310, NOW + 1),
        (500, B, 300, 0, 200, NOW + 1),
        (300, B, 300, 0, 0, 0),
        (200, B, 300, 0, 0, 0),
        (0, B, 300, 0, 0, 0),
        (0, A, -300, 110, 190, TOMORROW),
        (500, C, -300, 0, 800, TOMORROW),
        (0, A, -300, 300, 0, 0),
    ],
)
def test_the_unexecuted_part_of_an_ended_award_is_taken_back(
    side, before, chain, awarded, executed, after, until
):
    award = award_of(task_of(abs(awarded), chain, pool=B, is_short=side * awarded < 0))
    done = award_of(task_of(50, B, BTC, pool=B))
    context = with_execution(view_of(now_ms=1_000 * NOW + 999), done, size=usd(50))
    if executed:
        context = with_execution(context, award, size=usd(executed))
    state = AwardState(awards=(done, award), hedges=broken(side * before))
    assert without_failed_closes(context, state, []) == broken(side * after, B, until)
    assert without_failed_closes(context, state, [award]) == state.hedges


@pytest.mark.parametrize(
    ("fields", "equity", "covers", "needed", "waits"),
    [
        ({}, 100, {}, False, False),
        ({"pool": B}, 100, {}, True, True),
        ({"pool": A}, 100, {}, True, False),
        ({"pool": C}, 100, {}, True, False),
        ({"pool": B}, 99, {}, False, False),
        ({"pool": B}, 100, INSOLVENT, False, False),
        ({"pool": A, "awaits": (bytes(32),)}, 99, {}, True, False),
    ],
)
def test_in_version_6_members_check_a_close_unless_it_is_urgent(
    fields, equity, covers, needed, waits
):
    context = view_of(cash(equity), perp(1_000), covers=covers, network=SIXTH_NETWORK)
    task = award_of(task_of(1_000, **fields)).task
    assert (needs_members(context, task), awaits_feed(context, task, {(B, ETH)})) == (needed, waits)
    assert not awaits_feed(context, task, {(A, ETH)})
    assert needs_members(replace(context, network=NETWORK), task) == bool(task.awaits)


@pytest.mark.parametrize("side", [1, -1])
@pytest.mark.parametrize(
    ("gap", "near"), [(0, True), (E8, True), (E8 + 1, False), (100 * E8, False)]
)
def test_a_feed_within_one_percent_is_near(side, gap, near):
    assert is_near(100 * E8 + side * gap, 100 * E8) is near


@pytest.mark.parametrize(("far", "lags"), [(0, False), (1, False), (2, True), (4, True)])
def test_a_feed_lags_if_more_than_f_members_read_a_distant_price(far, lags):
    readings = [SeenPrice(ETH, dollars * E8, NOW) for dollars in [102] * far + [100] * (4 - far)]
    observed = tuple(
        AttachedObservation(index, MEMBERS[index], ObservationBody(VIEW, prices=(reading,)))
        for index, reading in enumerate(readings)
    )
    context, tasks = (
        view_of(observed=observed, network=SIXTH_NETWORK),
        [task_of(1, pool=B), task_of(1, A)],
    )
    assert lagging_markets(context, tasks) == ({(B, ETH)} if lags else set())


def test_one_market_may_take_all_places():
    assert len(closes(traders(*[perp(900)] * 70, covers=pool(0)))) == 64


def test_one_pool_leaves_another_its_share_of_the_places():
    positions = [perp(900)] * 70 + [perp(900, B, BTC), perp(900, C)]
    planned = closes(traders(*positions, covers=pool(0) | {C: PoolCover(0, 1)}))
    assert Counter(close.pool for close in planned) == {B: 2 * (MAX_TASKS // 3), C: 1}


def test_an_award_for_a_position_that_is_gone_changes_no_excess():
    context = traders(perp(50_000, C), perp(300_000), covers=pool(15_000))
    assert values(context, awards=[award_of(task_of(50_000))]) == [200_000]


def test_the_hedges_of_equal_accounts_are_closed_in_the_order_of_the_accounts():
    hedges = {(account, ETH): BrokenHedge(B, usd(500), TOMORROW) for account in ACCOUNTS[2::-1]}
    planned = closes(traders(*[perp(-500, A)] * 3), hedges)
    assert tuple(close.target.account for close in planned) == ACCOUNTS[:3]


@both_sides
def test_a_hedge_stays_broken_down_to_its_last_unit(side):
    unit = side / USD
    won = award_of(task_of(1 / USD, A, pool=B, is_short=side > 0))
    assert broken_hedges(view_of(RICH, perp(-unit, A)), broken(2 * unit), [won], []) == broken(unit)


@both_sides
def test_one_valuable_unit_of_the_other_side_is_closed(side):
    context = view_of(RICH, perp(-side / USD, A), prices=[price(3 * 10**10)])  # $300 a unit
    (close,) = closes(context, broken(side / USD))
    assert (close.size, close.value, close.is_short) == (1, usd(300), side > 0)
