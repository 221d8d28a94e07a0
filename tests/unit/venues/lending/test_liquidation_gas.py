"""A venue's first gas estimate follows the chain's schedule."""

from unittest.mock import AsyncMock

import pytest

from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Fees
from keeper.venues.lending.indexed import MAINTENANCE_INTERVAL_S
from tests.unit.venues.aave_v3.stub_pool import aave, venue_of

__all__ = ["aave"]


@pytest.mark.parametrize("amsterdam", [False, True])
async def test_the_assumed_gas_is_scaled_once(aave, monkeypatch, amsterdam):
    fees = AsyncMock(return_value=Fees(1, 1, amsterdam=amsterdam))
    monkeypatch.setattr(aave.chain, "fees", fees)
    venue = await venue_of(aave)
    for _ in range(2):
        await venue.maintain(aave.chain.mine(MAINTENANCE_INTERVAL_S))
        assert venue.gas.units == pytest.approx(CallKind.LIQUIDATION.measured(amsterdam), rel=0.025)
