"""The client counts a cancelled withdrawal for as long as keepers can deduct it."""

from dataclasses import replace

import pytest

from keeper.contracts.records.vault import WITHDRAW_REQUESTED_TOPIC
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import RequestKind, RequestState
from keeper.trader.account.cancelled_withdrawals import cancelled_withdrawals
from keeper.trader.account.sealed import balance_key
from keeper.trader.connection.reader import Head
from tests.support.models.clearing import USD, A, B
from tests.support.models.statements import cash, connection_to, position, statement_of
from tests.unit.trader.account.recent_logs import KEEPER, events

HELD, LEFT = ([cash(dollars), position(20)] for dollars in (40_000, 18_000))
CANCEL, PAYMENT = ([(WITHDRAW_REQUESTED_TOPIC, 0, to, 1)] for to in (0, 1))
GRANTED = AccountRequest(
    RequestKind.WITHDRAW,
    A,
    1,
    22_000 * USD,
    RequestState.ACCEPTED,
    token="USDC",
    vault="0x" + cash(0).venue.hex(),
)
DEDUCTED = {"final": LEFT, "balances": {balance_key(cash(0)): 40_000 * USD}}
FINAL_WITHOUT_KEEPERS = {"keeper": "", "requests": None, "cut": {A: 50, B: 50}}


def request(dollars=22_000):
    return [(WITHDRAW_REQUESTED_TOPIC, dollars * USD, 1, 1)]


def counted(logs, held=HELD, **sealed):
    statement = statement_of(held, events=events(*logs), **KEEPER | sealed)
    newest = replace(statement.newest, heads={A: Head(99, 0)})
    statement = replace(statement, newest=newest)
    return cancelled_withdrawals(connection_to(), statement)


@pytest.mark.parametrize(
    ("logs", "sealed", "dollars"),
    [
        ([request(), CANCEL], {}, 18_000),
        ([request(), request(1)], {}, 18_000),
        ([request()], {}, 40_000),
        ([request(), PAYMENT], {}, 40_000),
        ([request(39_000), CANCEL], {}, 40_000),  # keepers refuse it
        ([request(5_000), request(6_000), CANCEL], {}, 34_000),
        ([CANCEL], DEDUCTED | {"requests": (GRANTED,)}, 18_000),
        ([], DEDUCTED | {"requests": (GRANTED,)}, 40_000),
        ([request(), CANCEL], FINAL_WITHOUT_KEEPERS, 40_000),
    ],
)
def test_the_balance_lacks_what_keepers_can_deduct(logs, sealed, dollars):
    after, warning = counted(logs, **sealed)
    assert cash(dollars) in after.legs
    assert bool(warning) == (dollars < 40_000)


def test_the_warning_gives_the_amount_and_the_time():
    assert "22,000 USDC for up to about 21 minutes" in counted([request(), CANCEL])[1]


def test_an_account_without_positions_gets_no_warning():
    assert not counted([request(), CANCEL], held=HELD[:1])[1]
