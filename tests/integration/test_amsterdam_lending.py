"""The lending helper contracts work on Aave v3 and Uniswap v3 under both gas schedules.

The calls run on anvil under Osaka. The whole chain is then replayed under Amsterdam.
"""

import pytest

from keeper.bridges.across.lane import Across, AcrossEnd
from keeper.bridges.port import BridgeCall, Crossing, LaneTerms, LaneTiming
from keeper.chain.sequence import in_sequence
from keeper.common.abi import calldata, word
from keeper.common.units import symbol
from keeper.guard import repay_helper
from keeper.guard.execution import MIN_APPROVAL_GAS, MIN_GAS
from keeper.guard.funding import UNLIMITED, approvals
from keeper.guard.rescue import RescueMethod
from keeper.guard.unwind_order import permit_call, unwind_call
from keeper.transactions.fees import Schedule, dependent_gas
from tests.integration.test_guard_unwind_orders import GUARD, OWNER, v2_order
from tests.support.across_contracts import spoke
from tests.support.amsterdam import Machine, Transaction, node_process, replay, replay_on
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
        osaka, amsterdam = receipt["gasUsed"], used[receipt["transactionHash"].to_0x_hex()]
        print(f"{name}: {osaka:,} gas under Osaka, {amsterdam:,} under Amsterdam")
        assert osaka < amsterdam


async def test_the_guards_dependent_calls_get_enough_gas_under_amsterdam(anvil_binary):
    """The limit that follows from the simulated sequence is enough, and so is the minimum alone."""
    async with lending(anvil_binary) as world:
        shop, pool, chain = world.shop, world.aave.pool, world.shop.anvil.chain
        owner, guard = shop.people[OWNER], shop.people[GUARD]
        debtor, sender, usdc = bytes.fromhex(owner[2:]), bytes.fromhex(guard[2:]), world.usdc.raw
        await world.aave.borrow(owner, world.weth, 10 * ETHER, world.usdc, 15_500 * USD)
        await world.usdc.tx("mint", guard, 1_000 * USD)
        await world.usdc.tx("approve", pool.address, 1, sender=guard)
        await world.fall(1_900)

        data = calldata("repay(address,uint256,uint256,address)", usdc, USD, 2, debtor)
        direct = BridgeCall(chain, pool.raw, data)
        helper = await shop.own(repay_helper.NAME)
        conditional = repay_helper.repay_aave(chain, pool.raw, debtor, usdc, USD, 2_000_000)
        conditional = BridgeCall(chain, helper.raw, conditional.data)
        ends = [AcrossEnd(chain, (await spoke(shop)).raw, usdc), AcrossEnd(10, bytes(20), usdc)]
        across = Across(
            symbol("USDC"),
            ends,
            0,
            1_000,
            600,
            verifier=bytes(32),
            timing=LaneTiming(5_000, 20_000),
        )
        unwind = await shop.own("Unwind", pool.address)
        signed = await signed_by(world, OWNER, order_of(world, OWNER), unwind)
        swap = (await world.dex.pool(world.weth, world.usdc)).raw
        block = await shop.anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
        at = 0, int(block["number"], 16) + 1, int(block["timestamp"], 16) + 1
        crossing = Crossing(chain, 10, symbol("USDC"))
        sequences = {
            "repayment": (RescueMethod.REPAY, [*approvals(direct, usdc, 1, USD), direct]),
            "conditional repayment": (
                RescueMethod.REPAY,
                [*approvals(conditional, usdc, 0, UNLIMITED), conditional],
            ),
            "Across deposit": (
                RescueMethod.BRING,
                across.sends(crossing, 100 * USD, sender, sender, LaneTerms()),
            ),
            "unwind": (
                RescueMethod.UNWIND,
                [
                    BridgeCall(chain, signed.share, permit_call(signed)),
                    BridgeCall(chain, unwind.raw, unwind_call(signed, 500 * USD, swap)),
                ],
            ),
        }

        def transaction(source, call, code=b""):
            source, to, data = ("0x" + part.hex() for part in (source, call.to, call.data))
            return Transaction(source, to, data, call.value, *at, "0x" + code.hex() if code else "")

        with node_process() as process:
            machine = Machine(process, "amsterdam", chain)
            await replay_on(machine, shop.anvil)
            for name, (method, calls) in sequences.items():
                whole = in_sequence(sender, calls)
                estimate = machine.estimate(transaction(whole.sender, whole, whole.code))
                limit = dependent_gas(Schedule(), estimate, 0)
                assert not machine.run(transaction(sender, calls[0])).error
                for call in calls[1:]:
                    needed = machine.estimate(transaction(sender, call))
                    minimum = MIN_GAS[method] if call is calls[-1] else MIN_APPROVAL_GAS
                    print(f"{name}: needs {needed:,}, gets {limit:,}, minimum {minimum:,}")
                    assert not machine.run(transaction(sender, call), limit).error
                    assert needed <= minimum
