"""Who gains and who pays under a new network's plan, with real contracts. Amounts are dollars."""

import pytest

from keeper.common.units import PPM
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.snapshot.clearing.write_off import MAX_WAIT_S
from keeper.snapshot.competition.bids import Bid
from keeper.snapshot.competition.turns import MAX_PRICE_AGE_S
from keeper.snapshot.outstanding import AWARD_REPEAT_VIEWS, is_new_award
from tests.support.campaign.chains import HOUR
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.economy import HUB, LARGE, SMALL, played_once
from tests.support.campaign.planned import PlannedEconomy
from tests.support.campaign.powerful import (
    ROUNDING,
    DepegRun,
    GovernorRun,
    OutsiderRun,
    StalledChainRun,
    founded,
)
from tests.support.contracts import ETHER, USD

pytestmark = pytest.mark.slow
SIZE = 4_000_000


@pytest.mark.parametrize(
    ("kind", "seed"),
    [(OutsiderRun, 2), (GovernorRun, 5), (StalledChainRun, 0), (StalledChainRun, 6), (DepegRun, 4)],
)
def test_a_powerful_party_takes_nothing(kind, seed):
    assert not kind(seed).play()


@played_once
def long_and_short() -> PlannedEconomy:
    """Return a long with a quarter of its size as collateral, and a short with more."""
    net = founded()
    net.put("long", SIZE / 4)
    net.put("short", SIZE)
    net.wait()
    net.start(("long", SIZE), ("short", -SIZE))
    return net


def lenders_gain(net):
    net.settle()
    net.leave(LARGE, "lender")
    net.wait(4)
    return net.gain("lender")


def unpaid(net, who):
    """Return by how much an account's tokens exceed its deposits and its result at the venue."""
    return net.gain(who) - net.read(LARGE, "realised", net.id(who)) / USD


# --- write-offs


def bankrupt_during_a_stall(deposit):
    """The long deposits on a chain that finalizes nothing, loses 30 %, and closes."""
    net = long_and_short()
    net.stalled = {SMALL: net.now}
    net.let_pass(10)
    net.fund(SMALL, net.id("long"), deposit * USD)
    net.paid_in["long"] += deposit
    net.let_pass(30)
    net.pass_hours(6, -0.3, step=0.5)
    net.close_all("long", "short")
    net.wait(3)
    return net


@pytest.mark.parametrize("further_s", [0, 2 * MAX_WAIT_S])
def test_a_deposit_that_prevented_a_liquidation_pays_the_loss(further_s):
    net = bankrupt_during_a_stall(SIZE // 2)
    assert not net.awards
    net.let_pass(further_s + 5)
    net.wait(2)
    assert net.margin("long").equity < -200_000 * USD
    net.stalled = {}
    assert lenders_gain(net) > 0
    assert unpaid(net, "long") <= ROUNDING


def test_a_chain_that_stays_stalled_delays_a_write_off_by_a_day_and_by_its_deposits():
    net = long_and_short()
    net.stalled = {SMALL: net.now}
    net.let_pass(10)
    net.fund(SMALL, net.id("long"), 1_000 * USD)
    net.price *= 0.7
    net.let_pass(10)
    net.close_all("long", "short")
    net.settle()
    assert net.margin("long").equity < -200_000 * USD
    net.let_pass(MAX_WAIT_S)
    net.wait()
    assert net.margin("long").equity == pytest.approx(-1_000 * USD, abs=USD)


def test_a_debt_too_small_to_collect_does_not_shorten_a_later_wait():
    net = founded()
    net.lend(SMALL, "other lender", 10_000)
    net.put("long", 200)
    net.wait(4)
    net.start(("long", 20), at=SMALL)
    net.price *= 1.0108  # the gain nearly pays the fees
    net.let_pass(10)
    net.close_all("long")
    net.settle()
    assert -0.01 * USD < net.read(SMALL, "realised", net.id("long")) < 0
    net.start(("long", 800))
    net.settle()
    net.price *= 0.7
    net.let_pass(10)
    net.close_all("long")
    net.stalled = {SMALL: net.now}
    net.wait(3)
    assert net.id("long") in decode(net.snapshot.state.rules[LEDGER_STATE]).closed_by
    net.stalled = {}
    net.settle()
    net.put("long", 1_000)
    net.wait(2)
    assert not decode(net.snapshot.state.rules[LEDGER_STATE]).closed_by


# --- open interest


class MinimumBonds(PlannedEconomy):
    founder_bond = ETHER


def test_filling_the_bonds_limit_costs_a_full_pools_rate():
    net = MinimumBonds(pool=5_000_000)
    for who in ("long", "short"):
        net.put(who, 1_600_000)
    net.wait()
    net.start(("long", 5_300_000), ("short", -5_300_000))
    net.pass_hours(8, step=4)
    ledger = decode(net.snapshot.state.rules[LEDGER_STATE])
    assert ledger.borrowing[net.chains[LARGE].spec.id].target_ppm > 500_000


# --- stopped feeds


def results_of_a_fall(*, stops):
    net = long_and_short()
    net.does_upkeep = True
    if stops:
        net.stop_feed()
    net.pass_hours(12, -0.3, step=1)
    net.pass_hours(8, step=4)
    net.resume_feed()
    net.wait(2)
    net.close_all("long", "short")
    assert net.awards
    return {"lender": lenders_gain(net), "long": net.gain("long"), "short": net.gain("short")}


def test_a_fall_at_a_stopped_feed_ends_as_at_a_working_one():
    stopped, working = (results_of_a_fall(stops=stops) for stops in (True, False))
    assert stopped == pytest.approx(working, rel=0.001)


def test_a_position_that_cannot_be_closed_pays_no_borrowing_fee():
    net = long_and_short()
    net.quotes.has_exchanges = False
    net.stop_feed()
    net.pass_hours(4)
    before = net.margin("long").equity
    net.pass_hours(12, step=4)
    assert net.margin("long").equity == before


@pytest.mark.parametrize("is_readable", [True, False], ids=["stopped", "switched off"])
def test_keepers_close_a_silent_market_after_a_day_and_its_winners_keep_their_gains(is_readable):
    net = long_and_short()
    net.quotes.has_exchanges = False  # the positions then pay no borrowing fee
    net.stop_feed()
    net.unreadable = set() if is_readable else {LARGE}
    net.pass_hours(22, 0.1, step=5.5)
    assert not net.awards
    net.pass_hours(4)
    assert net.size(LARGE, "long") == net.size(LARGE, "short") == 0
    assert lenders_gain(net) > 0
    opening_costs = SIZE * 0.0025  # the impact and the fee; the pool refunds the bonus
    assert net.gain("long") == pytest.approx(SIZE / 10 - opening_costs, abs=500)


def test_a_halted_chain_makes_no_feed_silent():
    net = long_and_short()
    net.stop_feed()
    net.chains[LARGE].halted_until = net.now + 30 * HOUR
    net.pass_hours(28, step=7)
    assert not net.auctions.tasks
    assert not net.auctions.awards


def test_the_lenders_of_another_pool_get_the_same_whenever_they_leave():
    net = founded()
    net.does_upkeep = True
    for who in ("early", "late"):
        net.lend(SMALL, who, 3_000_000)
    net.put("hedger", 1_000_000)
    net.wait(4)
    net.start(("hedger", 1_800_000))
    net.start(("hedger", -1_800_000), at=SMALL)
    net.settle()
    net.ask(HUB, "hedger", 500_000 * USD)
    net.wait(2)
    assert net.cash("hedger")
    net.stop_feed()
    net.pass_hours(20, 0.4, step=4)
    net.leave(SMALL, "early")
    net.pass_hours(56, step=2)
    net.close_all("hedger")
    net.settle()
    net.leave(SMALL, "late")
    net.settle()
    assert net.gain("early") == pytest.approx(net.gain("late"), abs=3_000)
    assert -10_000 < net.gain("hedger") < 0


def test_a_trader_pays_no_borrowing_fee_while_its_close_waits_for_a_feed():
    net = long_and_short()
    net.quotes.has_exchanges = False
    net.stop_feed()
    net.pass_hours(2, step=1)
    net.close(LARGE, "long")
    net.leave(LARGE, "lender")
    before = net.margin("long").equity
    net.pass_hours(20, step=4)
    assert net.position(LARGE, "long")
    assert net.margin("long").equity == pytest.approx(before, abs=USD)


# --- one unit


def test_a_depeg_changes_no_margin_of_an_account_that_holds_only_the_unit():
    net = long_and_short()
    net.move_to(2_880, 0.04)
    health_ppm = net.margin("long").health_ppm
    assert PPM < health_ppm < 1.2 * PPM
    assert not net.awards
    net.depeg(0.88)
    assert not net.awards
    assert net.margin("long").health_ppm == pytest.approx(health_ppm, rel=0.001)


# --- awards and answers


def awarded(net):
    (task,) = net.auctions.tasks
    assert net.bid({name: [Bid(task.target.subject, task.reserve)] for name in FOUNDERS})
    (decision,) = (made for made in net.snapshot.decisions if made.kind == "Award")
    assert is_new_award(net.network, net.tick, decision)
    return decision


def test_an_unexecuted_award_is_repeated_at_its_price_until_it_expires():
    net = long_and_short()
    net.price *= 0.85
    net.let_pass(5)
    decision, awarded_at = awarded(net), net.now
    assert decision.expiry <= awarded_at + MAX_PRICE_AGE_S
    net.price *= 0.99
    repeated_after_s = []
    for _ in range(5 * AWARD_REPEAT_VIEWS):
        net.let_pass(5)
        for made in net.snapshot.decisions:
            if made.kind == "Award":
                assert made == decision
                assert not is_new_award(net.network, net.tick, made)
                repeated_after_s.append(net.now - awarded_at)
    assert len(repeated_after_s) >= 3
    assert max(repeated_after_s) <= MAX_PRICE_AGE_S


def test_anyone_executes_after_the_last_turn_and_the_winner_pays_for_its_absence():
    net = long_and_short()
    net.price *= 0.85
    net.let_pass(5)
    decision, (award,) = awarded(net), net.auctions.awards
    net.let_pass(award.open_at - net.now - 1)
    call = net.award_call(decision, net.id("passer-by"))
    assert net.submit(LARGE, call, "passer-by") == "awards: not your turn"
    net.let_pass(1)
    assert not net.submit(LARGE, net.award_call(decision, net.id("passer-by")), "passer-by")
    net.settle()
    stake = net.chains[HUB].env.call("Bonds", "stake", award.ranks[0]).value[0]
    assert stake <= net.founder_bond - award.lock < net.founder_bond


@pytest.mark.parametrize("cancels", [True, False])
def test_a_reported_cancellation_of_a_withdrawal_is_an_answer(cancels):
    net, token = founded(), founded().chains[HUB].env.at["DevToken"]
    net.put("trader", 200_000)
    net.wait()
    net.start(("trader", 400_000))
    net.settle()
    net.ask(HUB, "trader", 100_000 * USD)
    net.let_pass(600)
    if cancels:
        net.must(HUB, "Vault", "cancel_withdraw", 0, token, sender="trader")
    while net.margin("trader").equity > 150_000 * USD:
        net.let_pass(30)
    net.price *= 0.85
    for _ in range(2):
        net.let_pass(10)
    assert not net.margin("trader").healthy
    assert bool(net.auctions.tasks) != cancels
    assert net.cash("trader") == (0 if cancels else 100_000)
