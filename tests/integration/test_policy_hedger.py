"""A node keeps its basis neutral: the smaller side grows, once, by its own order, within credit."""

from pathlib import Path

import pytest
import trio

from keeper.network.runners.auction.market_view import market_view
from keeper.network.runners.hedging.runner import Hedger
from keeper.snapshot.derive import Snapshot
from policies import api
from policies.sandbox.process import PolicySpec
from tests.support.anvil import anvil_binary
from tests.support.own_positions import Holdings, OwnKeeper, keeper_with, units
from tests.support.policy_network import ETH, HUB, PRICE, USD, VENUE

pytestmark = [pytest.mark.anvil]
__all__ = ["anvil_binary"]
SIDES = {VENUE: 30_000 * USD, HUB: -10_000 * USD}
"""The value of ETH at each venue: a basis that is 20,000 USD long."""
BAND = 5_000 * USD


async def test_the_smaller_side_of_a_basis_grows_once(anvil_binary: Path, tmp_path: Path) -> None:
    async with keeper_with(anvil_binary, Holdings(100_000 * USD, 20_000 * USD, SIDES)) as keeper:
        await check_hedging(keeper, tmp_path)


def sizes(snapshot: Snapshot, account: bytes) -> dict[int, int]:
    return {leg.chain: leg.size for leg in snapshot.legs[account] if leg.market == ETH and leg.size}


async def check_hedging(keeper: OwnKeeper, home: Path) -> None:
    setting, account, owner = keeper.setting, keeper.account, keeper.address
    config = {"band": BAND, "hold_ms": 0, "max_cost_ppm": 50_000}
    spec = PolicySpec("hedging", "policies.hedging:Hedging", config, budget_ms=5_000)

    def show(snapshot: Snapshot) -> api.MarketView:
        gas = tuple(api.Gas(chain, 10**7, 2_000 * 10**8) for chain in keeper.chains)
        return market_view(setting, snapshot, gas, {}, watched={account})

    def is_filled() -> bool:
        hedger.on_final(before)  # repeating a snapshot must not repeat the order
        return any(trade["state"] == "filled" for trade in hedger.status()["trades"])

    policy = keeper.policy(spec, home)
    hedger = Hedger(setting.network, owner, owner, policy, keeper.executor, keeper.chains, show)
    await keeper.forks.publish({ETH: PRICE})
    before = await keeper.committee.derive()
    assert sizes(before, account) == {chain: units(value) for chain, value in SIDES.items()}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hedger.run)
        await keeper.fill_order(HUB, is_filled)
        after = await keeper.committee.derive()
        hedger.on_final(after)
        nursery.cancel_scope.cancel()
    left = sizes(after, account)
    assert left[VENUE] == units(SIDES[VENUE]), "the larger side stays"
    net = sum(left.values()) * PRICE // 10**10
    assert 0 < net <= BAND * 600_001 // 1_000_000
    (trade,) = hedger.status()["trades"]
    assert "short on chain" in trade["why"]

    # After a restart, the final snapshot may still lack the trade.
    policy = keeper.policy(spec, home)
    hedger = Hedger(setting.network, owner, owner, policy, keeper.executor, keeper.chains, show)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(hedger.run)
        for snapshot, waiting in ((before, left[HUB] - units(SIDES[HUB])), (after, 0)):
            while True:
                hedger.on_final(snapshot)
                await hedger.decided()
                if (status := hedger.status())["coins"]:
                    break
            assert [asset["trades"] for asset in status["coins"]] == [0]
            assert sum(market["waiting"] for market in status["places"]) == waiting
        nursery.cancel_scope.cancel()
