"""A member fills an account's whole queue at once, at a real venue of contract version 6."""

from dataclasses import replace

import pytest

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.http import HttpRpc
from keeper.chain.index.watcher import Watcher
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.contracts.leaves import CREDIT_LEAF
from keeper.contracts.records.positions import pool_account
from keeper.network.deploy.contract_calls import transaction, view
from keeper.network.deploy.creation import FILL_FEE
from keeper.network.duties.due_calls.payouts import DecidedFlows
from keeper.network.duties.due_calls.sender import DueCallSender
from keeper.network.duties.due_calls.unpaid_budget import UnpaidBudget
from keeper.transactions.calls import BatchCall
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from tests.integration.network.relay_stage import stage, until
from tests.support.contracts import E8, ETH_USD, USD
from tests.support.models.snapshots import CHAIN, setting

pytestmark = pytest.mark.anvil


@pytest.mark.parametrize(("has_multicall", "fills"), [(True, [7]), (False, [1] * 7)])
async def test_the_orders_that_have_a_price_are_filled_together(anvil_binary, has_multicall, fills):
    async with stage(anvil_binary, has_multicall=has_multicall, version=6) as it:
        spec, account = it.network.chain(CHAIN), it.network.account(it.wallet.address)
        venue, holders = spec.contract("Perps"), (account, pool_account(it.network, CHAIN))
        limits = [it.decision(CREDIT_LEAF, "Perps", one, 10**6 * USD, 1) for one in holders]
        it.seal(limits)
        await it.wallet.send(*(BatchCall(venue, it.call(credit).data) for credit in limits))
        order = transaction("Perps", venue, "order", 0, ETH_USD, E8, False, 0)
        await it.wallet.send(*[order] * 7)
        await it.anvil.rpc.call("evm_increaseTime", [60])
        await it.wallet.send(order)
        await it.anvil.rpc.call("anvil_setBlockTimestampInterval", [0])  # it gets no price
        chain = EvmChain(
            CHAIN, [HttpRpc(it.anvil.url)], DepthFinality(2), attempt_s=30, poll_s=0.05
        )
        it.stack.push_async_callback(chain.aclose)
        keys = {(CHAIN, SenderRole.SETTLEMENT): lambda: it.anvil.key(1)}
        executor = Executor(
            TransactionLedger(Store(":memory:")), {CHAIN: chain}, Mode.LIVE, keys, poll_s=0.02
        )
        epoch = replace(setting(), network=it.network, members=setting().members[:1])
        watcher, earned = Watcher(spec, chain), []
        sender = DueCallSender(
            epoch,
            {CHAIN: watcher},
            executor,
            0,
            DecidedFlows(),
            Metrics(),
            UnpaidBudget(Store(":memory:")),
            lambda key, uusd: earned.append(uusd),
        )
        for component in (executor, watcher, sender):
            it.nursery.start_soon(component.run)
        await until(lambda: sum(earned) >= 7 * FILL_FEE)
        assert earned == [count * FILL_FEE for count in fills]
        assert (await view(it.anvil.rpc, "Perps", venue, "position", account, ETH_USD))[0] == 7 * E8
