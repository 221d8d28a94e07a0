"""Unmodified Aave v3.6 and Uniswap v3, compiled and deployed on a local chain."""

from pathlib import Path

import pytest

from keeper.common.errors import LocalError
from tests.support.anvil import anvil_binary
from tests.support.lending import ETHER, USD, lending

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]


async def test_an_unhealthy_borrower_is_liquidated_and_the_collateral_sold(
    anvil_binary: Path,
) -> None:
    async with lending(anvil_binary) as made:
        pool, (me, user) = made.aave.pool, made.harness.accounts[2:4]
        await made.aave.borrow(user, made.weth, 10 * ETHER, made.usdc, 15_900 * USD)
        await made.usdc.tx("mint", me, 8_000 * USD)
        await made.usdc.tx("approve", pool.address, 8_000 * USD, sender=me)
        call = (made.weth.address, made.usdc.address, user, 7_000 * USD, False)
        with pytest.raises(LocalError, match="reverted"):  # he is well
            await pool.tx("liquidationCall", *call, sender=me)
        await made.fall(1_890)
        assert await made.aave.health(user) < ETHER
        await pool.tx("liquidationCall", *call, sender=me)
        seized = await made.weth.call("balanceOf", me)
        assert 7_000 * 1.045 < seized * 1_890 / ETHER < 7_000 * 1.05, "the pool keeps its share"
        for router, late in ((made.dex.router, (2**40,)), (made.dex.router02, ())):
            await made.weth.tx("approve", router.address, seized, sender=me)
            order = (made.weth.address, made.usdc.address, 500, me, *late, seized // 2, 0, 0)
            await router.tx("exactInputSingle", order, sender=me)
        assert 8_300 * USD < await made.usdc.call("balanceOf", me) < 8_350 * USD
