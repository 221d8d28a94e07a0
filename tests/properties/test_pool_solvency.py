"""A gain that one pool cannot pay never takes another pool's money. The contracts are real."""

import pytest

from keeper.common.units import PPM
from keeper.margin.cover import CHARGE_AFTER_S, NOTICE_S, CoverLevel, PoolCover
from keeper.snapshot.clearing.pools.lenders import PRICE_WAIT_S
from keeper.snapshot.clearing.valuation import covers_in
from tests.support.campaign.chains import Terms
from tests.support.campaign.economy import (
    DEPLOYED,
    FAST_S,
    HUB,
    LARGE,
    SIXTH_TERMS,
    SLOW_S,
    SMALL,
    Economy,
    played_once,
)
from tests.support.contracts import ETH_USD, USD

pytestmark = pytest.mark.slow


@played_once
def funded(small: int, final_s: int = FAST_S, terms: Terms = DEPLOYED) -> Economy:
    net = Economy(final_s, terms=terms)
    net.lend(LARGE, "first", 500_000)
    net.lend(LARGE, "last", 500_000)
    net.lend(SMALL, "own", small)
    net.let_pass(PRICE_WAIT_S)
    net.wait(5)
    return net


def cover(net: Economy, at: int = SMALL) -> PoolCover:
    return covers_in(net.snapshot.state.rules)[net.chains[at].spec.id]


def liquidations(net: Economy) -> list:
    return [award for award in net.awards if not award.task.pool]


def pass_shortfall(net: Economy) -> None:
    net.wait()
    net.let_pass(CHARGE_AFTER_S)
    net.settle()


def hedged(small: int, notional: int) -> Economy:
    """Return an owner without net exposure at the large pool, and with a long at its own pool."""
    net = funded(small, SLOW_S)
    for at, who in ((SMALL, "hedge"), (LARGE, "hedge"), (LARGE, "winner")):
        net.put(who, net.ratio * notional)
        net.credit(at, who, notional)
    net.wait(2)
    net.open(LARGE, "hedge", -notional)
    net.open(LARGE, "winner", notional)
    net.open(SMALL, "hedge", notional)
    net.settle()
    assert net.position(SMALL, "hedge") == -net.position(LARGE, "hedge") > 0
    net.withdraw_most("hedge", halvings=4)
    return net


def wind_up(net: Economy) -> tuple[float, float]:
    """Close the owner's positions, and return the results of the large pool's two lenders."""
    for at, who in ((SMALL, "hedge"), (LARGE, "hedge"), (LARGE, "winner")):
        net.close(at, who)
        net.send(at, "Perps", "distribute")
    pass_shortfall(net)
    for who in ("first", "last"):
        net.leave(LARGE, who)
        pass_shortfall(net)
    return net.cash_out("first"), net.cash_out("last")


def test_a_hedge_at_the_owners_small_pool_leaves_no_bad_debt():
    small, price = 280_000, 4_400
    net = hedged(small, 500_000)
    net.wait(2)
    assert not liquidations(net)
    while net.price != price:
        if excess := net.position(LARGE, "winner") + net.position(LARGE, "hedge"):
            net.order(LARGE, "winner", excess, closes=True)  # the owner takes no price risk there
            net.let_pass(5)
        net.move_to(max(net.price * 0.97, min(net.price * 1.03, price)))
        assert net.margin("hedge").equity > 0
    first, last = wind_up(net)
    assert first > 0
    assert last == pytest.approx(first, abs=1)
    assert net.tokens(net.insurance) >= 100_000
    assert net.cash_out("hedge", "winner") + net.pool(SMALL) - small < 0
    for at in (SMALL, LARGE):
        assert cover(net, at).value / USD == pytest.approx(net.pool(at), abs=5)


@pytest.mark.parametrize(("side", "final_s"), [(1, FAST_S), (1, SLOW_S), (-1, FAST_S)])
def test_an_honest_hedger_is_warned_and_then_closed_without_a_liquidation(side, final_s):
    net = funded(100_000, final_s)
    net.enter((SMALL, "ann", side * 175_000), (LARGE, "ann", -side * 175_000))
    net.settle()
    net.withdraw_most("ann", halvings=4)
    before, levels = net.margin("ann").equity, []
    while 700 < net.price < 3_800:
        net.move_to(net.price * (1 + side * 0.03))
        levels.append(cover(net).level if not net.awards else None)
        assert net.margin("ann").unpayable == 0
    assert list(dict.fromkeys(levels)) == [CoverLevel.COVERED, CoverLevel.LOW, None]
    net.wait(2)
    assert not liquidations(net)
    assert net.margin("ann").equity > before * 0.97  # it has paid the borrowing fee
    assert net.position(SMALL, "ann") == -net.position(LARGE, "ann")


def test_the_largest_gain_is_closed_first_and_the_pool_refunds_the_bonus():
    net = funded(100_000)
    net.enter((SMALL, "ann", 100_000))
    net.price = 2_002
    net.enter((SMALL, "bob", 75_000))
    net.move_to(2_940)
    assert not net.awards
    net.price = 3_000
    net.let_pass(5)
    before, pool = net.margin("ann").equity, cover(net)
    assert pool.level is CoverLevel.DELEVERAGING
    net.wait(3)
    (award,) = net.awards
    assert (award.task.target.account, award.task.bonus > 40 * USD) == (net.id("ann"), True)
    assert net.position(SMALL, "ann") > 0
    assert cover(net).value == pytest.approx(pool.value - award.task.bonus, abs=2 * USD)
    assert cover(net).cover_ppm == pytest.approx(1.5 * PPM, rel=0.01)
    assert net.margin("ann").equity == pytest.approx(before, rel=0.002)  # USDC has a haircut


@pytest.mark.parametrize(("feed_price", "ages"), [(2_955, False), (2_985, True)])
def test_in_version_6_a_task_does_not_age_while_members_wait_for_the_feed(feed_price, ages):
    net = funded(100_000, terms=SIXTH_TERMS)
    net.enter((SMALL, "ann", 175_000))
    net.move_to(2_940, most=0.08)
    net.price, net.feed_prices[SMALL, ETH_USD] = 3_000, feed_price
    for _ in range(10):
        net.let_pass(1)
    (task,) = net.auctions.tasks
    assert task.bonus_ppm == (1_000 if ages else 500)


def test_after_a_gap_all_gains_bear_the_same_share_whoever_closes_first():
    net = funded(100_000)
    net.enter((SMALL, "ann", 85_000), (SMALL, "bob", 85_000))
    net.price = 4_000
    net.let_pass(5)
    net.close(SMALL, "ann")
    net.wait(3)
    assert cover(net).payable_ppm == pytest.approx(PPM * 100 / 170, rel=0.01)
    assert net.pool(SMALL) >= 100_000
    net.settle()
    equity = net.margin("bob").equity
    pass_shortfall(net)
    assert net.margin("bob").equity == pytest.approx(equity, rel=0.005)
    assert [net.cash_out(who) for who in ("ann", "bob")] == pytest.approx([50_000] * 2, abs=150)
    net.lend(SMALL, "new", 1_000)
    net.settle()
    net.leave(SMALL, "new")
    pass_shortfall(net)
    assert net.cash_out("new") == pytest.approx(0, abs=0.01)


def test_a_short_price_spike_closes_nothing_and_costs_a_hedger_nothing():
    net = funded(100_000)
    net.enter((SMALL, "ann", 175_000), (LARGE, "ann", -175_000))
    for _ in range(10):
        net.let_pass(30)
    before, net.price = net.margin("ann").equity, 4_000
    net.ask(HUB, "ann", USD)
    net.wait(2)
    assert not net.margin("ann").healthy
    assert (net.auctions.tasks, net.awards, net.cash("ann")) == ((), [], 0)
    net.price = 2_000
    net.let_pass(NOTICE_S)
    pass_shortfall(net)
    assert net.margin("ann").equity == pytest.approx(before, abs=50 * USD)


def test_draining_and_loading_a_pool_does_not_even_warn_its_traders():
    net = funded(400_000, SLOW_S)
    net.enter((SMALL, "ann", 100_000), (LARGE, "ann", -100_000))
    net.move_to(3_000, 0.08)
    net.enter((SMALL, "long", 200_000), (SMALL, "short", -350_000))
    net.leave(SMALL, "own")
    pass_shortfall(net)
    net.close(SMALL, "short")
    net.wait(2)
    assert net.tokens(net.id("own")) > 100_000
    assert (cover(net).level, net.awards) == (CoverLevel.COVERED, [])


def test_a_deposit_in_flight_does_not_block_the_next():
    net = Economy()
    for _ in range(2):
        net.lend(SMALL, "ann", 1_000)
        net.let_pass(100)
    for _ in range(12):
        net.let_pass(100)
    net.settle()
    assert net.pool(SMALL) == 2_000
