"""Who pays and who earns the borrowing fee and a liquidation's bonus, on the real contracts."""

import pytest

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.pool import BorrowingIndex
from tests.support.campaign.economy import FAST_S, LARGE, Economy, played_once
from tests.support.contracts import BTC_USD, USD

DAY_S = 86_400
LENDERS = "first lender", "last lender"


@played_once
def with_pool(**options: int) -> Economy:
    net = Economy(**options)
    for lender in LENDERS:
        net.lend(LARGE, lender, 500_000)
    net.settle()
    return net


def borrowing(net: Economy) -> BorrowingIndex:
    return decode(net.snapshot.state.rules["transfer"]).borrowing[net.chains[LARGE].spec.id]


def test_traders_who_keep_the_lenders_from_leaving_pay_them_the_highest_rate():
    net, size = with_pool(), 1_790_000
    net.enter((LARGE, "long", size), (LARGE, "short", -size))
    opened = net.now
    for lender in LENDERS:
        net.leave(LARGE, lender)
    for _ in range(13):
        net.let_pass(3_600)
    assert borrowing(net).rate_ppm == 600_000
    net.let_pass(30 * DAY_S)
    net.settle()
    spared = (0.6 - 0.12) / 2 * DAY_S / 2  # while the rate rose
    fees = 2 * size * (0.6 * (net.now - opened) - spared) / (365 * DAY_S)
    for trader in ("long", "short"):
        net.close(LARGE, trader)
    net.settle()
    net.settle()
    trading_costs = spread = 2 * size * 0.001  # the feed's threshold is as large as the fee
    assert net.cash_out("long", "short") == pytest.approx(-fees - trading_costs - spread, rel=0.003)
    assert net.cash_out(*LENDERS) == pytest.approx(fees + 0.8 * trading_costs + spread, rel=0.003)
    assert net.pool(LARGE) < 1


def test_a_lender_whose_capital_is_free_is_paid_within_three_finality_periods():
    net = with_pool()
    net.enter((LARGE, "long", 360_000))
    net.wait()
    assert borrowing(net).rate_ppm == pytest.approx(30_000, rel=0.01)
    net.leave(LARGE, LENDERS[0])
    net.wait(3)
    assert net.tokens(net.id(LENDERS[0])) > 500_000
    assert borrowing(net).rate_ppm == pytest.approx(60_000, rel=0.01)


def test_the_rate_follows_the_price_without_a_trade():
    net = with_pool()
    net.put("short", 1_000_000)
    net.enter((LARGE, "long", 800_000), (LARGE, "short", -800_000))
    net.move_to(4_000, 0.08)
    assert borrowing(net).reserved == pytest.approx(800_000 * USD, rel=0.001)
    assert borrowing(net).target_ppm > 300_000


def test_a_lender_who_waits_for_a_stale_price_raises_the_rate():
    net = with_pool()
    net.put("small", 1_000)
    net.credit(LARGE, "small", 400)
    net.wait(2)
    net.must(LARGE, "Perps", "order", 0, BTC_USD, 500_000, False, 0, sender="small")
    net.ordered.add((LARGE, "small"))
    net.wait(2)
    net.unobserved.add(BTC_USD)
    net.settle()
    net.enter((LARGE, "long", 360_000))
    net.wait()
    assert borrowing(net).rate_ppm == pytest.approx(30_000, rel=0.01)
    net.leave(LARGE, LENDERS[0])
    net.settle()
    assert (net.tokens(net.id(LENDERS[0])), borrowing(net).rate_ppm) == (
        0,
        pytest.approx(60_000, rel=0.01),
    )
    net.unobserved.clear()
    net.settle()
    assert net.tokens(net.id(LENDERS[0])) > 500_000
    assert borrowing(net).rate_ppm == pytest.approx(60_000, rel=0.01)


def test_insurance_pays_no_bonus_for_an_account_that_a_gap_leaves_solvent():
    net = with_pool(final_s=FAST_S)
    net.bid_share = 0
    net.enter((LARGE, "owner", 1_000_000))
    net.settle()
    net.price = 1_814
    net.let_pass(5)
    assert 0 < net.margin("owner").equity < 2_000 * USD
    net.wait(5)
    net.settle()
    assert net.position(LARGE, "owner") == 0
    assert not (net.tokens(net.insurance) < 100_000)
