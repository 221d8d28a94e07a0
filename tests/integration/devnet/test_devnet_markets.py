"""Unmodified Aave v3.6 and Uniswap v3, compiled and deployed on a local chain."""

from pathlib import Path

import pytest

from keeper.common.errors import LocalError
from tests.support.protocols.lending import ETHER, USD, lending

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_an_unhealthy_borrower_is_liquidated_and_the_collateral_sold(
    anvil_binary: Path,
) -> None:
    async with lending(anvil_binary) as market:
        pool, (me, user) = market.aave.pool, market.harness.accounts[2:4]
        await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, 15_900 * USD)
        await market.usdc.tx("mint", me, 8_000 * USD)
        await market.usdc.tx("approve", pool.address, 8_000 * USD, sender=me)
        call = (market.weth.address, market.usdc.address, user, 7_000 * USD, False)
        with pytest.raises(LocalError, match="reverted"):  # the borrower is healthy
            await pool.tx("liquidationCall", *call, sender=me)
        await market.fall(1_890)
        assert await market.aave.health(user) < ETHER
        await pool.tx("liquidationCall", *call, sender=me)
        seized = await market.weth.call("balanceOf", me)
        assert 7_000 * 1.045 < seized * 1_890 / ETHER < 7_000 * 1.05, "the pool keeps its share"
        for router, late in ((market.dex.router, (2**40,)), (market.dex.router02, ())):
            await market.weth.tx("approve", router.address, seized, sender=me)
            order = (market.weth.address, market.usdc.address, 500, me, *late, seized // 2, 0, 0)
            await router.tx("exactInputSingle", order, sender=me)
        assert 8_300 * USD < await market.usdc.call("balanceOf", me) < 8_350 * USD
