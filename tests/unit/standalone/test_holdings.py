"""Recommended gas balances follow the chain's schedule and the keeper's receipts."""

import time
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Fees
from keeper.standalone import holdings
from keeper.standalone.holdings import _GuardUse, _read_chain
from keeper.venues.loans.gas_reserve import GasNeed, rescue_gas, transfer_gas

GWEI = 10**9


@pytest.mark.parametrize(
    ("amsterdam", "receipt", "millions"),
    [(False, 0, 30), (True, 0, 43), (False, 2_000_000, 100), (True, 2_000_000, 43)],
)
async def test_a_liquidator_is_funded_for_ten_liquidations_above_its_alert(
    amsterdam, receipt, millions, tmp_path
):
    """Ten at the gas price and twenty at twice the base fee: 50 of 580,662 or 844,602 gas."""
    port = SimpleNamespace(
        id=31_501,
        head=AsyncMock(),
        balances=AsyncMock(return_value=[0]),
        fees=AsyncMock(return_value=Fees(GWEI, 0, amsterdam=amsterdam)),
    )
    settings = SimpleNamespace(venues={"aave": {"chain": 31_501}}, standalone=True, modes={})
    settings.store_file = tmp_path / "keeper.db"
    estimates = GasEstimates(lambda: {(31_501, "osaka/liquidation/"): [(time.time(), receipt)]})
    (holding,) = await _read_chain(
        settings, port, {"operator": bytes(20)}, [], _GuardUse(), estimates
    )
    assert (holding.purpose, holding.recommended) == ("liquidations", millions * 10**6 * GWEI)


def test_a_liquidator_is_advised_gas_for_all_pending_liquidations_in_a_crash(tmp_path):
    settings = SimpleNamespace(venues={"aave": {"chain": 8453}}, standalone=True, modes={})
    settings.store_file, estimates = tmp_path / "keeper.db", GasEstimates()
    holding = holdings.AccountBalances("operator", bytes(20), 8453, 0, ())
    need = holdings._gas_need(settings, holding, _GuardUse(), estimates, Fees(GWEI // 200, 0))
    assert need == ("liquidations", 16 * estimates.largest(8453) * 5 * GWEI)


async def test_gas_that_is_advised_on_a_calm_day_pays_for_rescues_in_a_crash(monkeypatch):
    monkeypatch.setattr(holdings, "bridges_of_home", lambda _: [])
    calm = Fees(GWEI // 200, GWEI // 1_000)
    port = SimpleNamespace(
        id=8453,
        head=AsyncMock(),
        balances=AsyncMock(return_value=[0]),
        fees=AsyncMock(return_value=calm),
    )
    settings = SimpleNamespace(venues={"base": {"chain": 8453}}, standalone=True, modes={})
    use, estimates = _GuardUse({"base"}, {"base"}), GasEstimates()
    (holding,) = await _read_chain(settings, port, {"guard": bytes(20)}, [], use, estimates)
    assert holding.recommended == 22 * 10**15
    units = rescue_gas(estimates, 8453, unwinds=True)
    assert not GasNeed(8453, holding.recommended // 3, units, 5 * GWEI).is_short
    assert GasNeed(8453, 21 * 10**13, units, calm.base).is_short
    use.accounts["base"] = 2
    (holding,) = await _read_chain(settings, port, {"guard": bytes(20)}, [], use, estimates)
    assert holding.recommended == pytest.approx(44 * 10**15, rel=0.03)


def test_a_chain_with_usdc_for_an_exchange_is_advised_gas_for_a_crash(monkeypatch):
    monkeypatch.setattr(holdings, "bridges_of_home", lambda _: [])
    usdc, estimates = holdings.WalletToken(bytes(20), "USDC", 6), GasEstimates()
    holding = holdings.AccountBalances("guard", bytes(20), 8453, 0, ((usdc, 10**9),))
    use = _GuardUse({"hyperliquid"}, deposit_tokens={(8453, usdc.address)})
    _, wei = holdings._gas_need(SimpleNamespace(venues={}), holding, use, estimates, Fees(1, 0))
    assert wei == GasNeed(8453, 0, transfer_gas(estimates, 8453), 1).advised_wei
