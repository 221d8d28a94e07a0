"""Deleveraging costs a hedger nothing, also when its first side cannot be closed as awarded."""

from dataclasses import replace

import pytest

from keeper.margin.cover import CHARGE_LATEST_S, PoolCover
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.competition.bids import Bid
from tests.support.campaign.chains import FEEDS, HOUR, Terms
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.economy import (
    CHAINS,
    DEPLOYED,
    HUB,
    LARGE,
    SIXTH_TERMS,
    SMALL,
    Economy,
    played_once,
)
from tests.support.contracts import ETH_USD, USD

FEES = 1_000
"""More than the trading and borrowing fees of the hedge."""
SMALL_FEED = (SMALL, FEEDS[ETH_USD][0])


@played_once
def hedged(side: int = 1, terms: Terms = DEPLOYED) -> Economy:
    """Return a hedge of $175,000 whose small pool needs deleveraging after a move of 6 % more."""
    net = Economy(terms=terms)
    for at, dollars in ((SMALL, 100_000), (LARGE, 1_000_000), (HUB, 1_000_000)):
        net.lend(at, f"lender {at}", dollars)
    net.wait(5)
    net.put("ann", 12_000)
    net.enter((SMALL, "ann", side * 175_000), (LARGE, "ann", -side * 175_000))
    net.move_to(2_600 if side > 0 else 1_100, 0.08)
    assert not net.awards
    return net


def cover(net: Economy) -> PoolCover:
    return covers_in(net.snapshot.state.rules)[net.chains[SMALL].spec.id]


def net_size(net: Economy) -> int:
    return sum(net.position(at, "ann") for at in CHAINS)


def result(net: Economy, who: str = "ann") -> float:
    net.stale.clear()
    net.let_pass(5)
    for at in CHAINS:
        net.close(at, "ann")
    net.settle()
    return net.cash_out(who)


@pytest.mark.parametrize("share", [1, 0.9])
def test_a_hedger_who_has_just_moved_its_long_stays_neutral(share):
    net = hedged()
    net.put("ann", 100_000)
    net.credit(HUB, "ann", 250_000)
    net.wait(2)
    size = int(net.position(SMALL, "ann") * share)
    net.order(SMALL, "ann", size, closes=True)
    net.order(HUB, "ann", size)
    net.price = 2_750
    net.let_pass(5)
    assert net.auctions.tasks
    net.liquidate()
    net.wait(4)
    assert (net_size(net), net.auctions.hedges) == (0, {})


@pytest.mark.parametrize("outage", ["chain", "feed"])
def test_the_other_side_stays_open_while_the_first_cannot_be_closed(outage):
    net = hedged(terms=DEPLOYED if outage == "chain" else SIXTH_TERMS)
    if outage == "chain":
        net.chains[SMALL].halted_until = net.now + 2 * HOUR
    else:
        net.stale.add(SMALL_FEED)
        net.let_pass(2 * HOUR + 100)
    net.price = 2_750
    net.let_pass(5)
    assert net.auctions.tasks
    net.wait(3)
    assert (net.awards, net_size(net)) == ([], 0)


@pytest.mark.parametrize("side", [SMALL, LARGE])
def test_the_bids_of_f_members_confirm_nothing(side):
    net = hedged(terms=SIXTH_TERMS if side == SMALL else DEPLOYED)
    net.chains[SMALL].halted_until, net.price = net.now + HOUR, 2_750
    net.let_pass(5)
    if side == LARGE:
        (first,) = net.auctions.tasks
        net.bid({name: [Bid(first.target.subject, first.reserve)] for name in FOUNDERS})
        net.let_pass(1)
    (task,), before = net.auctions.tasks, len(net.auctions.awards)
    assert (task.target.chain, len(task.awaits)) == (net.chains[side].spec.id, before)
    bids, faults = [Bid(task.target.subject, task.reserve)], net.setting.faults
    for bidders, awards in ((faults, before), (faults + 1, before + 1)):
        net.bid(dict.fromkeys(FOUNDERS[:bidders], bids))
        net.let_pass(1)
        assert len(net.auctions.awards) == awards


@pytest.mark.parametrize(("side", "price"), [(1, 2_750), (-1, 930)])
def test_a_lagging_feed_neither_delays_a_close_nor_sets_its_price(side, price):
    net = hedged(side)
    net.stale.add(SMALL_FEED)
    net.price = price
    net.let_pass(300)
    net.wait(3)
    assert (len(net.awards), net_size(net)) == (2, 0)
    assert -FEES < result(net) < 0


@pytest.mark.parametrize(("side", "price"), [(1, 2_750), (-1, 930)])
def test_in_version_6_a_close_waits_for_a_lagging_feed(side, price):
    net = hedged(side, SIXTH_TERMS)
    net.stale.add(SMALL_FEED)
    net.price = price
    net.let_pass(300)
    net.wait(3)
    assert (len(net.auctions.tasks), net.awards) == (1, [])
    net.stale.clear()
    net.wait(3)
    assert (len(net.awards), net_size(net)) == (2, 0)
    assert -FEES < result(net) < 0


def test_in_version_6_a_shortfall_that_passes_during_a_pause_costs_the_hedger_nothing():
    net = hedged(terms=SIXTH_TERMS)
    for at in CHAINS:
        net.must(at, "Breaker", "pause", bytes(32), sender="deployer")
    net.price = 3_400
    net.wait(8)
    assert cover(net).value < -20_000 * USD
    net.price = 2_600
    net.wait(2)
    for at in CHAINS:
        net.must(at, "Breaker", "unpause", bytes(32), sender="deployer")
    net.settle()
    assert -FEES < result(net) < 0


def test_a_shortfall_is_charged_after_a_week_although_nobody_closes_the_winners():
    net = hedged()
    net.bid = lambda _: False
    net.price = 3_400
    net.wait(2)
    net.let_pass(CHARGE_LATEST_S)
    net.wait(3)
    assert cover(net).value >= 0 < cover(net).requirement


def test_positions_that_are_too_small_to_close_do_not_delay_the_payment_of_gains():
    pool = PoolCover(-1_808 * USD, 130 * USD, payable_ppm=982_000, insolvent_since=1)
    assert [pool.has_final_shortfall(at) for at in (HOUR, HOUR + 1)] == [False, True]
    assert not replace(pool, requirement=1_300 * USD).has_final_shortfall(HOUR + 1)


@pytest.mark.parametrize(("dollars", "kept"), [(100, 100), (60_000, 0)])
def test_a_pool_below_a_cover_of_1_takes_only_a_deposit_that_restores_it(dollars, kept):
    net = hedged()
    net.bid = lambda _: False
    net.move_to(3_130, 0.08)
    net.lend(SMALL, "late", dollars)
    net.settle()
    net.settle()
    assert net.tokens(net.id("late")) == kept
