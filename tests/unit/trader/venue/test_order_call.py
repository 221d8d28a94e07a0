"""The client's trade calls equal those of a keeper's plan steps, in both contract generations."""

from types import SimpleNamespace

import pytest

from keeper.common.plan import Step, StepKind
from keeper.common.units import ChainId, symbol
from keeper.contracts.calls import step_call
from keeper.trader.connection.session import ContractCall
from keeper.trader.venue.perps import order_call

VENUE, INDEX = b"\xab" * 20, 3


@pytest.mark.parametrize("fill_fee", [None, 0, 50_000], ids=["generation 1", "no fee", "fee"])
@pytest.mark.parametrize("worst_e8", [0, 2**256 - 1])
@pytest.mark.parametrize(
    ("size", "close"),
    [(5, False), (-5, False), (-(2**255), False), (5, True), (2**255 - 1, True)],
    ids=["long", "short", "largest short", "close", "largest close"],
)
def test_an_order_has_the_call_data_of_the_plan_step(fill_fee, worst_e8, size, close):
    connection = SimpleNamespace(index=INDEX, address=lambda _, name: {"Perps": VENUE}[name])
    market = SimpleNamespace(chain=None, name="ETH-USD", fill_fee=fill_fee)
    args = (("index", INDEX), ("limit", worst_e8), ("market", symbol("ETH-USD")), ("size", size))
    step = Step("trade", ChainId(1), StepKind.REDUCE if close else StepKind.OPEN, VENUE, args)
    expected = ContractCall(VENUE, step_call(step, immediate=fill_fee is None).data)
    assert order_call(connection, market, size, close=close, worst_e8=worst_e8) == expected
