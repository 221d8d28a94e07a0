"""A statement counts each debt once, and offers only what stays free."""

from dataclasses import replace

import pytest

from keeper.contracts.records.perps import REALISED_TOPIC
from keeper.contracts.records.pool import WISHED_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC, DEPOSITED_TOPIC, WITHDRAW_REQUESTED_TOPIC
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import Refusal, RequestKind, RequestState
from keeper.trader.account.sealed import Missing
from keeper.trader.venue.credit import credits_before_loan
from tests.support.models.clearing import USD, USDC, WETH, A, B, address
from tests.support.models.statements import cash, ether, position, statement_of, unsettled
from tests.unit.trader.account.recent_logs import KEEPER, events


def balance(dollars):
    return BALANCE_TOPIC, dollars * USD


@pytest.mark.parametrize(
    ("result", "newest", "transactions", "equity"),
    [
        (-4_000, 10_000, [], 6_000),
        (-4_000, 6_000, [[balance(6_000)]], 6_000),
        (-4_000, 9_000, [[balance(9_000)]], 6_000),
        (4_000, 14_000, [[balance(14_000)]], 14_000),
        (4_000, 13_000, [[balance(13_000), (DEPOSITED_TOPIC, 1)]], 17_000),
        (-4_000, 7_000, [[(WITHDRAW_REQUESTED_TOPIC, 0, 1, 1), balance(7_000)]], 3_000),
        (-4_000, 10_000, [[balance(6_000)], [balance(10_000), (DEPOSITED_TOPIC, 1)]], 10_000),
        (-4_000, 10_000, [[balance(6_000)]], 6_000),
    ],
    ids=["owed", "paid", "part", "payout", "deposit", "release", "refilled", "newer logs"],
)
def test_a_result_counts_once_while_its_transfer_is_not_final(result, newest, transactions, equity):
    sealed = [cash(10_000), unsettled(result)]
    statement = statement_of([cash(newest)], sealed, events=events(*transactions), **KEEPER)
    assert statement.state.equity_uusd == pytest.approx(equity * USD, rel=0.03)
    assert statement.unknown == {}


@pytest.mark.parametrize(("newest", "transactions"), [([], []), ([cash(6)], [[balance(6)]])])
def test_the_gain_of_an_omitted_account_counts_once_before_and_after_its_payment(
    newest, transactions
):
    sealed = KEEPER | {"omitted": {B: 6 * USD}}
    statement = statement_of(newest, [], events=events(*transactions), **sealed)
    assert sum(leg.size + leg.quote for leg in statement.legs) == 6 * USD


def after_paying_one_ether(before, after):
    """Return a statement with some positions, whose debt was paid above the cut."""
    sealed = [ether(5), unsettled(-1_800), *before]
    paid = events([(BALANCE_TOPIC, ether(4).size)], token="WETH")
    return statement_of([ether(4), *after], sealed, events=paid, **KEEPER)


def test_a_payment_with_ether_raises_no_health_before_keepers_count_it():
    statement = after_paying_one_ether([position(-10)], [position(-10)])
    assert statement.state.health_ppm == statement.keepers_margin().health_ppm
    final = statement_of([ether(4), position(-10)])
    assert statement.state.health_ppm < final.state.health_ppm
    assert statement.free_uusd < final.free_uusd


def test_a_payment_counts_for_a_trade_that_is_not_final_either():
    statement = after_paying_one_ether([position(-10)], [position(-12)])
    assert statement.margin() == statement_of([ether(4), position(-12)]).margin()


def test_a_paid_debt_keeps_no_tokens_from_a_whole_withdrawal():
    statement = after_paying_one_ether([], [])
    assert statement.withdrawable(A, WETH) == ether(4).size
    assert not statement.without(A, address(A, "Vault"), WETH, ether(4).size).missing({})


def test_a_balance_that_no_event_explains_leaves_the_debts_unknown():
    sealed = [cash(10_000), unsettled(-4_000)]
    statement = statement_of([cash(6_000)], sealed, events=events(), **KEEPER)
    assert (statement.legs, set(statement.unknown)) == ((cash(6_000),), {Missing.DEBTS})


def test_only_free_dollars_are_lendable_and_a_pending_loan_is_not_free():
    assert statement_of([ether(5)]).lendable_uusd == 0
    assert statement_of([ether(5), cash(700)], realised=-200).lendable() == 500 * USD
    held = [cash(10_000), position(5)]
    before = statement_of(held, events=events(), **KEEPER)
    assert before.lendable_uusd + 50 * USD < before.lendable() == before.free_uusd
    loan = events([(WISHED_TOPIC, 77, 3_000 * USD, 0)], chain=B)
    after = statement_of(held, events=loan, **KEEPER)
    assert (after.request("lend", B, 0, 77).reason, after.margin()) == (
        "not_final",
        before.margin(),
    )
    assert after.free_uusd == before.free_uusd - 3_000 * USD


@pytest.mark.parametrize("collateral", [cash(10_000), ether(5)], ids=["USDC", "WETH"])
def test_the_withdrawable_amount_leaves_nothing_missing_and_little_free(collateral):
    statement = statement_of([collateral, position(5)])
    most = statement.withdrawable(A, collateral.market, move_ppm=0)
    assert 0 <= statement.without(A, collateral.venue, collateral.market, most).free_uusd < USD
    assert 0.9 * most < statement.withdrawable(A, collateral.market) < most


def test_no_more_is_withdrawable_than_keepers_serve_during_a_breaker():
    waiting = RequestState.WAITING, Refusal.BREAKER, 30 * USD
    request = AccountRequest(RequestKind.WITHDRAW, A, 1, 900 * USD, *waiting, token="USDC")
    statement = statement_of([cash(1_000)], events=events(), **KEEPER | {"requests": (request,)})
    assert statement.withdrawable(A, USDC) == 30 * USD


def test_dollars_pay_a_debt_before_other_tokens_do():
    held = [cash(1_000), ether(5)]
    statement = statement_of(held, [*held, unsettled(-400)], **KEEPER)
    assert statement.withdrawable(A, WETH) == ether(5).size
    assert 580 * USD < statement.withdrawable(A, USDC) <= 600 * USD


def test_a_final_debt_keeps_only_its_own_amount_from_a_whole_withdrawal():
    sealed = [cash(100_000), replace(unsettled(0), quote=-USD // 10)]
    statement = statement_of(sealed[:1], sealed, **KEEPER)
    assert USD // 10 <= sealed[0].size - statement.withdrawable(A, USDC) < USD // 9


def test_a_recent_loss_stays_although_a_later_gain_covers_it():
    def kept(*totals):
        logs = events(*([(REALISED_TOPIC, total * USD % 2**256)] for total in totals), chain=B)
        statement = statement_of([cash(1_000)], realised=totals[-1], events=logs, **KEEPER)
        return 1_000 * USD - statement.withdrawable(A, USDC)

    assert kept(-300, 50) - kept(50) == pytest.approx(300 * USD, rel=0.05)


def test_unused_credit_is_free_and_lendable_but_a_requested_one_is_not():
    place = B, address(B, "Perps")
    statement = replace(statement_of([cash(1_000)], **KEEPER), credits={place: 2_000 * USD})
    assert statement.free_uusd < 0 < 900 * USD < statement.releasable_uusd
    assert statement.lendable_uusd == 1_000 * USD
    assert credits_before_loan(statement, statement.lendable_uusd) == {B: 0}
    request = AccountRequest(RequestKind.CREDIT, B, 1, 3_000 * USD, RequestState.WAITING)
    assert replace(statement, requests=(request,)).lendable_uusd == 0
