"""The lending helper contracts work on Aave v3 and Uniswap v3 under both gas schedules.

The calls run on anvil under Osaka. The whole chain is then replayed under Amsterdam.
"""

import pytest
from eth_utils.address import to_checksum_address

from keeper.bridges.across.lane import Across, AcrossDeployment
from keeper.bridges.cctp.message import FAST_THRESHOLD
from keeper.bridges.port import BridgeCall, Crossing, LaneTerms, LaneTiming
from keeper.chain.gas_estimates import CallKind
from keeper.chain.sequence import in_sequence
from keeper.common.abi import calldata, word
from keeper.common.units import symbol
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.guard.loans.funding import UNLIMITED, approvals
from keeper.guard.unwind.order import permit_call, unwind_call
from keeper.settings.keys import address_of
from keeper.transactions.fees import FeeSchedule, dependent_gas
from keeper.venues.loans import repay_helper
from tests.support.bridges.across import spoke
from tests.support.gas.amsterdam import (
    Machine,
    Transaction,
    assert_figures,
    node_process,
    regular_blocks,
    replay_on,
    under_both,
)
from tests.support.guard.chains import order_of, signed_by
from tests.support.guard.unwinds import GUARD, OWNER, v2_order
from tests.support.protocols.lending import ETHER, USD, lending

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
CCTP_BURN, CCTP_DELIVERY = 169_914, 237_401
"""Circle's estimates from live transactions, in `@circle-fin/provider-cctp-v2` 1.14.0."""
NEW_HOLDER = "0x" + "77" * 20


async def across_deposit(env, sender):
    """Return the approval and the deposit of a transfer over Across."""
    chain, usdc = env.harness.anvil.chain, env.usdc.raw
    ends = [
        AcrossDeployment(chain, (await spoke(env.harness)).raw, usdc),
        AcrossDeployment(10, bytes(20), usdc),
    ]
    timing = LaneTiming(5_000, 20_000)
    across = Across(symbol("USDC"), ends, 0, 1_000, 600, verifier=bytes(32), timing=timing)
    return across.sends(Crossing(chain, 10, symbol("USDC")), 100 * USD, sender, sender, LaneTerms())


async def conditional_repayment(env, debtor):
    chain, helper = env.harness.anvil.chain, await env.harness.deploy_own(repay_helper.NAME)
    pool, usdc = env.aave.pool.raw, env.usdc.raw
    data = repay_helper.repay_aave(chain, pool, debtor, usdc, USD, 2_000_000).data
    call = BridgeCall(chain, helper.raw, data)
    return [*approvals(call, usdc, 0, UNLIMITED), call]


async def cctp_transfer(env):
    """Return the receipts of a burn and of its delivery, on the devnet's stand-in for CCTP."""
    harness, key = env.harness, b"\x07" * 32
    token = await harness.deploy_own("DevToken", "USDC", "USDC", 6)
    attester = "0x" + address_of(key).hex()
    here, there = [
        await harness.deploy_own("DevCctp", at, token.address, attester) for at in (0, 1)
    ]
    await here.tx("addRemoteTokenMessenger", 1, word(there.raw))
    await there.tx("addRemoteTokenMessenger", 0, word(here.raw))
    await token.tx("mint", harness.deployer, 2 * USD)
    await token.tx("approve", here.address, USD)
    recipient = word(bytes.fromhex(NEW_HOLDER[2:]))
    burn = await here.tx(
        "depositForBurn", USD, 1, recipient, token.address, bytes(32), 100, FAST_THRESHOLD
    )
    service, log = CctpAttester(key, {}), burn["logs"][-1]
    service.attest([{"data": log["data"], "transactionHash": "burn", "logIndex": ""}])
    (row,) = service.attested["burn"]
    proof = (bytes.fromhex(row[name][2:]) for name in ("message", "attestation"))
    return burn, await there.tx("receiveMessage", *proof)


async def test_the_lending_helpers_work_under_amsterdam(anvil_binary):
    async with lending(anvil_binary) as env:
        await regular_blocks(env.harness.anvil)
        harness, pool, sent = env.harness, env.aave.pool.address, {}
        owner, guard = harness.accounts[OWNER], harness.accounts[GUARD]
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 15_500 * USD)
        share = await env.aave.a_token(env.weth)
        swap = (await env.dex.pool(env.weth, env.usdc)).address
        await env.fall(1_900)

        unwind = await harness.deploy_own("UnwindV2", pool)
        await share.tx("approve", unwind.address, 2**255, sender=owner)
        signed = await signed_by(env, OWNER, v2_order(env), unwind)
        args = (signed.order.row(), signed.signature, 500 * USD, (swap, b"", True), b"")
        sent["UnwindV2"] = await unwind.tx("unwind", *args, sender=guard)

        repay = await harness.deploy_own("Repay", pool)
        await env.usdc.tx("mint", harness.deployer, 100 * USD)
        await env.usdc.tx("approve", repay.address, 100 * USD)
        before, debtor = await env.aave.health(owner), word(bytes.fromhex(owner[2:]))
        sent["Repay"] = await repay.tx("deposit_for", debtor, env.usdc.address, 100 * USD)
        assert await env.aave.health(owner) > before

        await env.fall(1_750)
        close = await harness.deploy_own("Close")
        job = (pool, owner, env.usdc.address, env.weth.address, 5_000 * USD)
        path = env.weth.raw + (500).to_bytes(3, "big") + env.usdc.raw
        sale = (env.dex.router02.address, True, path)
        sent["Close"] = await close.tx("close", job, sale, pool, 1, USD, sender=guard)

        await env.usdc.tx("mint", guard, 1_000 * USD)
        sent["transfer"] = await env.usdc.tx("transfer", NEW_HOLDER, USD, sender=guard)
        sequences = {
            "repayment": await conditional_repayment(env, debtor[12:]),
            "Across": await across_deposit(env, bytes.fromhex(guard[2:])),
        }
        for name, calls in sequences.items():
            sent["approval"], sent[name] = [
                await harness.send(to_checksum_address(call.to), "0x" + call.data.hex(), guard)
                for call in calls
            ]
        sent["burn"], sent["delivery"] = await cctp_transfer(env)

        used = await under_both(harness.anvil, sent)
    increase = {name: amsterdam - osaka for name, (osaka, amsterdam) in used.items()}
    assert min(increase.values()) > 0
    assert_figures(CallKind.APPROVAL, *used["approval"])
    assert_figures(CallKind.TOKEN_TRANSFER, *used["transfer"])
    assert_figures(CallKind.REPAYMENT, *used["repayment"])
    assert_figures(CallKind.LIQUIDATION, *used["Close"])
    assert used["Across"][0] < CCTP_BURN
    most = max(increase["Across"], increase["burn"])
    assert_figures(CallKind.BRIDGE_SEND, CCTP_BURN, CCTP_BURN + most)
    assert_figures(CallKind.BRIDGE_DELIVERY, CCTP_DELIVERY, CCTP_DELIVERY + increase["delivery"])


async def test_the_guards_dependent_calls_get_enough_gas_under_amsterdam(anvil_binary):
    """The limit that follows from the simulated sequence is enough."""
    async with lending(anvil_binary) as env:
        harness, pool, chain = env.harness, env.aave.pool, env.harness.anvil.chain
        owner, guard = harness.accounts[OWNER], harness.accounts[GUARD]
        debtor, sender, usdc = bytes.fromhex(owner[2:]), bytes.fromhex(guard[2:]), env.usdc.raw
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 15_500 * USD)
        await env.usdc.tx("mint", guard, 1_000 * USD)
        await env.usdc.tx("approve", pool.address, 1, sender=guard)
        await env.fall(1_900)

        data = calldata("repay(address,uint256,uint256,address)", usdc, USD, 2, debtor)
        direct = BridgeCall(chain, pool.raw, data)
        conditional = await conditional_repayment(env, debtor)
        deposit = await across_deposit(env, sender)
        unwind = await harness.deploy_own("UnwindV2", pool.address)
        signed = await signed_by(env, OWNER, order_of(env, OWNER), unwind)
        swap = (await env.dex.pool(env.weth, env.usdc)).raw
        block = await harness.anvil.rpc.call("eth_getBlockByNumber", ["latest", False])
        at = 0, int(block["number"], 16) + 1, int(block["timestamp"], 16) + 1
        sequences = {
            "repayment": [*approvals(direct, usdc, 1, USD), direct],
            "conditional repayment": conditional,
            "Across deposit": deposit,
            "unwind": [
                BridgeCall(chain, signed.share, permit_call(signed)),
                BridgeCall(chain, unwind.raw, unwind_call(signed, 500 * USD, swap)),
            ],
        }

        def transaction(source, call, code=b""):
            source, to, data = ("0x" + part.hex() for part in (source, call.to, call.data))
            return Transaction(source, to, data, call.value, *at, "0x" + code.hex() if code else "")

        with node_process() as process:
            machine = Machine(process, "amsterdam", chain)
            await replay_on(machine, harness.anvil)
            for name, calls in sequences.items():
                sequence = in_sequence(sender, calls)
                estimate = machine.estimate(transaction(sequence.sender, sequence, sequence.code))
                limit = dependent_gas(FeeSchedule(), estimate)
                assert not machine.run(transaction(sender, calls[0])).error
                for call in calls[1:]:
                    needed = machine.estimate(transaction(sender, call))
                    print(f"{name}: needs {needed:,}, gets {limit:,}")
                    assert not machine.run(transaction(sender, call), limit).error
