"""Collateral without a Uniswap pool is sold by redemption, unwrapping, or the 0x API."""

import pytest

from keeper.transactions.request import Mode
from keeper.venues import close_contract
from tests.integration.liquidator.swap_service import swap_api
from tests.support.liquidator.venue_runner import keeper_at
from tests.support.protocols.lending import E8, ETHER, USD
from tests.support.protocols.stand_in_tokens import SHARE, compiled
from tests.support.servers.transport import replace_transport

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_each_kind_of_route_sells_in_one_transaction(anvil_binary, monkeypatch):
    monkeypatch.setenv("ZEROX_API_KEY", "secret")
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        shares = [
            await harness.deploy(*compiled(SHARE), market.weth.address, kind) for kind in range(3)
        ]
        for share, user in zip(shares, harness.accounts[2:], strict=False):
            await market.aave.list_reserve(share, market.feed, (8_000, 8_300, 10_500))
            await market.aave.borrow(user, share, 10 * ETHER, market.usdc, 15_900 * USD)
        await market.fall(1_890)
        assert await market.feed.call("latestAnswer") == 1_890 * E8
        sandboxes = {keeper.address: close_contract.sandbox_address(keeper.address)}
        replace_transport(monkeypatch, swap_api(shares[2], market.usdc, sandboxes.get))
        section = keeper.section(routes={"zerox": {"url": "http://127.0.0.1:9"}})
        async with keeper.runner(section, Mode.SHADOW) as runner:  # before the helper is deployed
            await keeper.mine_until(lambda: runner.ended["recorded"] == 3)
            expected = runner.predicted
            assert expected > 400 * USD
        await keeper.helper()
        async with keeper.runner(section) as runner:
            await keeper.mine_until(lambda: runner.ended.total() >= 3)
            assert runner.ended == {"succeeded": 3}, runner.status()
            assert abs(runner.realised - expected) < expected // 20
        assert await market.usdc.call("balanceOf", harness.accounts[6]) > 400 * USD
        for user in harness.accounts[2:5]:
            assert await market.aave.health(user) > ETHER
