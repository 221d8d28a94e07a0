"""On a record with a ledger, a win earns what its execution paid."""

import pytest
from msgspec.structs import replace

from policies.api import USD, Act, Kind
from policies.authoring.sample_views import views_of_kind
from policies.backtest.records.recorded_score import score_for
from policies.closer import Closer
from policies.filling import Filling, FillingConfig
from policies.records.auction import AuctionBid, AuctionRecord
from policies.records.format import ORDERS
from policies.records.income import IncomeEntry, IncomeKind

ME, RIVAL, AWARD = b"m" * 20, b"r" * 20, b"award"


def score_of(desk, view, act, winner, rival_bid, ledger):
    accounting = score_for("it", ME, desk, ledger)
    accounting.on_view(view, (act,))
    bids = (AuctionBid(RIVAL, rival_bid, view.view),)
    auction = AuctionRecord(AWARD, act.task, view.view + 2, 0, (winner,), 0, bids, desk)
    accounting.on_auction(replace(auction, rounds=(view.view,), max_bid=10**12, mode="live"))
    return accounting.finish()


@pytest.mark.parametrize(
    ("winner", "rival_usd", "executor", "result", "net_usd"),
    [
        (ME, 2, ME, "executed", 67),
        (RIVAL, 2, RIVAL, "executed", 67),
        (ME, 2, None, "void", 0),
        (ME, 2, RIVAL, "no_shows", 0),
        (RIVAL, 10**6, RIVAL, "lost", 0),
        (RIVAL, 10**6, ME, "executed", 69),
    ],
)
def test_a_liquidation_is_booked_by_its_end(winner, rival_usd, executor, result, net_usd):
    view = views_of_kind(Kind.LIQUIDATION)[-1]
    act = next(act for act in Closer().decide(view, b"")[0] if isinstance(act, Act))
    price = 2 * USD if executor == winner else 0
    ledger = [
        IncomeEntry(IncomeKind.LIQUIDATIONS, AWARD, 70 * USD - price, price=price, keeper=executor),
        IncomeEntry(IncomeKind.GAS, AWARD, -USD, keeper=executor),
    ]
    score = score_of("", view, act, winner, rival_usd * USD, ledger if executor else ledger[1:])
    assert (getattr(score, result), score.net) == (1, net_usd * USD)


def test_an_order_earns_its_fee_less_the_rebate_and_the_gas_that_was_paid():
    view = views_of_kind(Kind.FILLING)[2]
    (act,), _ = Filling().decide(replace(view, orders=view.orders[1:]), b"")
    ledger = [
        IncomeEntry(IncomeKind.DELIVERIES, act.task, 46 * USD, "filling", price=5 * USD),
        IncomeEntry(IncomeKind.GAS, b"approval", -USD, "filling"),
        IncomeEntry(IncomeKind.GAS, b"fill", -2 * USD, "filling"),
        IncomeEntry(IncomeKind.GAS, b"bridge", -9 * USD, "routing"),
    ]
    score = score_of(ORDERS, view, act, ME, 5 * USD, ledger)
    assert (score.net, score.gas) == (43 * USD, 3 * USD)
    assert "earned 43.00 USD" in score.caveats[0]


@pytest.mark.parametrize(("risk_ppm", "net_usd"), [(0, 0), (50, -5_000), (100_000, 0)])
def test_a_reverted_order_is_a_loss_for_each_policy_that_fills_it_early(risk_ppm, net_usd):
    view = views_of_kind(Kind.FILLING)[2]
    order = replace(view.orders[1], auctioned=False, max_rebate=0, turn_ms=0)
    view = replace(view, orders=(), early_orders=(order,))
    ledger = [IncomeEntry(IncomeKind.DELIVERIES, order.order, -5_000 * USD, "filling")]
    accounting = score_for("it", ME, ORDERS, ledger)
    accounting.on_view(view, Filling(FillingConfig(early_risk_ppm=risk_ppm)).decide(view, b"")[0])
    assert accounting.finish().net == net_usd * USD
