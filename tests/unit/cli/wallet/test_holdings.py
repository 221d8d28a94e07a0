"""Recommended gas balances follow the chain's schedule and the keeper's receipts."""

import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Fees
from keeper.cli.wallet.holdings import _read_chain

GWEI = 10**9


@pytest.mark.parametrize(
    ("amsterdam", "receipt", "millions"),
    [(False, 0, 30), (True, 0, 43), (False, 2_000_000, 100), (True, 2_000_000, 43)],
)
async def test_a_liquidator_is_funded_for_ten_liquidations_above_its_alert(
    amsterdam, receipt, millions
):
    """Ten at the gas price and twenty at twice the base fee: 50 of 580,662 or 844,602 gas."""
    port = SimpleNamespace(
        id=1,
        head=AsyncMock(),
        balances=AsyncMock(return_value=[0]),
        fees=AsyncMock(return_value=Fees(GWEI, 0, amsterdam=amsterdam)),
    )
    settings = SimpleNamespace(venues={"aave": {"chain": 1}}, standalone=True, modes={})
    estimates = GasEstimates(lambda: {(1, "osaka/liquidation/"): [(time.time(), receipt)]})
    (holding,) = await _read_chain(settings, port, {"operator": bytes(20)}, [], set(), 0, estimates)
    assert (holding.purpose, holding.recommended) == ("liquidations", millions * 10**6 * GWEI)
