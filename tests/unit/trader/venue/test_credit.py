"""The credit that an order requests, and the health that keepers see, before finality."""

from dataclasses import replace

import pytest

from keeper.trader.account.sealed import Missing
from keeper.trader.venue import credit
from tests.support.models.clearing import USD, B
from tests.support.models.statements import PARAMETERS, cash, connection_to, position, statement_of

NEEDED, SPARE = 500 * USD, 200 * USD


def with_allowance(dollars):
    terms = {"confirmations": 5, "allowance": dollars * USD} if dollars else {}
    chains = tuple(replace(row, **terms) for row in PARAMETERS.margin.chains)
    return replace(PARAMETERS, margin=replace(PARAMETERS.margin, chains=chains))


@pytest.mark.parametrize(
    ("final", "allowance", "version", "wait_s", "has_full_spare"),
    [
        (20_000, 0, 5, 15, True),
        (20_000, 0, 4, 975, True),
        (3_600, 0, 5, 15, False),  # more would wait for the deposit
        (7_200, 0, 5, 15, False),  # more would block a hedge at the other venue
        (0, 0, 5, 975, True),
        (0, 50_000, 5, 25, True),
        (0, 3_600, 5, 25, False),
        (0, 1_000, 5, 975, True),
    ],
)
def test_spare_credit_never_lengthens_the_wait(final, allowance, version, wait_s, has_full_spare):
    connection, parameters = connection_to(version), with_allowance(allowance)
    inputs = statement_of([cash(20_000)], [cash(final)], version=version, parameters=parameters)
    plan = credit.plan_credit(connection, inputs, connection.chain(B), NEEDED, SPARE)
    assert (plan.wait_s, plan.limit == NEEDED + SPARE) == (wait_s, has_full_spare)
    assert plan.limit > NEEDED


def test_a_credit_that_lacks_collateral_is_expected_after_finality():
    connection, inputs = connection_to(), statement_of([cash(400)])
    plan = credit.plan_credit(connection, inputs, connection.chain(B), NEEDED)
    assert (plan.wait_s, plan.missing > 0) == (975, True)


def test_an_order_is_not_refused_and_gets_no_spare_credit_while_coins_are_unknown():
    connection, inputs = connection_to(), statement_of([], unknown={Missing.COINS: "no keeper"})
    plan = credit.plan_credit(connection, inputs, connection.chain(B), NEEDED, SPARE)
    assert (plan.limit, plan.missing) == (NEEDED, 0)


@pytest.mark.parametrize("version", [4, 5])
@pytest.mark.parametrize(
    ("newest", "realised", "counts"),
    [
        ([cash(50_000), position(30)], 0, True),
        ([cash(10_000), position(12)], 0, True),
        ([cash(10_000)], 0, True),
        ([cash(10_000), position(-6)], 0, True),
        ([cash(10_000), position(12)], -6_000, False),
    ],
    ids=["deposit", "reduction", "close", "other side", "reduction at a loss"],
)
def test_only_reported_answers_restore_the_keepers_health(version, newest, realised, counts):
    final = [cash(10_000), position(30)]
    view = statement_of(newest, final, version=version, realised=realised).view
    assert view.margin().healthy == view.is_healthy(view.engine) == (counts and version == 5)
