"""Orders are looked up sparingly, and a whole ladder of stop orders is found."""

from decimal import Decimal

import pytest

from keeper.venues.trading import Fill, FillCause
from keeper.venues.triggered_orders import FIRST_LOOK_UPS, TriggeredOrders


@pytest.mark.parametrize("are_stops", [True, False])
async def test_older_orders_are_looked_up_only_behind_a_triggered_one(are_stops):
    asked = []

    async def is_triggered(fill):
        asked.append(fill.order)
        return are_stops

    fills = [
        Fill(str(number), Decimal(1), Decimal(1), number, order=str(number)) for number in range(10)
    ]
    marked = await TriggeredOrders().mark("ETH", fills, is_triggered)
    assert {fill.cause for fill in marked} == {FillCause.TRIGGER if are_stops else FillCause.TRADE}
    assert len(asked) == (10 if are_stops else FIRST_LOOK_UPS)
