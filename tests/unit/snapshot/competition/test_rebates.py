"""Exact cases of the balance that pays a rebate, and of when its keeper has defaulted."""

from dataclasses import replace

import pytest

from keeper.contracts.records.perps import CREDIT_SET_TOPIC
from keeper.snapshot.competition.order_state import AwardOutcome, OrderResult, Rebate
from keeper.snapshot.competition.rebates import RebateFunds, RebatePayer
from keeper.snapshot.dust import STATE_KEY, DustFilter
from keeper.snapshot.forgery import Forgery
from tests.support.models.clearing import (
    USD,
    USDC,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    DAY,
    HOUR,
    NOW,
    PARAMETERS,
    balance,
    context,
    halted,
    log,
    padded,
    priced,
    tuned,
)
from tests.support.models.orders import CURRENT, KEEPERS, USER

KEEPER = KEEPERS[0]
ACCOUNT = CURRENT.account(KEEPER)


def owed(value=7 * USD, origin=B):
    result = OrderResult(padded(1), 0, 0, KEEPER, AwardOutcome.DELIVERED, KEEPER, 0, value)
    return Rebate(bytes(range(32)), result, USER, origin, 0, due=NOW)


def payer(on_a, on_b=0, credit=0, **view):
    limit = log(B, "Perps", (CREDIT_SET_TOPIC, ACCOUNT), credit, 1, NOW + DAY)
    return RebatePayer(context(balance(ACCOUNT, on_a), balance(ACCOUNT, on_b, B), limit, **view))


@pytest.mark.parametrize(
    ("options", "dollars"),
    [
        ({}, 9),
        (halted(B), 5),
        ({"credit": 15 * USD}, 0),
        ({"prices": priced(stale=USDC)}, 0),
        ({"forgery": Forgery(recipients={ACCOUNT: NOW + 1})}, 0),
    ],
)
def test_a_keeper_can_pay_its_largest_balance_as_far_as_it_is_free(options, dollars):
    assert payer(5 * USD, 9 * USD, **options).funds(KEEPER) == RebateFunds(dollars * USD, 10_000)


def test_only_a_settlement_asset_pays():
    view = context(balance(ACCOUNT, 10**18, token="WETH"))
    assert RebatePayer(view).funds(KEEPER) == RebateFunds(0, 0)


@pytest.mark.parametrize(
    ("omits", "held", "maximum"),
    [(True, 50 * USD - 1, 50 * USD - 1), (True, 50 * USD, 0), (False, USD, 0)],
)
def test_an_account_without_legs_pays_only_if_it_is_omitted_as_small(omits, held, maximum):
    states = {STATE_KEY: DustFilter({USDC: USD}, 0, 0, omits).encode()}
    assert payer(held, legs={}, previous_states=states).funds(KEEPER).maximum == maximum


@pytest.mark.parametrize(
    ("on_a", "on_b", "origin", "chain"),
    [
        (9 * USD, 7 * USD, B, B),
        (9 * USD, 7 * USD - 1, B, A),
        (7 * USD, 9 * USD, A, A),
        (7 * USD, 0, B, A),
    ],
)
def test_a_rebate_of_7_is_paid_on_the_origin_if_that_balance_suffices(on_a, on_b, origin, chain):
    accounts = payer(on_a, on_b)
    sent = accounts.send(owed(origin=origin))
    (transfer,) = accounts.transfers
    assert transfer.fields == (
        ACCOUNT,
        CURRENT.account(USER),
        address(chain, "USDC"),
        7 * USD,
        0x010203040506,
        NOW + 120,
    )
    assert sent.leaf == transfer.leaf


@pytest.mark.parametrize(("minimum", "chain"), [(7 * USD, B), (7 * USD + 1, A)])
def test_a_rebate_avoids_a_chain_where_it_is_not_worth_a_transfer(minimum, chain):
    first, second = PARAMETERS.margin.chains
    accounts = payer(
        9 * USD,
        9 * USD,
        parameters=tuned("margin", chains=(first, replace(second, transfer_minimum=minimum))),
    )
    accounts.send(owed())
    assert accounts.transfers[0].chain == chain


@pytest.mark.parametrize(
    ("decimals", "value", "tokens"), [(2, 70_000, 7), (2, 70_001, 8), (8, 70_001, 7_000_100)]
)
def test_tokens_are_rounded_against_the_keeper(decimals, value, tokens):
    hub, other = CURRENT.chains
    network = replace(
        CURRENT, chains=(replace(hub, tokens=(replace(hub.tokens[0], decimals=decimals),)), other)
    )
    accounts = payer(10**9, network=network)
    accounts.send(owed(value))
    assert accounts.transfers[0].fields[3] == tokens


@pytest.mark.parametrize(
    ("held", "options", "due"),
    [
        (6, {"now": NOW - 1}, NOW),
        (6, {}, NOW),
        (6, {"now": NOW + 1}, None),
        (9, {"credit": 12 * USD, "now": NOW + 1}, None),
        (9, halted(A), NOW + HOUR),
        (9, {"prices": priced(stale=USDC)}, NOW + HOUR),
    ],
)
def test_a_keeper_defaults_after_the_deadline_which_an_outage_extends(held, options, due):
    accounts = payer(held * USD, held * USD, **options)
    assert accounts.send(owed()) == (due and replace(owed(), due=due))
    assert not accounts.transfers


@pytest.mark.parametrize(("held", "paid"), [(14 * USD - 1, 1), (14 * USD, 2), (200 * USD, 16)])
def test_the_rebates_of_a_view_share_the_balance_and_16_places(held, paid):
    accounts = payer(held)
    assert sum(bool(accounts.send(owed()).leaf) for _ in range(17)) == paid
