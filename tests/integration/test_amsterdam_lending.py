"""The lending helper contracts work on Aave v3 and Uniswap v3 under both gas schedules.

The calls run on anvil under Osaka. The whole chain is then replayed under Amsterdam.
"""

import pytest

from keeper.common.abi import word
from keeper.guard.unwind_order import permit_call
from tests.integration.test_guard_unwind_orders import GUARD, OWNER, v2_order
from tests.support.amsterdam import replay
from tests.support.guard_chains import order_of, signed_by
from tests.support.lending import ETHER, USD, lending

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_the_lending_helpers_work_under_amsterdam(anvil_binary):
    async with lending(anvil_binary) as world:
        shop, pool, sent = world.shop, world.aave.pool.address, {}
        owner, guard = shop.people[OWNER], shop.people[GUARD]
        await world.aave.borrow(owner, world.weth, 10 * ETHER, world.usdc, 15_500 * USD)
        share = await world.aave.share(world.weth)
        swap = (await world.dex.pool(world.weth, world.usdc)).address
        await world.fall(1_900)

        unwind = await shop.own("Unwind", pool)
        signed = await signed_by(world, OWNER, order_of(world, OWNER), unwind)
        await shop.send(share.address, "0x" + permit_call(signed).hex(), guard)
        args = (signed.order.row(), signed.signature, 500 * USD, (swap, b""))
        sent["Unwind"] = await unwind.tx("unwind", *args, sender=guard)

        unwind = await shop.own("UnwindV2", pool)
        await share.tx("approve", unwind.address, 2**255, sender=owner)
        signed = await signed_by(world, OWNER, v2_order(world), unwind)
        args = (signed.order.row(), signed.signature, 500 * USD, (swap, b"", True), b"")
        sent["UnwindV2"] = await unwind.tx("unwind", *args, sender=guard)

        repay = await shop.own("Repay", pool)
        await world.usdc.tx("mint", shop.me, 100 * USD)
        await world.usdc.tx("approve", repay.address, 100 * USD)
        before, debtor = await world.aave.health(owner), word(bytes.fromhex(owner[2:]))
        sent["Repay"] = await repay.tx("deposit_for", debtor, world.usdc.address, 100 * USD)
        assert await world.aave.health(owner) > before

        await world.fall(1_750)
        close = await shop.own("Close")
        job = (pool, owner, world.usdc.address, world.weth.address, 5_000 * USD)
        path = world.weth.raw + (500).to_bytes(3, "big") + world.usdc.raw
        sale = (world.dex.router02.address, True, path)
        sent["Close"] = await close.tx("close", job, sale, pool, 1, USD, sender=guard)

        used = await replay(shop.anvil)
    for name, receipt in sent.items():
        osaka, amsterdam = int(receipt["gasUsed"], 16), used[receipt["transactionHash"]]
        print(f"{name}: {osaka:,} gas under Osaka, {amsterdam:,} under Amsterdam")
        assert osaka < amsterdam
