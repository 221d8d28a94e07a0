"""Duties for standby orders: their auction, premiums, penalties, claims and withdrawals."""

from dataclasses import replace

import pytest

from keeper.common.formulas.standby import DUTY_S, RENEWAL_S
from keeper.common.hashing import keccak
from keeper.contracts.standby import REQUEST_LIFE_S
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot import breaker_levels
from keeper.snapshot.clock import DEFAULT_LIFETIME_S
from keeper.snapshot.competition import duties
from keeper.snapshot.competition.duties import PAGE_VIEWS, PLACES
from keeper.snapshot.competition.duty_state import DutyOutcome, StandbyState
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, REVEAL_VIEWS
from keeper.snapshot.outstanding import REPEAT_VIEWS
from keeper.snapshot.settlement import standby_claims
from keeper.snapshot.settlement.standby_book import StandbyOrder
from tests.support.models.clearing import USD, WETH, A, B, fields
from tests.support.models.orders import KEEPERS, OUTSIDER, USER, payee
from tests.support.models.standby import BUDGET, PENALTY, PREMIUM, WINDOW_S, StandbyEnv

K0, K1, K2 = KEEPERS
FILL = 1_003 * USD
"""The model's request with its fee."""


@pytest.fixture
def env():
    return StandbyEnv()


def made(env, kind):
    return [fields(decision) for decision in env.made(kind)]


def penalties(env):
    return [row[1:4] for row in made(env, "Penalty")]


def outcomes(env):
    return [result.outcome for result in env.standby.results]


def miss(env, *request):
    env.request(*request)
    env.wait(WINDOW_S + 1)


def tasks(env):
    return {task.order for task in env.standby.tasks}


def test_the_best_bidder_gets_the_duty_at_the_second_rebate_and_locks_bond(env):
    order = env.lock()
    env.view()
    (task,) = env.standby.tasks
    assert (task.premium, task.penalty, task.end - task.start) == (PREMIUM, PENALTY, DUTY_S)
    env.bid([order], {K0: USD, K1: USD // 2})
    (duty,) = env.standby.roster.duties
    assert (duty.keeper, duty.payee, duty.premium) == (K0, payee(K0), PREMIUM - USD // 2)
    assert (duty.rebate, env.standby.roster.locks) == (USD // 2, {K0: env.wei(PENALTY)})
    assert (tasks(env), env.competition.collecting) == (set(), 0)


def test_a_premium_in_another_asset_is_bid_in_dollars_and_paid_in_that_asset(env):
    weth = {"token": env.token(A, WETH), "asset": env.token(A, WETH)}
    terms = weth | {"debt_token": env.token(B, WETH), "budget": 10**18, "premium": 10**15}
    assert env.guarded({K0: 2 * USD, K1: USD // 2}, **terms).premium == 75 * 10**13


@pytest.mark.slow
@pytest.mark.parametrize(("signed", "charged"), [(0, 10), (150, 150), (10**9, 200)])
def test_the_penalty_lies_between_the_smallest_lock_and_the_chains_cap(env, signed, charged):
    duty = env.guarded({K0: 0}, penalty=env.wei(signed * USD), budget=500 * USD)
    assert duty.lock == env.wei(charged * USD)


def test_a_large_budget_raises_the_penalty_but_not_the_owners_part(env):
    for member in env.addresses:
        env.bond(member, env.wei(200_000 * USD))
    order = env.guarded({K0: 0}, budget=100_000 * USD, minimum=1_000 * USD).order
    miss(env, order, 50_000 * USD)
    charges = {(K0, env.wei(200 * USD), USER), (K0, env.wei(800 * USD), bytes(20))}
    assert set(penalties(env)) == charges
    assert len({task for task, *_ in made(env, "Penalty")}) == 2  # `Bonds` takes each task once
    assert [record.count for record in env.competition.missed] == [1]
    result = env.standby.results[-1]
    assert (result.penalty, result.compensation) == (1_000 * USD, 100 * USD)
    env.rescue(order, payee(K1))
    env.view()
    assert [task.penalty for task in env.standby.tasks] == [500 * USD]


def test_a_fine_for_a_chosen_commitment_does_not_replace_a_penalty(env):
    for member in env.addresses:
        env.bond(member, env.wei(200_000 * USD))
    duty = env.guarded({K0: 0}, budget=100_000 * USD, minimum=1_000 * USD)
    env.lock(salt=b"s" * 32)  # its task keeps rounds open
    env.view()
    chosen = {(member, keccak(duty.id)) for member in range(env.members)}
    env.commitments[env.competition.collecting, K0] = chosen
    env.pass_views(COMMIT_VIEWS + REVEAL_VIEWS + 1)
    (fine,) = env.made("Penalty")
    env.bring(fine)
    before = env.chains[A].stakes[K0]
    miss(env, duty.order, 50_000 * USD)
    for penalty in env.made("Penalty")[1:]:
        env.bring(penalty)
    assert before - env.chains[A].stakes[K0] == duty.lock


def test_orders_that_no_keeper_could_serve_get_no_duty(env):
    env.wait(60)
    spent, cancelled = env.lock(), env.lock()
    env.request(spent, BUDGET)
    env.rescue(spent, OUTSIDER)
    env.cancel(cancelled)
    unfit = [env.lock(debt_token=env.token(B, WETH)), env.lock(loan_chain=99)]
    orders = [spent, cancelled, *unfit, env.lock(window=3), env.lock(until=env.now + 5)]
    servable = env.lock()
    env.view()
    assert tasks(env) == {servable}
    env.bid(orders, {K0: 0})
    assert not env.standby.roster.duties


def test_a_duty_never_starts_in_the_past_of_a_chain_whose_clock_is_ahead(env, monkeypatch):
    order, observed = env.lock(), env.observed
    env.view()
    ahead = env.now + 20

    def with_clock_ahead(tick):
        rows = observed(tick)
        heads = tuple(replace(head, timestamp=ahead) for head in rows[0].body.heads)
        return tuple(replace(row, body=replace(row.body, heads=heads)) for row in rows)

    monkeypatch.setattr(env, "observed", with_clock_ahead)
    env.bid([order], {K0: 0})
    assert env.standby.roster.of(order)[0].start > ahead


def test_a_rescue_is_claimed_by_its_filler_and_costs_the_keeper_on_duty_nothing(env):
    order = env.guarded({K0: 0}).order
    env.request(order)
    env.wait(WINDOW_S)
    env.rescue(order, OUTSIDER, 400 * USD)
    env.rescue(order, payee(K1))
    env.wait(WINDOW_S)
    env.settle()
    env.request(order)
    env.rescue(order, OUTSIDER)
    env.settle()
    claims = [(OUTSIDER, 401_200_000), (payee(K1), 601_800_000), (OUTSIDER, 401_200_000 + FILL)]
    assert sorted(made(env, "StandbyClaim")) == sorted((order, *claim, 0) for claim in claims)
    assert (penalties(env), outcomes(env), made(env, "StandbyWithdrawal")) == ([], [], [])


def test_a_claim_is_repeated_for_its_votes_and_decided_again_when_it_expires(env):
    order = env.lock()
    env.request(order)
    env.rescue(order, OUTSIDER)
    views = [env.view().decisions for _ in range(REPEAT_VIEWS)]
    assert sum(d.kind == "StandbyClaim" for decisions in views for d in decisions) == 2
    env.wait(700)
    assert made(env, "StandbyClaim") == [(order, OUTSIDER, FILL, 0)] * 2


@pytest.mark.slow
@pytest.mark.parametrize("play", ["nothing", "a part", "late", "late, and the next in time"])
def test_a_miss_costs_the_locked_bond_and_the_premium_and_the_order_is_auctioned_again(env, play):
    order = env.guarded({K0: 0}).order
    env.request(order)
    if play == "a part":
        env.rescue(order, payee(K0), 900 * USD)
    env.elapse(WINDOW_S + 1)
    if "late" in play:
        env.rescue(order, payee(K0))
    if "next" in play:
        env.request(order)
        env.rescue(order, payee(K0))
    env.view()
    assert penalties(env) == [(K0, env.wei(PENALTY), USER)]
    assert env.standby.results[-1].compensation == PENALTY // 2
    assert (env.standby.roster.duties, env.standby.roster.premiums) == ((), {})
    env.bid([order], {K0: PREMIUM, K1: 0})  # the keeper that missed ranks last
    env.wait_for_notice()
    env.wait(REQUEST_LIFE_S // 2)
    assert (env.standby.roster.on_duty(order, env.now).keeper, len(penalties(env))) == (K1, 1)


def test_only_a_request_during_the_duty_counts_even_if_its_window_ends_later(env):
    early = env.lock()
    env.view()
    env.bid([early], {K0: 0})
    env.request(early)
    env.wait_for_notice()
    last = env.guarded({K1: 0})
    env.wait(last.end - env.now - 1)
    env.request(last.order)
    env.wait(WINDOW_S - 1)
    assert not penalties(env)
    env.wait(2)
    assert penalties(env) == [(K1, env.wei(PENALTY), USER)]


def test_an_owner_that_requests_and_cancels_gets_no_penalty(env):
    order = env.guarded({K0: 0}).order
    env.request(order)
    env.cancel(order)
    env.wait(2 * WINDOW_S)
    assert (penalties(env), outcomes(env)) == ([], [DutyOutcome.SERVED])


@pytest.mark.slow
def test_owners_gain_at_most_the_chains_cap_from_one_window(env):
    orders = [env.guarded({K0: 0}).order for _ in range(5)]
    for order in orders[:4]:
        env.request(order)
        env.wait(1)
    env.wait(2 * WINDOW_S)
    halves = [(K0, env.wei(PENALTY // 2), to) for to in (bytes(20), USER)]
    assert sorted(penalties(env)) == sorted(halves * 4)
    env.request(orders[4])
    env.wait(2 * WINDOW_S)
    assert penalties(env)[8:] == [(K0, env.wei(PENALTY), USER)]


@pytest.mark.slow
def test_owners_missed_in_different_views_of_one_window_share_pro_rata(env):
    orders = [env.guarded({K0: 0}, penalty=env.wei(usd * USD)).order for usd in (200, 100, 100)]
    for order in orders:
        env.request(order)
        env.wait(5)
    for _ in range(WINDOW_S // 2):
        env.wait(2)
    assert [result.compensation // USD for result in env.standby.results] == [50, 25, 25]
    assert sum(amount for _, amount, _ in penalties(env)) == env.wei(400 * USD)
    assert sum(amount for _, amount, to in penalties(env) if any(to)) == env.wei(200 * USD)


def test_a_penalty_waits_for_another_request_but_the_next_duty_does_not(env):
    missed, slow = env.guarded({K0: 0}).order, env.guarded({K1: 0}, window=300).order
    env.request(missed)
    miss(env, slow)
    env.bid([missed], {K0: PREMIUM, K2: 0})
    assert ([duty.keeper for duty in env.standby.roster.of(missed)], penalties(env)) == ([K2], [])
    env.rescue(slow, payee(K1))
    env.view()
    assert (penalties(env), env.standby.misses) == ([(K0, env.wei(PENALTY), USER)], ())


@pytest.mark.slow
@pytest.mark.parametrize("views_during", [False, True])
def test_a_halt_of_the_loans_chain_excuses_only_the_requests_that_it_overlaps(env, views_during):
    env.wait(3_600)
    order = env.guarded({K0: 0}).order
    env.request(order)
    env.view()
    pause = 120 if views_during else 20  # the shorter halt ends within the window
    env.chains[A].elapse(pause)
    if views_during:  # a rollup makes up the missing blocks with their usual times
        env.view(mine=False)
    else:
        env.chains[B].halted_s += pause
        env.view()
    env.wait(WINDOW_S + 1)
    env.chains[B].elapse(env.chains[A].now - env.now)
    env.wait(REQUEST_LIFE_S)
    assert not penalties(env)
    miss(env, order)
    assert len(penalties(env)) == 1


def test_a_duty_outlasts_a_stopped_committee_and_a_new_epoch(env):
    order = env.guarded({K0: 0}).order
    env.request(order)
    env.hand_over({})
    env.wait(3_600)
    assert penalties(env) == [(K0, env.wei(PENALTY), USER)]


def test_an_award_after_which_consensus_stalled_is_void(env):
    order = env.lock()
    env.view()
    env.bid([order], {K0: 0})
    env.elapse(20)
    env.request(order)
    env.wait(2 * WINDOW_S)
    assert (penalties(env), outcomes(env), tasks(env)) == ([], [DutyOutcome.VOID], {order})


def test_a_keeper_whose_bond_is_gone_loses_its_duties(env):
    order = env.guarded({K0: 0}).order
    env.bond(K0, 0)
    env.view()
    assert (outcomes(env), tasks(env)) == ([DutyOutcome.VOID], {order})


def test_a_chain_that_broke_finality_proves_neither_a_miss_nor_a_fill(env, monkeypatch):
    order = env.guarded({K0: 0}).order
    env.lock()
    env.request(order)
    env.rescue(order, OUTSIDER, 500 * USD)
    monkeypatch.setattr(breaker_levels, "finality_broken", lambda _, chain: chain == B)
    env.wait(2 * WINDOW_S)
    assert (penalties(env), made(env, "StandbyClaim"), tasks(env)) == ([], [], set())


def renew(env, order, keeper):
    env.wait(env.standby.roster.of(order)[-1].end - RENEWAL_S - env.now)
    assert tasks(env) == {order}
    env.bid([order], {keeper: 0})
    env.wait_for_notice()


@pytest.mark.slow
def test_renewals_leave_no_gap_and_premiums_are_claimed_together(env):
    order = env.guarded({K0: 0}, premium=6 * USD).order
    for day in range(1, 5):
        renew(env, order, K0)
        current, following = env.standby.roster.of(order)
        assert (current.end, env.standby.roster.locks) == (following.start, {K0: current.lock})
        env.wait(RENEWAL_S + WINDOW_S)
        env.settle()
        assert len(env.standby.roster.premiums) == day % 2
    assert made(env, "StandbyClaim") == [(order, payee(K0), 0, usd * USD) for usd in (12, 24)]


@pytest.mark.slow
def test_a_miss_ends_the_waiting_renewal_so_that_a_new_duty_starts_at_once(env):
    order = env.guarded({K0: 0}).order
    renew(env, order, K1)
    miss(env, order)
    assert outcomes(env) == [DutyOutcome.MISSED, DutyOutcome.VOID]
    assert env.standby.tasks[0].start < env.now + WINDOW_S


@pytest.mark.slow
@pytest.mark.parametrize("cancelled", [True, False])
def test_the_rest_is_withdrawn_after_the_last_claim_and_nothing_stays(env, cancelled):
    duty = env.guarded({K0: 0}, until=env.now + DUTY_S // 2)
    env.wait(duty.start + DUTY_S // 4 - env.now if cancelled else duty.end - env.now - 1)
    env.request(duty.order)
    env.rescue(duty.order, OUTSIDER)
    if cancelled:
        env.cancel(duty.order)
    env.wait(REQUEST_LIFE_S + 2)
    env.view()
    assert not made(env, "StandbyWithdrawal")
    env.settle()
    premium = env.standby.results[-1].premium
    assert premium == pytest.approx(PREMIUM // (4 if cancelled else 2), rel=1e-3)
    claims = {(duty.order, OUTSIDER, FILL, 0), (duty.order, payee(K0), 0, premium)}
    assert set(made(env, "StandbyClaim")) == claims
    assert made(env, "StandbyWithdrawal") == [(duty.order, FILL + premium)]
    assert replace(env.standby, results=(), capacity=0) == StandbyState()


def test_duties_leave_half_of_a_bond_free(env):
    env.bond(K0, env.wei(450 * USD))
    orders = [env.lock(budget=USD, minimum=USD, premium=0) for _ in range(4)]
    env.view()
    env.bid(orders, {K0: 0})
    assert env.standby.roster.locks == {K0: env.wei(2 * PENALTY)}


def test_locks_are_capped_by_a_quorums_bonds_and_by_each_keepers_bond(env):
    for member, usd in zip(env.addresses, (10_000, 10_000, 12_000, 10**6), strict=True):
        env.bond(member, env.wei(usd * USD))
    env.bond(K0, env.wei(15_000 * USD))
    orders = [env.lock(fee_ppm=0, premium=USD) for _ in range(5)]
    env.view()
    assert env.standby.capacity == 32_000 * USD
    env.bid(orders, {K0: USD, K1: 0})
    assert [duty.keeper for duty in env.standby.roster.duties] == [K0, K1, K1]
    assert (env.standby.capacity // (1_000 * USD), tasks(env)) == (1, set())


def test_the_agreed_state_is_bounded_and_keeps_places_for_renewals(env, monkeypatch):
    monkeypatch.setattr(duties, "MAX_OPEN", 4)
    orders = [env.lock() for _ in range(5)]
    env.view()
    env.bid(orders, {K0: 0})
    env.wait_for_notice()
    assert len(env.standby.roster.duties) == 3
    env.wait(DUTY_S - RENEWAL_S)
    env.bid(orders, {K0: 0})
    assert sorted(map(len, env.standby.roster.by_order.values())) == [1, 1, 2]


def test_orders_without_bids_hide_no_other(env):
    small = {"budget": USD, "minimum": USD, "premium": 0}
    false_shares = [env.lock(token=OUTSIDER, budget=3 * BUDGET) for _ in range(3 * PLACES)]
    env.wait(1)
    large = env.lock()
    dust = [env.lock(**small) for _ in range(3 * PLACES)]
    env.wait(1)
    newest = env.lock(token=USER, **small)
    seen = set()
    for _ in range(8):
        env.view(skip=PAGE_VIEWS - 1)
        assert {large, newest} <= tasks(env)
        assert len(tasks(env)) <= 3 * PLACES
        seen |= tasks(env)
    assert seen >= {*false_shares, *dust}


def test_a_rotating_page_stays_open_while_locks_arrive(env):
    for _ in range(5 * PLACES):
        env.lock(premium=0)
    env.view(skip=1_000 * PAGE_VIEWS - 1 - env.number)
    listed = tasks(env)
    env.lock(budget=USD, minimum=USD, premium=0)
    env.view()
    assert len(listed - tasks(env)) <= 2  # the newest and the rotating page move by one each


def test_a_duty_that_the_last_committee_listed_can_be_won_in_the_next_epoch(env):
    order = env.lock()
    env.view(skip=1_000)
    env.hand_over({})
    env.view()
    env.bid([order], {K0: 0})
    assert env.standby.roster.of(order)


@pytest.mark.slow
def test_larger_fills_hold_up_neither_a_smaller_one_nor_premiums(env):
    served = env.guarded({K0: 0}).order
    env.wait(DUTY_S // 2)
    env.cancel(served)
    honest = env.lock(token=OUTSIDER)
    env.request(honest)
    env.rescue(honest, payee(K1))
    for flood in [env.lock(token=USER) for _ in range(2)]:
        for number in range(1, 101):
            env.request(flood, BUDGET // 100)
            env.rescue(flood, number.to_bytes(20, "big"))
    env.pass_views(10)  # nothing is relayed, so all places fill up
    assert len(made(env, "StandbyClaim")) == MAX_IN_FLIGHT["StandbyClaim"]
    assert {served, honest} <= {order for order, *_ in made(env, "StandbyClaim")}


@pytest.mark.slow
@pytest.mark.parametrize("source", ["premiums", "fills of one order"])
def test_a_claim_that_nobody_relays_does_not_always_go_first(env, monkeypatch, source):
    if source == "premiums":
        for duty in [env.guarded({keeper: 0}) for keeper in (K0, K1)]:
            env.cancel(duty.order)
    else:
        order = env.lock()
        for to, usd in ((payee(K0), 1_001), (payee(K1), 1_000)):
            env.request(order, usd * USD)
            env.rescue(order, to)
    monkeypatch.setitem(standby_claims.KINDS, "StandbyClaim", 1)
    monkeypatch.setitem(MAX_IN_FLIGHT, "StandbyClaim", 1)
    for _ in range(24):
        env.wait(DEFAULT_LIFETIME_S + 60)
    assert {to for _, to, *_ in made(env, "StandbyClaim")} == {payee(K0), payee(K1)}


def test_later_locks_do_not_hold_up_the_withdrawal_of_shares(env):
    honest = env.lock(token=OUTSIDER)
    env.wait(1)
    for _ in range(MAX_IN_FLIGHT["StandbyWithdrawal"]):
        env.cancel(env.lock(budget=USD, minimum=USD, premium=0))
    env.cancel(honest)
    env.view()
    assert (honest, 0) in made(env, "StandbyWithdrawal")


def test_a_view_does_not_read_the_ended_orders_that_wait_for_claims(env, monkeypatch):
    for order in [env.lock() for _ in range(100)]:
        env.request(order)
        env.rescue(order, OUTSIDER)
        env.cancel(order)
    env.view()
    read, unclaimed = set(), StandbyOrder.unclaimed
    monkeypatch.setattr(StandbyOrder, "unclaimed", lambda one: read.add(one.id) or unclaimed(one))
    env.view()
    assert len(read) < 50
