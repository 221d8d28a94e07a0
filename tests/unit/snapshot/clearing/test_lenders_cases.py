"""Exact cases of deposits into a pool and withdrawals from it. One share starts at one µUSD."""

from dataclasses import replace

import pytest

from keeper.common.units import PPM
from keeper.contracts.records.pool import Lender, PoolRequest, PoolShares
from keeper.margin.cover import PoolCover
from keeper.snapshot.bounds import MAX_EVALUATED
from keeper.snapshot.clearing.balances import available_balances
from keeper.snapshot.clearing.outstanding import reserved_tokens
from keeper.snapshot.clearing.pools.lenders import Lenders, overdue_withdrawals, with_prices
from keeper.snapshot.clearing.pools.pool_value import PoolValue
from tests.support.models.clearing import (
    E8,
    ETH,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    CAROL,
    ETHER,
    NOW,
    Scene,
)

WORTH = 1_000 * USD
OWNED = PoolShares(lenders={BOB: Lender(WORTH)})
LEAVING = PoolShares(lenders={BOB: Lender(WORTH, WORTH)})
JOINING = replace(OWNED, committed=(PoolRequest(NOW - 1, ALICE, 0, 100 * USD, 0),))


def serve(scene, shares=OWNED, low=WORTH, high=WORTH, reserved=0, **changes):
    """Return what each lender now owes the pool, the shares, and the pool's value."""
    context = scene.context(**changes)
    lenders = Lenders(
        context, available_balances(context, reserved_tokens(context, context.outstanding))
    )
    ledger = replace(scene.ledger, pool_shares={scene.here: shares})
    ledger, value = lenders.serve(
        scene.spec, context.tables[scene.here], ledger, PoolValue(low, high), reserved
    )
    debts = scene.booked(ledger)
    assert debts.pop(scene.pool, 0) == -sum(debts.values())
    return debts, ledger.pool_shares[scene.here], value


def can_lend(scene, amount, **changes):
    scene.request_pool(ALICE, lend=amount)
    debts, _, _ = serve(scene, **changes)
    assert debts in ({}, {ALICE: amount})
    return bool(debts)


def lends_at_most(scene, amount, **changes):
    return can_lend(scene, amount, **changes) and not can_lend(scene, amount + 1, **changes)


def test_a_deposit_buys_shares_as_if_bad_debts_were_paid(scene):
    _, shares, value = serve(scene, JOINING, low=2_990 * USD, high=3_000 * USD)
    assert shares.lenders[ALICE] == Lender(33_333_333)
    assert value == PoolValue(3_090 * USD, 3_100 * USD)


@pytest.mark.parametrize(
    ("reserved", "requirement", "paid"),
    [
        (0, 0, 995 * USD),
        (300 * USD, 100 * USD, 695 * USD),
        (0, 100 * USD + 1, 745 * USD - 2),
        (WORTH, 0, 0),
    ],
)
def test_a_withdrawal_leaves_bad_debts_the_reserve_and_two_and_a_half_requirements(
    scene, reserved, requirement, paid
):
    covers = {scene.here: PoolCover(WORTH, requirement)} if requirement else {}
    debts, _, value = serve(scene, LEAVING, low=995 * USD, reserved=reserved, covers=covers)
    assert debts.get(BOB, 0) == -paid
    assert value == PoolValue(995 * USD - paid, WORTH - paid)


@pytest.mark.parametrize(
    ("bad_debt", "waited_s", "is_paid"),
    [
        (10 * USD, 5, True),
        (10 * USD + 1, 7_199, False),
        (10 * USD + 1, 7_200, True),
        (600 * USD, 7_201, True),
    ],
)
def test_bad_debts_above_one_percent_delay_withdrawals_for_two_hours(
    scene, bad_debt, waited_s, is_paid
):
    debts, shares, _ = serve(
        scene, replace(LEAVING, bad_debt_since=NOW - waited_s), low=WORTH - bad_debt
    )
    assert debts == ({BOB: bad_debt - WORTH} if is_paid else {})
    assert shares.bad_debt_since == (NOW - waited_s if bad_debt > 10 * USD else 0)


@pytest.mark.parametrize(("high", "since"), [(-1, 0), (0, NOW)])
def test_no_wait_begins_if_paid_debts_would_leave_the_pool_insolvent(scene, high, since):
    assert serve(scene, low=-5, high=high)[1].bad_debt_since == since


@pytest.mark.parametrize(
    ("low", "high", "requirement", "is_refunded"),
    [
        (0, 0, 0, False),
        (-1, -1, 0, True),
        (0, WORTH, 0, True),
        (WORTH, WORTH, 1_100 * USD, False),
        (WORTH, WORTH, 1_100 * USD + 1, True),
    ],
)
def test_a_deposit_is_refunded_unless_the_pool_is_solvent_and_then_covered(
    scene, low, high, requirement, is_refunded
):
    covers = {scene.here: PoolCover(low, requirement)}
    debts, shares, _ = serve(scene, replace(JOINING, bad_debt_since=1), low, high, covers=covers)
    assert debts == ({ALICE: -100 * USD} if is_refunded else {})
    assert (ALICE not in shares.lenders) == is_refunded


def test_a_deposit_has_a_minimum(scene):
    least = 100 * USD
    scene.hold(ALICE, WORTH)
    assert can_lend(scene, least)
    assert not can_lend(scene, least - 1)


@pytest.mark.parametrize(
    ("part", "paid"), [(100_000, 100 * USD), (900_000, 900 * USD), (900_001, WORTH)]
)
def test_a_withdrawal_that_would_leave_less_than_100_dollars_takes_all(scene, part, paid):
    scene.request_pool(BOB, part=part)
    assert serve(scene)[0] == {BOB: -paid}


@pytest.mark.parametrize(("second", "is_taken"), [(300 * USD, True), (300 * USD + 1, False)])
def test_the_same_money_is_not_lent_twice_in_one_view(scene, second, is_taken):
    scene.hold(ALICE, WORTH)
    for age_s, amount in ((5, 2 * WORTH), (4, 5 * USD), (3, 700 * USD), (2, second)):
        scene.request_pool(ALICE, lend=amount, age_s=age_s)
    debts, shares, _ = serve(scene)
    assert debts == {ALICE: WORTH if is_taken else 700 * USD}
    assert shares.answered == NOW - 1


@pytest.mark.parametrize(
    ("result", "sent", "most"),
    [
        (0, 0, 1_000),
        (300, 0, 1_000),
        (-300, 0, 700),
        (-300, 100, 700),
        (-300, 300, 700),
        (-300, -50, 700),
    ],
)
def test_an_account_lends_only_the_dollars_that_it_does_not_owe(scene, result, sent, most):
    scene.hold(ALICE, WORTH)
    scene.hold(ALICE, ETHER, WETH)
    scene.realise(ALICE, result * USD)
    scene.send_result(ALICE, -sent * USD)
    assert lends_at_most(scene, most * USD)


@pytest.mark.parametrize(("payable", "most"), [(None, 700), (PPM, 900), (PPM // 2, 700)])
def test_a_gain_at_a_pool_that_cannot_pay_offsets_no_loss(scene, payable, most):
    scene.hold(ALICE, WORTH)
    scene.realise(ALICE, -300 * USD)
    scene.realise(ALICE, 200 * USD, scene.other)
    covers = dict.fromkeys((A, B), PoolCover(0, 0, payable)) if payable else {}
    assert lends_at_most(scene, most * USD, covers=covers)


@pytest.mark.parametrize(("size", "limit", "most"), [(2 * UNIT, 0, 800), (0, 300 * USD, 700)])
def test_the_margin_of_a_position_or_a_credit_cannot_be_lent(scene, size, limit, most):
    scene.hold(ALICE, WORTH)
    scene.position(ALICE, size)
    scene.credit(ALICE, limit)
    assert lends_at_most(scene, most * USD)
    scene.price(USDC, stale=True)
    assert not can_lend(scene, most * USD)


def test_an_unanswered_request_for_credit_bars_no_deposit(scene):
    scene.hold(ALICE, WORTH)
    scene.credit(ALICE, 0, nonce=5)
    scene.request_credit(ALICE, USD, 6)
    assert can_lend(scene, WORTH)


@pytest.mark.parametrize(
    ("requested", "ready", "lends"), [(0, 0, True), (1, 0, True), (0, NOW, False)]
)
def test_an_exit_bars_a_deposit_and_an_open_withdrawal_does_not(scene, requested, ready, lends):
    scene.hold(ALICE, WORTH)
    scene.request_release(ALICE, requested)
    scene.exit(ALICE, ready)
    assert can_lend(scene, WORTH) == lends


@pytest.mark.parametrize("lag_s", [1, 2, None])
def test_requests_wait_until_every_chains_cut_has_passed_them(scene, lag_s):
    del scene.cut_times[scene.other]
    if lag_s:
        scene.cut_times[scene.other] = NOW - lag_s
    scene.request_pool(BOB, part=PPM)
    assert serve(scene, JOINING)[1] == JOINING


@pytest.mark.parametrize(("lag_s", "wait_s"), [(0, 0), (700, 700), (961, 960)])
def test_a_deposit_is_priced_later_by_the_lead_of_the_fastest_chain(scene, lag_s, wait_s):
    scene.tune_chain(finality_s=960)
    scene.cut_times[scene.here] -= lag_s
    scene.hold(ALICE, WORTH)
    scene.request_pool(ALICE, lend=WORTH, age_s=1_000)
    assert [request.at for request in serve(scene)[1].committed] == [NOW + wait_s]


@pytest.mark.parametrize(
    ("size", "age_s", "waits"),
    [(UNIT, 199, True), (UNIT, 200, False), (UNIT, 201, False), (0, 199, False)],
)
def test_a_withdrawal_from_an_exposed_pool_is_priced_a_finality_period_later(
    scene, size, age_s, waits
):
    scene.cut_times[scene.here] -= 100
    scene.position(CAROL, size)
    scene.request_pool(BOB, part=PPM, age_s=age_s)
    assert [request.at for request in serve(scene)[1].committed] == ([NOW] if waits else [])


@pytest.mark.parametrize(("age_s", "waits"), [(1, True), (899, True), (900, False)])
def test_a_public_chain_that_is_final_at_once_prices_shares_after_15_minutes(
    scene, monkeypatch, age_s, waits
):
    monkeypatch.setattr("keeper.snapshot.clearing.pools.lenders.LOCAL_CHAINS", ())
    scene.position(CAROL, UNIT)
    scene.request_pool(BOB, part=PPM, age_s=age_s)
    committed = [request.at for request in serve(scene)[1].committed]
    assert committed == ([NOW - age_s + 900] if waits else [])


@pytest.mark.parametrize("depositor", [ALICE, BOB, CAROL], ids=["alice", "bob", "carol"])
def test_a_withdrawal_waits_only_behind_its_own_accounts_deposit(scene, depositor):
    scene.request_pool(BOB, part=PPM)
    shares = replace(OWNED, committed=(PoolRequest(NOW, depositor, 0, WORTH, 0),))
    assert serve(scene, shares)[0] == ({} if depositor == BOB else {BOB: -WORTH})


def test_shares_are_redeemed_at_the_price_of_the_final_blocks_time(scene):
    scene.position(CAROL, UNIT)
    shares = replace(LEAVING, prices={ETH: ((NOW, 2_070 * E8),)})
    assert serve(scene, shares)[0] == {BOB: -930 * USD}


def test_a_view_serves_a_bounded_number_of_the_oldest_requests():
    scene = Scene()
    for age_s in range(1, MAX_EVALUATED + 4):
        scene.request_pool(ALICE, part=1, age_s=age_s)
    assert serve(scene)[1].answered == NOW - 3


@pytest.mark.parametrize(
    ("is_lender", "part", "age_s", "count"),
    [
        (True, 1, 5, 0),
        (True, 1, 3_600, 0),
        (True, 1, 3_601, 1),
        (True, 0, 3_601, 0),
        (False, 1, 3_601, 0),
    ],
)
def test_a_lenders_withdrawal_is_overdue_after_an_hour(scene, is_lender, part, age_s, count):
    scene.request_pool(BOB if is_lender else ALICE, part=part, age_s=age_s)
    context, ledger = scene.context(), replace(scene.ledger, pool_shares={scene.here: OWNED})
    assert (
        len(overdue_withdrawals(context, scene.spec, context.tables[scene.here], ledger)) == count
    )


@pytest.mark.parametrize(
    ("shares", "is_sampled"), [(OWNED, False), (LEAVING, True), (JOINING, True)]
)
def test_prices_are_kept_only_while_a_lender_waits(scene, shares, is_sampled):
    context, ledger = scene.context(), replace(scene.ledger, pool_shares={scene.here: shares})
    ledger = with_prices(context, scene.spec, context.tables[scene.here], ledger)
    assert bool(ledger.pool_shares[scene.here].prices) == is_sampled


@pytest.mark.parametrize(("worth", "lends"), [(-1, False), (0, True)])
def test_a_pool_with_a_negative_value_takes_no_deposit(scene, worth, lends):
    scene.hold(ALICE, WORTH)
    assert can_lend(scene, WORTH, low=worth, high=worth) == lends
