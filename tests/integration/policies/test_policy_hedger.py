"""A node keeps its basis neutral: the smaller side grows, once, by its own order, within credit."""

from pathlib import Path
from unittest.mock import AsyncMock, patch

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.network.runners import orders
from keeper.network.runners.auction.market_view import market_view
from keeper.network.runners.hedging import runner
from keeper.network.runners.hedging.runner import Hedger
from keeper.snapshot.types import Snapshot
from policies import api
from policies.sandbox.process import PolicySpec
from tests.support.policies.network import ETH, HUB, PRICE, USD, VENUE
from tests.support.policies.own_positions import Holdings, OwnKeeper, keeper_with, units

pytestmark = [pytest.mark.anvil]
SIDES = {VENUE: 30_000 * USD, HUB: -10_000 * USD}
"""The value of ETH at each venue: a basis that is 20,000 USD long."""
BAND = 5_000 * USD


async def test_the_smaller_side_of_a_basis_grows_once(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "POLL_S", 0.1)
    monkeypatch.setattr(orders, "POLL_S", 0.1)
    async with keeper_with(anvil_binary, Holdings(100_000 * USD, 20_000 * USD, SIDES)) as keeper:
        await check_hedging(keeper, tmp_path)


def sizes(snapshot: Snapshot, account: bytes) -> dict[int, int]:
    return {leg.chain: leg.size for leg in snapshot.legs[account] if leg.market == ETH and leg.size}


async def check_hedging(keeper: OwnKeeper, home: Path) -> None:
    setting, account, owner = keeper.setting, keeper.account, keeper.address
    config = {"band": BAND, "hold_ms": 0, "max_cost_ppm": 50_000}
    spec = PolicySpec("hedging", "policies.hedging:Hedging", config, budget_ms=5_000)

    arriving: list[Snapshot] = []

    def show(snapshot: Snapshot) -> api.MarketView:
        if arriving:
            hedger.on_final(arriving.pop())
        gas = tuple(api.Gas(chain, 10**7, 2_000 * 10**8) for chain in keeper.chains)
        return market_view(setting, snapshot, gas, {}, watched={account})

    async def status_at(snapshot: Snapshot) -> dict:
        hedger.on_final(snapshot)
        await hedger.decided()
        return hedger.status()

    def is_filled() -> bool:
        hedger.on_final(before)  # repeating a snapshot must not repeat the order
        return any(trade["state"] == "filled" for trade in hedger.status()["trades"])

    policy = keeper.policy(spec, home)
    hedger = Hedger(setting.network, owner, owner, policy, keeper.executor, keeper.chains, show)
    await keeper.forks.publish({ETH: PRICE})
    before = await keeper.committee.derive()
    old_head = await keeper.chains[HUB].head()
    assert sizes(before, account) == {chain: units(value) for chain, value in SIDES.items()}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hedger.run)
        fork = keeper.forks.by_chain[HUB]
        while not await keeper.has_order(HUB):
            await status_at(before)
            await fork.anvil.mine()
        unfilled = await fork.anvil.rpc.call("evm_snapshot", [])
        await keeper.fill_order(HUB, is_filled)
        # A reorg moves the fill, and a cut lies between its old block and its new one.
        old_fill = (await fork.chain.head()).ref.number
        await fork.anvil.rpc.call("evm_revert", [unfilled])
        while (await fork.chain.head()).ref.number <= old_fill:
            await fork.anvil.mine()
        before = await keeper.committee.derive()
        await keeper.fill_once(HUB)
        await fork.anvil.mine()
        assert waiting(await status_at(before)) < 0
        after = await keeper.committee.derive()
        arriving.append(after)  # it must not drop the order from a round on the older snapshot
        await status_at(before)
        nursery.cancel_scope.cancel()
    left = sizes(after, account)
    assert left[VENUE] == units(SIDES[VENUE]), "the larger side stays"
    net = sum(left.values()) * PRICE // 10**10
    assert 0 < net <= BAND * 600_001 // 1_000_000
    (trade,) = hedger.status()["trades"]
    assert "short on chain" in trade["why"]

    # After a restart, the final snapshot may still lack the trade.
    policy, hub = keeper.policy(spec, home), keeper.chains[HUB]
    hedger = Hedger(setting.network, owner, owner, policy, keeper.executor, keeper.chains, show)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hedger.run)
        with patch.object(hub, "head", AsyncMock(return_value=old_head)):
            assert "unknown size" in (await status_at(before))["warnings"][-1]
        while not (status := await status_at(before))["coins"]:
            pass
        assert waiting(status) == left[HUB] - units(SIDES[HUB])
        with patch.object(hub, "head", side_effect=RemoteFault("hub", Reason.ENDPOINT_DOWN, "503")):
            assert "hedging is paused" in (await status_at(before))["warnings"][-1]
        assert waiting(await status_at(after)) == 0
        nursery.cancel_scope.cancel()
    assert hedger.status()["trades"] == []


def waiting(status: dict) -> int:
    return sum(market["waiting"] for market in status["places"])
