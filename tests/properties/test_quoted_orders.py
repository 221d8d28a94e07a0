"""Nobody gains by choosing when or whether an order fills. The contracts and rules are real."""

import pytest

from keeper.common.units import PPM
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.snapshot.queries.outcomes import Refusal
from tests.support.campaign.chains import WETH
from tests.support.campaign.economy import HUB, LARGE, SMALL
from tests.support.campaign.quoted_economy import new_economy
from tests.support.contracts import ETH_USD, USD

pytestmark = pytest.mark.slow

FEE = 0.0005


def impact(notional):
    """Return what an order pays for its own impact."""
    return notional**2 / 2 / 10**9


@pytest.mark.parametrize("move", [0.01, -0.01])
def test_a_long_and_a_short_that_outlast_their_credits_are_no_option(move):
    net = new_economy()
    net.prepare(long=2_000_000, short=2_000_000)
    net.let_pass(1_500)
    net.let_pass(net.read(LARGE, "credit", net.id("long"))[2] - 1 - net.now)
    net.place("long", 2_000_000)
    net.place("short", -2_000_000)
    net.let_pass(4, fill=False)
    net.price *= 1 + move
    net.let_pass(80, fill=False)
    winner, loser = ("long", "short") if move > 0 else ("short", "long")
    assert not net.end(winner)
    net.let_pass(600, fill=False)
    assert not net.end(loser)
    assert net.position(LARGE, "long") == -net.position(LARGE, "short") != 0
    assert net.result("long", "short") == pytest.approx(-7_000, abs=10)


def test_reserving_all_room_costs_the_lender_and_leaves_the_borrowing_rate():
    idle = new_economy()
    idle.hold(trader=1_500_000)
    idle.wait()
    size = idle.room() - 20_000
    idle.prepare(blocker=size, late=50_000)
    net, rates = idle.copy(), []
    for one in (idle, net):
        for _ in range(3):
            if one is net:
                one.place("blocker", size, limit=3_004.51)
                assert "insufficient pool credit" in one.try_order("late", 50_000)
            one.let_pass(5, fill=False)
            one.end("blocker")
        if one is net:
            one.place("blocker", size, limit=3_004.51)
        one.without_fills(40)  # a cut has the reserved room
        index = decode(one.snapshot.state.rules[LEDGER_STATE]).borrowing[LARGE + 1]
        rates.append(max(index.rate_ppm, index.target_ppm))
    assert net.result("blocker") == pytest.approx(-3 * (size / 100_000 + 0.1), rel=0.003)
    assert rates[1] == pytest.approx(rates[0], rel=0.001)
    assert rates[0] > 0


def test_a_small_trigger_behind_a_large_opening_pays_the_whole_impact():
    net = new_economy()
    net.prepare(owner=4_000_100)
    net.place("owner", 10)
    net.soon()
    net.set_trigger(LARGE, "owner", 0, 4_000, PPM)
    net.place("owner", 4_000_000)
    net.fire("owner", 0)
    net.soon()
    net.soon()
    assert net.notional("owner") == 0
    assert -net.result("owner") == pytest.approx(2 * (4_000_000 * FEE + impact(4_000_000)), abs=10)


def test_triggers_without_a_position_raise_nobodys_impact():
    plain = new_economy()
    plain.hold(owner=2_000_000, other=1_000_000)
    net = plain.copy()
    for side, price in enumerate((4_000, 2_000)):
        net.set_trigger(LARGE, "owner", side, price, PPM)
    for one in (plain, net):
        one.place("owner", 0, closes=True)
        for side in range(2) if one is net else ():
            one.fire("owner", side)
        for _ in range(3):
            one.soon()
        one.place("other", 0, closes=True)
        one.soon()
    assert net.counts["quoted"] == plain.counts["quoted"] + 2
    assert net.result("other") == pytest.approx(plain.result("other"), abs=0.01)


def test_a_lender_that_trades_with_its_own_pool_raises_no_impact_at_another_venue():
    plain = new_economy()
    plain.lend(SMALL, "second", 3_000_000)
    plain.put("rival", 1_300_000)
    plain.hold(trader=2_000_000)
    plain.wait(3)
    plain.grant(SMALL, rival=2_000_000)
    net = plain.copy()
    net.place("rival", -2_000_000, at=SMALL)
    for one in (plain, net):
        one.halt(2)
        one.place("trader", 0, closes=True)
        one.soon()
    assert net.notional("rival", SMALL) == pytest.approx(-2_000_000)
    assert net.result("trader") == plain.result("trader")


def test_an_order_that_a_reorg_moves_pays_the_same_on_either_branch():
    net = new_economy()
    net.prepare(trader=2_000_000)
    with net.reverted(LARGE):
        net.place("trader", 2_000_000)
        net.soon()
        first = net.result("trader")
    net.let_pass(2)
    net.place("trader", 2_000_000)
    net.soon()
    assert (first, net.result("trader")) == pytest.approx((-3_001, -3_001), abs=1)


def test_without_exchanges_a_long_just_before_a_fall_pays_only_its_fee():
    net = new_economy()
    net.prepare(trader=200_000)
    net.quotes.has_exchanges = False
    net.place("trader", 200_000)
    net.price *= 0.9
    for _ in range(17):
        net.let_pass(2)
    assert net.notional("trader") == pytest.approx(180_000)
    assert net.result("trader") == pytest.approx(-90, abs=1)


def test_feeds_that_fire_a_take_profit_too_early_give_the_owner_nothing():
    net = new_economy()
    net.prepare(trader=1_000_000)
    net.feed_prices = {(at, ETH_USD): net.price for at in (HUB, SMALL, LARGE)}
    net.price *= 0.985
    net.place("trader", 1_000_000)
    net.soon()
    net.set_trigger(LARGE, "trader", 1, 2_990, PPM)
    net.soon()
    net.soon()
    assert net.notional("trader") == 0
    assert -net.result("trader") == pytest.approx(2 * (1_000_000 * FEE + impact(1_000_000)), abs=2)


@pytest.mark.parametrize("way", ["withdraw", "lend", "other venue", "lower credit and withdraw"])
def test_no_collateral_leaves_while_an_opening_is_pending(way):
    net = new_economy()
    net.prepare(owner=1_000_000)
    net.place("owner", 1_000_000)
    had = net.balance(HUB, net.id("owner"))
    if "lower" in way:
        net.must(LARGE, "Perps", "lower_credit", 0, 0, sender="owner")
    net.without_fills(60)
    if way == "lend":
        net.must(LARGE, "House", "lend", 0, had // 2, sender="owner")
    elif way == "other venue":
        net.credit(SMALL, "owner", 700_000)
    else:
        net.ask(HUB, "owner", had // 2)
    net.without_fills(60)
    assert net.tokens(net.id("owner")) == had / USD
    assert net.read(SMALL, "credit", net.id("owner"))[0] == 0


def test_a_pending_opening_changes_no_liquidation_and_still_fills():
    plain = new_economy()
    plain.put("owner", 400_000)
    plain.wait()
    plain.grant(owner=1_500_000)
    plain.place("owner", 1_000_000)
    plain.soon()
    plain.wait(2)
    plain.grant(owner=1_500_000)
    net = plain.copy()
    net.place("owner", 500_000)
    for one in (plain, net):
        one.halt(92)
        one.ordered.clear()
        one.price *= 0.72
        one.wait(3)
    assert 0 < net.notional("owner") == pytest.approx(plain.notional("owner"), rel=0.001)
    assert plain.notional("owner") < 700_000
    assert not net.end("owner")
    assert net.notional("owner") == pytest.approx(
        plain.notional("owner") + 0.72 * 500_000, rel=0.001
    )


@pytest.mark.parametrize("has_exchanges", [True, False])
def test_a_hedge_closes_at_the_true_price_of_a_frozen_feed_or_waits(has_exchanges):
    net = new_economy()
    net.hold(long=2_000_000, short=-2_000_000)
    net.put("long", 500_000)
    net.wait()
    net.stop_feed()
    net.quotes.has_exchanges = has_exchanges
    net.move_to(2_700, 0.04)
    before = net.result("long", "short")
    net.place("long", 0, closes=True)
    net.place("short", 0, closes=True)
    for _ in range(12):
        net.soon()
    cost = 2 * (1_800_000 * FEE + impact(1_800_000)) * has_exchanges
    assert net.notional("long") == pytest.approx(0 if has_exchanges else 1_800_000)
    assert before - net.result("long", "short") == pytest.approx(cost, abs=2)


def test_a_close_that_missed_its_quote_at_a_frozen_feed_is_renewed():
    net = new_economy()
    net.hold(owner=500_000)
    net.wait()
    net.stop_feed()
    net.place("owner", 0, closes=True)
    net.halt(92)
    before = net.result("owner")
    net.move_to(2_910)
    net.let_pass(1_500)
    net.soon()
    assert net.notional("owner") == 0
    assert before - net.result("owner") == pytest.approx(
        15_000 + 485_000 * FEE + impact(485_000), rel=0.01
    )


@pytest.mark.parametrize("move", [0.005, -0.005])
def test_withholding_the_quote_of_a_close_ahead_of_a_trigger_gains_nothing(move):
    net = new_economy()
    net.hold(owner=250_000)
    net.set_trigger(LARGE, "owner", 0, 4_000, PPM)
    net.place("owner", 0, closes=True, limit=2_995.5)
    net.fire("owner", 0)
    net.let_pass(4, fill=False)
    net.price *= 1 + move
    net.let_pass(80, fill=False)
    takes = net.copy()
    assert not takes.end("owner")
    for one in (takes, net):
        one.let_pass(10)
        one.soon()
        assert one.notional("owner") == 0
    assert net.result("owner") < takes.result("owner")


def test_splitting_an_order_saves_no_impact():
    net, names = new_economy(), [f"part {at}" for at in range(8)]
    net.prepare(**dict.fromkeys(names, 250_000))
    for who in names:
        net.place(who, 250_000)
    net.soon()
    assert -net.result(*names) == pytest.approx(2_000_000 * FEE + impact(2_000_000), abs=3)


@pytest.mark.parametrize(("notional", "waits"), [(1_000_000, True), (5_000, False)])
def test_a_leaver_waits_for_a_large_unfilled_order_and_bears_its_part(notional, waits):
    net = new_economy()
    net.lend(LARGE, "other", 3_000_000)
    net.wait(4)
    net.prepare(trader=notional)
    net.place("trader", notional)
    net.let_pass(100, fill=False)
    net.leave(LARGE, "other")
    net.price *= 1.05
    net.without_fills(120)
    assert (net.tokens(net.id("other")) == 0) is waits
    if waits:
        assert net.pool_requests(LARGE, "other")[-1].reason is Refusal.NOT_FINAL
        net.wait(6)
        assert 3_000_000 - net.tokens(net.id("other")) == pytest.approx(
            net.result("trader") / 2, rel=0.02
        )


@pytest.mark.parametrize("lag", [0.015, -0.015, 0.048])
@pytest.mark.parametrize("joins", [False, True])
def test_a_lender_gains_nothing_by_trading_while_the_feeds_lag(lag, joins):
    def lenders_result(*, feeds_lag):
        net = new_economy()
        if not joins:
            net.lend(LARGE, "other", 3_000_000)
            net.wait(4)
        net.prepare(trader=2_200_000)
        if feeds_lag:
            net.feed_prices = {(at, name): net.price for at in range(3) for name in (ETH_USD, WETH)}
        net.price *= 1 - lag
        net.let_pass(10)
        net.place("trader", -2_000_000 if lag > 0 else 2_000_000)  # at the feeds' price, a loss
        net.soon()
        if joins:
            net.lend(LARGE, "other", 3_000_000)
            net.wait(4)
            net.feed_prices = {}
        net.leave(LARGE, "other")
        net.wait(6)
        return net.tokens(net.id("other")) - 3_000_000

    fair = lenders_result(feeds_lag=False)
    assert abs(fair) < 2_000
    assert lenders_result(feeds_lag=True) == pytest.approx(fair, abs=50)
