"""`ConditionalRepay` on unmodified Aave v3 and Morpho Blue: a repayment cannot be doubled."""

from pathlib import Path

import pytest

from keeper.bridges.across.lane import Across, AcrossDeployment
from keeper.bridges.port import Crossing, LaneTerms, LaneTiming
from keeper.bridges.quotes import RouteQuote
from keeper.common.abi import calldata
from keeper.common.errors import LocalError
from keeper.common.units import symbol
from keeper.contracts import topic
from keeper.devnet.contract_harness import MAX_UINT, ContractHarness
from keeper.transactions.sessions.session import read_chain
from keeper.venues.loans import repay_helper
from keeper.venues.port import outputs
from tests.support.anvil import chain_of
from tests.support.bridges.across import deploy_across, fill, spoke
from tests.support.protocols.lending import CACHE, ETHER, USD, lending
from tests.support.protocols.morpho import deploy_morpho

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
BOUND = 1_250_000


async def test_a_debt_is_repaid_only_below_the_bound(anvil_binary: Path) -> None:
    async with lending(anvil_binary) as env:
        harness, chain, usdc = env.harness, env.harness.anvil.chain, env.usdc
        owner, payer, outsider = harness.accounts[1], harness.accounts[6], harness.accounts[7]
        helper, raw_owner = "0x" + repay_helper.helper_address().hex(), bytes.fromhex(owner[2:])

        async def on_chain(work):
            return await read_chain([harness.anvil.url], chain, work)

        async def deployed(port):
            (output,) = await outputs(port, [repay_helper.deployed_read()], (await port.head()).ref)
            return repay_helper.is_deployed(output)

        async def spend(call, sender=payer):
            before = await usdc.call("balanceOf", sender)
            sent = await harness.send("0x" + call.to.hex(), "0x" + call.data.hex(), sender)
            name = bytes(sent["transactionHash"])
            logs = (await on_chain(lambda port: port.receipt(name))).logs
            event = (topic(repay_helper.NAME, "DebtRepaid"),)
            logged = sum(int.from_bytes(log.data, "big") for log in logs if log.topics[:1] == event)
            assert logged == before - await usdc.call("balanceOf", sender)
            assert await usdc.call("balanceOf", helper) == 0
            return logged

        async def refused(call):
            request = {"to": helper, "data": "0x" + call.data.hex(), "from": payer}
            with pytest.raises(Exception, match=repay_helper.NOT_NEEDED):
                await harness.anvil.rpc.call("eth_call", [request, "latest"])

        assert not await on_chain(deployed)
        await spend(repay_helper.deploy_call(chain))
        assert await on_chain(deployed)
        await usdc.tx("mint", payer, 100_000 * USD)
        await usdc.tx("approve", helper, MAX_UINT, sender=payer)
        await env.aave.borrow(owner, env.weth, 10 * ETHER, usdc, 12_000 * USD)
        morpho = await deploy_morpho(harness, usdc, env.weth, 1_000_000 * USD, CACHE)
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(owner, 10 * ETHER, 12_000 * USD)

        def at_aave(amount, below=BOUND):
            pool = env.aave.pool.raw
            return repay_helper.repay_aave(chain, pool, raw_owner, usdc.raw, amount, below)

        def at_morpho(amount, below=BOUND):
            blue = morpho.blue.raw
            return repay_helper.repay_morpho(chain, blue, morpho.market, raw_owner, amount, below)

        await refused(at_aave(2_000 * USD))
        await refused(at_morpho(2_000 * USD))
        await env.fall(1_700)
        await morpho.price(ETHER, 1_700 * USD)
        # 17,000 · 0.83 / 12,000 and 17,000 · 0.86 / 12,000
        for repay, health in ((at_aave, 1_175_833), (at_morpho, 1_218_333)):
            await refused(repay(2_000 * USD, health - 50))
            with pytest.raises(LocalError, match="reverted"):  # the payer's approval is not its
                await spend(repay(2_000 * USD), outsider)
            assert await spend(repay(2_000 * USD, health + 50)) == 2_000 * USD
            await refused(repay(2_000 * USD))
            assert 10_000 * USD <= await spend(repay(30_000 * USD, 2_000_000)) < 10_001 * USD
            await refused(repay(USD, 10**12))
        assert (await morpho.blue.call("position", morpho.id, owner))[1] == 0
        for spender in (env.aave.pool, morpho.blue):
            assert await usdc.call("allowance", helper, spender.address) == 0


@pytest.mark.parametrize("price", [1_700, 2_000])
async def test_a_bridge_call_repays_or_leaves_the_funds_with_the_keeper(
    anvil_binary: Path, price: int
) -> None:
    async with lending(anvil_binary) as env, chain_of(anvil_binary, 31502) as other:
        here, there, chain = env.harness, ContractHarness(other), env.harness.anvil.chain
        owner, keeper, amount = here.accounts[1], here.accounts[6], 2_000 * USD
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 12_000 * USD)
        await env.fall(price)
        deploy = repay_helper.deploy_call(chain)
        await here.send("0x" + deploy.to.hex(), "0x" + deploy.data.hex())
        token, handler = await there.token("USDC", 6), await deploy_across(here, "MulticallHandler")
        origin, target = await spoke(there), await spoke(here)
        ends = [
            AcrossDeployment(chain, target.raw, env.usdc.raw, handler.raw),
            AcrossDeployment(other.chain, origin.raw, token.raw),
        ]
        bridge = Across(symbol("USDC"), ends, 0, 0, 600, verifier=b"", timing=LaneTiming(1, 1))
        repay = repay_helper.repay_aave(
            chain, env.aave.pool.raw, bytes.fromhex(owner[2:]), env.usdc.raw, amount, BOUND
        )
        approve = calldata("approve(address,uint256)", repay.to, amount)
        crossing = Crossing(other.chain, chain, bridge.asset)
        quote = RouteQuote(bridge, crossing, bytes.fromhex(keeper[2:]), LaneTerms(), 1)
        await token.tx("mint", keeper, amount)
        for call in quote.sends(amount, [(env.usdc.raw, approve), (repay.to, repay.data)]):
            await there.send("0x" + call.to.hex(), "0x" + call.data.hex(), keeper)
        await fill(there, origin, target, env.usdc, here.accounts[5])
        needed = price == 1_700
        owed = (await env.aave.pool.call("getUserAccountData", owner))[1] // 10**8
        assert owed == (10_000 if needed else 12_000)
        assert await env.usdc.call("balanceOf", keeper) == (0 if needed else amount)
