"""Unfinalized events on the real contracts and rules, at 16 minutes to finality."""

from dataclasses import replace

import pytest

from keeper.network.status.report_checks import advance_conditions
from keeper.snapshot import derive
from keeper.snapshot.competition.bids import Bid
from keeper.snapshot.reports.agreement import DOUBT_S, with_reports
from keeper.snapshot.reports.answers import with_answers
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.economy import HUB, LARGE, SMALL, played_once
from tests.support.campaign.invariants import Violation
from tests.support.campaign.reports import CONFIRMATIONS, INSURANCE, RaceRun, funded
from tests.support.contracts import BTC_USD, E8, ETH_USD, USD

ANN, BOB = "ann", "bob"


@played_once
def with_collateral():
    net = funded()
    net.put(ANN, 10_000)
    net.wait()
    return net


@played_once
def with_largest_long():
    net = funded(is_planned=True)
    net.put(ANN, 10_000)
    net.wait()
    assert granted(net, 9_700)
    net.open(LARGE, ANN, 46_000)
    net.wait()
    return net


@played_once
def margin_call(hedge=0):
    """Return a network in which Ann's net long of $30,000 has just become unhealthy."""
    net = funded()
    net.enter((LARGE, ANN, 30_000 + hedge), *[(SMALL, ANN, -hedge)] * bool(hedge))
    while net.margin(ANN).health_ppm > 940_000:
        net.price *= 0.99
        net.let_pass(300)
    assert net.auctions.tasks
    return net


def reduce(net, at, share):
    assert net.order(at, ANN, int(net.size(at, ANN) * share), closes=True)
    net.let_pass(2)


def sizes(net):
    return {task.target.chain - 1: task.size for task in net.auctions.tasks}


def awarded(net):
    bids = [Bid(task.target.subject, task.bonus // 2) for task in net.auctions.tasks]
    assert net.bid(dict.fromkeys(FOUNDERS, bids))
    return net.auctions.awards[-1]


def run_award(net, award, rank):
    decision = next(d for d in net.snapshot.state.outstanding if d.leaf == award.leaf)
    keeper = net.council.bonded[award.ranks[rank]]
    call = net.award_call(decision, net.id(keeper))
    return net.submit(LARGE, call, keeper)


def pass_doubt(net):
    net.let_pass(1)
    net.let_pass(DOUBT_S)


def granted(net, dollars, who=ANN, at=LARGE):
    net.request(at, who, dollars)
    net.let_pass(1)
    return net.limit(at, who) == dollars


# --- early credit


def test_final_collateral_backs_credit_in_the_next_view_and_a_new_deposit_does_not():
    net = with_collateral()
    assert granted(net, 1_400)
    assert not granted(net, 1_400, at=SMALL)
    net.put(ANN, 50_000)
    assert not granted(net, 3_000)
    net.wait()
    assert net.limit(LARGE, ANN) == 3_000


def test_four_credits_of_an_account_are_in_flight_and_each_is_decided_once():
    net = with_collateral()
    assert [granted(net, 100 + step) for step in range(5)] == [True] * 4 + [False]
    net.wait(2)
    assert net.read(LARGE, "credit", net.id(ANN))[:2] == (104 * USD, 5)


def test_credit_waits_for_finality_on_older_contracts():
    net = with_collateral()
    net.request(LARGE, ANN, 1_000)
    report = net.report(0)
    chains = tuple(replace(spec, version=4) for spec in net.network.chains)
    net.setting = replace(net.setting, network=replace(net.network, chains=chains))
    assert report
    assert not net.report(0)
    net.members = dict.fromkeys(range(4), lambda: report)
    net.let_pass(1)
    assert not net.limit(LARGE, ANN)


def test_an_unfinalized_loss_uses_up_the_next_credit():
    net = with_collateral()
    assert granted(net, 1_400)
    net.open(LARGE, ANN, 27_000)
    net.let_pass(2)
    net.price *= 0.97
    reduce(net, LARGE, 1)
    assert granted(net, 1_401)
    assert not net.order(LARGE, ANN, net.units(13_000))
    assert net.order(LARGE, ANN, net.units(10_000))


@pytest.mark.parametrize("seconds", [0, 958, 962])
def test_of_a_withdrawal_and_a_later_credit_only_one_is_granted(seconds):
    net = with_collateral()
    net.ask(HUB, ANN, 9_000 * USD)
    net.now += seconds
    has_credit = granted(net, 1_400)
    net.wait()
    assert (has_credit, net.cash(ANN)) == ((True, 0) if seconds < 960 else (False, 9_000))


# --- answers


@pytest.mark.parametrize("at", [HUB, SMALL])
def test_a_deposit_on_any_chain_ends_a_task_until_a_reorg_removes_it(at):
    net = margin_call()
    before = sizes(net)
    with net.reverted(at):
        net.fund(at, net.id(ANN), 5_000 * USD)
        for seconds in (1, 300):
            net.let_pass(seconds)
            assert not sizes(net)
    pass_doubt(net)
    assert sizes(net) == pytest.approx(before, rel=1e-4)  # funding has accrued


@pytest.mark.parametrize("answer", ["deposit", "reduction"])
def test_a_partial_answer_gives_the_task_that_it_gives_once_it_is_final(answer):
    net = margin_call()
    before = sizes(net)[LARGE]
    if answer == "deposit":
        net.put(ANN, 200)
        net.let_pass(1)
    else:
        reduce(net, LARGE, 0.04)
    early = sizes(net)[LARGE]
    net.let_pass(net.final_s + 5)
    assert not net.agreed.facts
    assert before > early == pytest.approx(sizes(net)[LARGE], rel=0.01)


@pytest.mark.parametrize(
    ("closed", "market", "opened"),
    [(0.5, BTC_USD, E8 // 100), (1, ETH_USD, -10 * E8)],
    ids=["another market", "the other side"],
)
def test_a_reduction_counts_beside_an_unfinalized_opening(closed, market, opened):
    """An award for the old side would also keep the new side from being liquidated."""
    net = with_largest_long()
    reduce(net, LARGE, closed)
    net.must(LARGE, "Perps", "order", 0, market, opened, False, 0, sender=ANN)
    net.ordered.add((LARGE, ANN))
    net.let_pass(2)
    assert net.read(LARGE, "position", net.id(ANN), market)[0] == opened
    for _ in range(2):
        net.price *= 0.97
        net.let_pass(300)
    assert not net.margin(ANN).healthy
    assert not sizes(net)


@pytest.mark.parametrize(("share", "penalties"), [(1, 0), (0.5, 1)])
def test_an_expired_award_costs_its_winner_only_if_it_had_something_to_close(share, penalties):
    net = margin_call()
    award = awarded(net)
    net.price *= 0.97
    assert net.order(LARGE, ANN, int(award.task.size * share), closes=True)
    for seconds in (2, 400, 400, 400, 400):
        net.price *= 0.98
        net.let_pass(seconds)
    assert (net.auctions.awards, net.counts["Penalty"]) == ((), penalties)


def test_an_award_after_a_reduction_closes_its_whole_size():
    net = margin_call()
    reduce(net, LARGE, 0.04)
    held = net.size(LARGE, ANN)
    net.liquidate()
    (award,) = net.awards
    assert (award.task.seen_size, net.size(LARGE, ANN)) == (held, held - award.task.size)


def test_a_deposit_during_the_winners_turn_voids_the_award_without_a_penalty():
    net = margin_call()
    award = awarded(net)
    net.put(ANN, 5_000)
    net.let_pass(4)
    assert run_award(net, award, 0) == "awards: task is done"
    net.wait(2)
    assert not net.counts["Penalty"]


def test_each_voided_award_is_followed_by_another_once_its_turns_are_over():
    net = margin_call()
    for _ in range(2):
        award, margin = awarded(net), net.margin(ANN)
        net.put(ANN, (margin.requirement - margin.equity) / USD + 10)
        net.let_pass(4)
        assert run_award(net, award, 0) == "awards: task is done"
        net.price *= 0.96
        net.let_pass(award.open_at - net.now)
        assert not sizes(net)
        net.let_pass(1)
        assert sizes(net)
    net.liquidate()
    net.let_pass(300)
    assert not sizes(net)
    net.wait(2)
    assert (len(net.awards), net.auctions.awards, net.counts["Penalty"]) == (1, (), 0)
    assert net.margin(ANN).healthy


def test_an_unreported_execution_still_counts_after_a_late_void():
    net = margin_call()
    net.members = dict.fromkeys(range(4), bytes)
    net.liquidate()
    price = net.price
    for factor, is_healthy in ((1.03, True), (0.998, True), (0.98, False)):
        net.price = price * factor
        net.let_pass(100)
        assert net.auctions.awards[0].void_until
        final = net.copy()
        final.let_pass(net.final_s + 5)
        assert final.margin(ANN).healthy == is_healthy == (not sizes(net))


@pytest.mark.parametrize("order", [1, -1])
def test_two_awards_of_a_position_close_only_as_much_as_the_larger(order):
    net = margin_call()
    reduce(net, LARGE, 0.01)
    held, first = net.size(LARGE, ANN), awarded(net)
    net.price *= 0.99
    net.let_pass(first.open_at + 1 - net.now)
    second = awarded(net)
    net.let_pass(4)
    assert [run_award(net, award, 0) for award in (first, second)[::order]] == ["", ""]
    assert held - net.size(LARGE, ANN) == second.task.size > first.task.size


def test_an_addition_is_liquidated_before_the_first_award_is_final():
    net = with_largest_long()
    net.open(LARGE, ANN, 1_500)
    net.let_pass(2)
    for _ in range(2):
        net.price *= 0.97
        net.let_pass(100)
    net.liquidate()
    net.price *= 0.97
    net.let_pass(100)
    net.liquidate()
    assert len(net.awards) == 2
    for _ in range(2):
        net.let_pass(330)
        assert not sizes(net)
    net.price *= 0.96
    net.let_pass(60)
    net.liquidate()
    assert len(net.auctions.awards) == 3
    net.wait(2)
    assert (len(net.awards), net.counts["Penalty"]) == (3, 0)
    assert net.margin(ANN).health_ppm == pytest.approx(1_120_000, rel=0.01)


@pytest.mark.parametrize("rank", [0, 1])
def test_an_execution_causes_no_void_and_excuses_no_missed_turn(rank):
    net = margin_call()
    award = awarded(net)
    net.let_pass(award.start + rank * award.exclusive - net.now)
    assert not run_award(net, award, rank)
    net.let_pass(0)
    assert net.agreed.facts
    net.wait(2)
    assert (net.counts["Attestation"], net.counts["Penalty"]) == (0, rank)


def test_an_executed_award_does_not_count_twice_against_the_next_task():
    net = funded()
    net.enter((LARGE, ANN, 20_000), (SMALL, ANN, 10_000))
    while net.margin(ANN).healthy:
        net.price *= 0.99
        net.let_pass(300)
    net.liquidate()
    assert [award.task.target.chain - 1 for award in net.awards] == [LARGE]
    silent = net.copy()
    silent.members = dict.fromkeys(range(4), bytes)
    for each in (net, silent):
        each.price *= 0.96
        each.let_pass(300)
    assert net.agreed.facts
    # Without reports, the award counts at today's lower price instead of its own.
    assert sizes(net)[SMALL] == pytest.approx(sizes(silent)[SMALL], rel=0.1)


@pytest.mark.parametrize(
    ("shares", "is_saved"),
    [({LARGE: 0.3}, True), ({LARGE: 0.5, SMALL: 0.5}, True), ({SMALL: 1}, False)],
    ids=["the larger side", "both sides", "only the hedge"],
)
def test_reductions_of_a_standing_hedge_never_enlarge_a_liquidation(shares, is_saved):
    net = margin_call(3_000)
    before = sizes(net)
    for at, share in shares.items():
        reduce(net, at, share)
    assert sizes(net) == ({} if is_saved else before)


def test_the_property_notices_a_payment_that_reads_an_answer(monkeypatch):
    net = margin_call()

    def leaking(context):
        context, state = with_reports(context)
        return with_answers(context), state

    monkeypatch.setattr(derive, "with_reports", leaking)
    net.ask(HUB, ANN, 1_000 * USD)
    net.let_pass(net.final_s + 5)
    net.put(ANN, 50_000)
    with pytest.raises(Violation, match="only reports explain"):
        net.let_pass(1)


# --- advances


def test_a_confirmed_deposit_backs_credit_but_no_withdrawal():
    net = funded(15_000)
    net.put(ANN, 10_000)
    net.ask(HUB, ANN, 100 * USD)
    assert not granted(net, 1_400)
    net.let_pass(CONFIRMATIONS - 2)
    assert not net.limit(LARGE, ANN)
    net.let_pass(1)
    assert (net.limit(LARGE, ANN), net.cash(ANN)) == (1_400, 0)
    net.wait()
    assert not net.agreed.advances


@pytest.mark.parametrize(
    ("allowance", "deposits", "advanced"),
    [
        (0, [10_000], [0]),
        (15_000, [99, 10_000, 10_000, 10_000], [0, 10_000, 5_000, 0]),
        (900_000, [200_000], [pytest.approx(0.495 * INSURANCE, abs=0.005 * INSURANCE)]),
    ],
)
def test_advances_stay_within_the_allowance_and_half_of_insurance(allowance, deposits, advanced):
    net, names = funded(allowance), [f"trader {number}" for number in range(len(deposits))]
    net.put("saver", 1_000)  # it requests no credit
    for who, dollars in zip(names, deposits, strict=True):
        net.put(who, dollars)
        net.request(LARGE, who, dollars)
        net.let_pass(CONFIRMATIONS)
    levels = {key[2]: advance.level / USD for key, advance in net.agreed.advances.items()}
    assert [levels.pop(net.id(who), 0) for who in names] == advanced
    assert not levels


def test_a_vanished_deposit_loses_its_credit_and_keeps_its_share_until_the_governor_acts():
    net = funded(15_000)
    with net.reverted(HUB):
        net.put(ANN, 15_000)
        net.let_pass(CONFIRMATIONS)
        assert granted(net, 1_400)
    pass_doubt(net)
    assert not net.limit(LARGE, ANN)
    net.wait()
    net.put(ANN, 15_000)  # Ann could withdraw it again, and repeat a loss
    net.wait()
    net.put(BOB, 10_000)
    net.let_pass(CONFIRMATIONS)
    assert not granted(net, 1_400, BOB)
    no_alert, alert = advance_conditions(net.snapshot.state.rules)
    assert "$15,000" in alert.cause
    margin = net.parameters.margin
    chains = (replace(margin.chains[0], allowance=14_999 * USD), *margin.chains[1:])
    governed = replace(net.parameters, margin=replace(margin, chains=chains))
    net.setting = replace(net.setting, parameters=governed)
    net.let_pass(1)
    assert net.limit(LARGE, BOB) == 1_400
    assert list(advance_conditions(net.snapshot.state.rules)) == [no_alert]


def test_a_loss_that_is_final_before_its_advanced_deposit_is_paid_by_its_owner():
    net = funded(15_000)
    net.chains[LARGE].final_s = 2
    net.put(ANN, 10_000)
    net.request(LARGE, ANN, 1_400)
    net.let_pass(CONFIRMATIONS)
    net.open(LARGE, ANN, 27_000)
    for _ in range(3):
        net.let_pass(5)
        assert not net.auctions.tasks
    assert not net.margin(ANN).healthy
    net.price *= 0.98
    reduce(net, LARGE, 1)
    for _ in range(4):
        net.let_pass(200)
    assert net.limit(LARGE, ANN) == 1_400
    net.settle()
    loss = -net.read(LARGE, "realised", net.id(ANN)) / USD
    assert net.tokens(net.id(ANN)) == pytest.approx(10_000 - loss, abs=1)
    assert net.tokens(net.insurance) >= INSURANCE
    assert not net.trips


# --- the campaign


def test_reorgs_lies_and_races_break_no_property():
    run = RaceRun(1, rounds=6)
    assert not run.play()
    assert all(run.net.counts[name] for name in ("opened", "frozen", "TRADES", "DEPOSITS"))


def test_the_campaign_notices_more_than_f_liars():
    assert set(RaceRun(1, liars=2).play()) == {"true reports"}
