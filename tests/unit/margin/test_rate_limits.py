"""The net outflow of an asset is measured over windows of an hour."""

import pytest

from keeper.margin.rate_limits import NetOutflow
from keeper.margin.readings import OutflowReading
from tests.support.models.round_margins import DEVNET, USDC


@pytest.mark.parametrize(
    ("now", "amount", "expected"),
    [
        (3_619, -30, (100, 50, 3_620)),
        (3_619, 30, (100, 110, 3_620)),
        (3_620, -30, (80, 50, 7_220)),
        (3_700, -30, (80, 50, 7_300)),
    ],
)
def test_the_first_flow_after_a_window_starts_the_next(now, amount, expected):
    outflow = NetOutflow(USDC, began=20, before=100, left=80).flow(amount, now, DEVNET.breakers)
    assert outflow.reading(DEVNET.breakers) == OutflowReading(USDC, *expected)
