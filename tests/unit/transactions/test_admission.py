"""The margin of an urgent call's gas limit never makes the call unaffordable."""

from types import SimpleNamespace

import pytest

from keeper.chain.port import Fees
from keeper.transactions.admission import urgent_gas_limit
from keeper.transactions.fees import FeeSchedule
from keeper.transactions.request import SenderRole, TransactionRequest

STATE = SimpleNamespace(fees=Fees(64, 19), head=SimpleNamespace(base_fee=64, gas_limit=10**8))
"""After two full blocks, gas costs 100 wei."""


@pytest.mark.parametrize(
    ("urgent", "cap", "balance", "limit"),
    [
        (False, 10**9, None, 125_000),
        (True, 10**9, None, 200_000),
        (True, 15_000_000, 10**9, 150_000),
        (True, 10**9, 16_000_000, 160_000),
        (True, 10**9, 0, 125_000),
    ],
)
def test_an_urgent_call_gets_twice_its_estimate_if_that_can_be_paid(urgent, cap, balance, limit):
    request = TransactionRequest(b"k", 1, SenderRole.URGENT, bytes(20), b"", 0, cap, urgent=urgent)
    assert urgent_gas_limit(request, 125_000, FeeSchedule(), STATE, balance) == limit
