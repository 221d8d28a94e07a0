"""An idle keeper reads no fees, and has fresh ones for its first bid."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Fees
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.network.runners.auction import market_view
from keeper.network.runners.auction.market_view import ExecutionCosts
from tests.support.blocks import in_background

NETWORK = SimpleNamespace(chain=lambda chain: SimpleNamespace(ledger="litecoin" * (chain == 2)))


async def test_fees_are_read_only_while_they_are_used(autojump_clock, monkeypatch):
    read = AsyncMock(return_value=Fees(5, 1))
    monkeypatch.setattr(market_view, "read_bonuses", AsyncMock(return_value={}))
    costs = ExecutionCosts(NETWORK, {1: SimpleNamespace(id=1, fees=read)}, {}, (), GasEstimates())
    monkeypatch.setattr(costs, "native_price", lambda *_: 1)
    async with in_background(costs.run):
        await trio.sleep(3_600)
        assert read.call_count == 1
        assert costs.gas(None) == ()
        await costs.refresh()
        for _ in range(100):
            assert [gas.price_wei for gas in costs.gas(None)] == [8]  # base 5, tip 2, and 1 wei
            await trio.sleep(1)
        assert read.call_count <= 13


async def test_unread_fees_are_pending_work_unless_the_chain_has_none(autojump_clock, monkeypatch):
    read = AsyncMock(side_effect=RemoteFault("node", Reason.REFUSED, "no such method"))
    monkeypatch.setattr(market_view, "read_bonuses", AsyncMock(return_value={}))
    chains = {chain: SimpleNamespace(id=chain, fees=read) for chain in (1, 2)}
    costs = ExecutionCosts(NETWORK, chains, {}, (), GasEstimates())
    with trio.move_on_after(20):
        await costs.run()
    (work,) = costs.pending()
    assert work.chain == 1
    assert "no such method" in work.cause
