"""The liquidator and the guard sell on unmodified Uniswap v4, through the helpers' sandboxes."""

from dataclasses import replace

import pytest

from keeper.liquidator.runner import EAGER
from keeper.venues.block_reader import BlockReader
from keeper.venues.routes.onchain import UniswapV4Source
from keeper.venues.swaps import uniswap_v4
from tests.support.guard.chains import signed_by
from tests.support.guard.unwinds import OWNER, quoted, send, v2_order
from tests.support.liquidator.venue_runner import CHAIN, keeper_at
from tests.support.protocols.lending import ETHER, USD
from tests.support.protocols.uniswap_v4 import deploy_uniswap_v4

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def sells_as_quoted(keeper, v4, sold, bought, size):
    """Sell along the best route from a plain account, which stands for the sandbox."""
    harness = keeper.made.harness
    reader = BlockReader(keeper.chain, await keeper.chain.head())
    routes = await UniswapV4Source(v4.deployment, ()).find(sold.raw, bought.raw, size, reader)
    for route in routes:  # no quote within a route's capacity empties its pool
        assert all(await route.quote([route.capacity], reader))
    (expected,), best = max(
        [(await r.quote([size], reader), r) for r in routes], key=lambda r: r[0]
    )
    recipient = harness.accounts[7]
    before = await bought.call("balanceOf", recipient)
    transfer, swap = await best.swaps(size, bytes.fromhex(recipient[2:]), b"")
    await harness.send(
        sold.address, "0x" + (transfer.data[: transfer.amount_at] + size.to_bytes(32)).hex()
    )
    await harness.send("0x" + swap.target.hex(), "0x" + swap.data.hex())
    assert await bought.call("balanceOf", recipient) - before == expected > 0
    return {int.from_bytes(route.path[20:23]): route.capacity for route in routes}


async def test_collateral_that_trades_only_on_v4_is_sold(anvil_binary, monkeypatch):
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        v4, usdc = await deploy_uniswap_v4(harness), market.usdc
        staked = await harness.token("STAKED", 18)
        await v4.add_pool((None, 1_000 * ETHER), (usdc, 2_000_000 * USD))
        await v4.add_pool((None, ETHER // 10), (usdc, 200 * USD), fee=100, ticks=2)
        await v4.add_pool((None, 500 * ETHER), (staked, 500 * ETHER), fee=100, ticks=50)

        await v4.pay(v4.weth, 10 * ETHER, "deposit")
        capacities = await sells_as_quoted(keeper, v4, v4.weth, usdc, 10 * ETHER)
        assert capacities == pytest.approx({500: 1_000 * ETHER, 100: ETHER // 10}, rel=0.3)
        await usdc.tx("mint", harness.deployer, 18_800 * USD)
        capacities = await sells_as_quoted(keeper, v4, usdc, v4.weth, 18_800 * USD)
        assert capacities == pytest.approx({500: 2_000_000 * USD, 100: 200 * USD}, rel=0.3)

        # The market's WETH is a plain token, so the native token only lies between two pools.
        addresses = v4.deployment.manager, v4.deployment.quoter, v4.deployment.router
        deployment = uniswap_v4.V4Deployment(*addresses, market.weth.raw)
        monkeypatch.setitem(uniswap_v4.DEPLOYMENTS, CHAIN, deployment)
        await market.aave.list_reserve(staked, market.feed, (8_000, 8_300, 10_500))
        owner, borrower = harness.accounts[OWNER], harness.accounts[5]
        await market.aave.borrow(owner, staked, 10 * ETHER, usdc, 15_500 * USD)
        await market.aave.borrow(borrower, staked, 10 * ETHER, usdc, 15_900 * USD)
        await keeper.helper()
        speed = replace(EAGER, lost_gas_usd=100)  # the sale needs more gas than is assumed
        async with keeper.runner(keeper.section(), speed=speed) as runner:
            sales = runner.venue._sales
            await keeper.mine_until(lambda: any(r.prepared for r in sales._pairs.values()))
            runner.venue.gas.learn(240_000)
            await market.fall(1_890)
            await keeper.mine_until(lambda: runner.ended.total() > 0)
            assert runner.ended == {"succeeded": 1}, runner.status()
            assert runner.realised > 100 * USD

        unwind = await harness.deploy_own("UnwindV2", market.aave.pool.address)
        order = v2_order(market, collateral=staked.raw)
        signed = await signed_by(market, OWNER, order, unwind, staked)
        position, quote = await quoted(market, signed, staked, 1_890)
        assert {offer.route.name for offer in quote.offers} == {"uniswap_v4"}, quote.reason
        await send(market, await quote.calls(position, 15_000 * USD))
        assert 1.13 < await market.aave.health(owner) / ETHER <= 1.15
