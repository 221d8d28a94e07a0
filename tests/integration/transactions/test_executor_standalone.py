"""The executor of a standalone keeper on a real EVM: round trips, idle cost and shared nonces."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs

from keeper.chain.evm.client import EvmChain
from keeper.chain.reads import read
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import mnemonic_key
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider
from keeper.transactions.calls import BatchCall
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole, TaskState, TransactionRequest
from tests.support.anvil import anvil_binary, chain_of  # noqa: F401
from tests.support.chains.stub_providers import InProcess

pytestmark = pytest.mark.anvil

CHAIN, KEY = 31501, mnemonic_key(0)
FIRST = TransactionRequest(b"first", CHAIN, SenderRole.URGENT, b"\xa0" * 20, b"", 10**6, 10**18)
SECOND = replace(FIRST, key=b"second")


@asynccontextmanager
async def running(binary, monkeypatch):
    monkeypatch.setattr("keeper.transactions.planned_tasks._MAX_SIMULATION_AGE_S", 60)
    async with chain_of(binary, no_mining=True) as anvil, trio.open_nursery() as nursery:
        provider = Provider(replace(load("alchemy-free"), latency_s=0.01), anvil.rpc)
        chain = EvmChain(CHAIN, [InProcess(provider)], failover=True, attempt_s=30)
        keys = {(CHAIN, SenderRole.URGENT): lambda: KEY}
        ledger = TransactionLedger(Store(":memory:"))
        executor = Executor(ledger, {CHAIN: chain}, Mode.LIVE, keys, poll_s=0.05)
        nursery.start_soon(executor.run)
        with trio.fail_after(60):
            yield anvil, provider, chain, executor, nursery
        nursery.cancel_scope.cancel()


async def until(executor, request, state):
    while (task := await executor.find_task(request.key)) is None or task.state is not state:  # noqa: ASYNC110
        await trio.sleep(0.01)
    return task


async def test_a_read_and_two_dependent_calls_take_three_round_trips(anvil_binary, monkeypatch):  # noqa: F811
    async with running(anvil_binary, monkeypatch) as (_, provider, chain, executor, nursery):
        await read(chain, [])
        assert provider.meter.billed == 1, "an idle executor makes no calls"
        nursery.start_soon(executor.submit_together, [FIRST, SECOND])
        await until(executor, SECOND, TaskState.SENT)
        assert provider.meter.round_trips() == 3
        assert provider.meter.calls["eth_estimateGas"] == 2, "the first call, and the sequence"


async def test_a_dependent_call_gets_the_gas_that_it_needs(anvil_binary, monkeypatch):  # noqa: F811
    async with running(anvil_binary, monkeypatch) as (anvil, _, _, executor, nursery):
        # Stores 1 in the slot that the length of the call data names.
        await anvil.rpc.call("anvil_setCode", ["0x" + FIRST.to.hex(), "0x6001365500"])
        second = replace(SECOND, data=b"\x01")
        nursery.start_soon(executor.submit_together, [FIRST, second])
        await until(executor, FIRST, TaskState.SENT)
        await until(executor, second, TaskState.SENT)
        await anvil.mine()
        assert (await executor.wait(second.key, wait_for_finality=False)).succeeded


async def test_a_commands_pending_transaction_keeps_its_nonce(anvil_binary, monkeypatch):  # noqa: F811
    async with running(anvil_binary, monkeypatch) as (anvil, provider, _, executor, nursery):
        (raw,) = await BatchSender(anvil.rpc, CHAIN, KEY).sign([BatchCall(b"\xb0" * 20)])
        command = await anvil.rpc.call("eth_sendRawTransaction", [raw])
        nursery.start_soon(executor.submit, FIRST)
        while provider.meter.calls["eth_estimateGas"] < 2:  # noqa: ASYNC110
            await trio.sleep(0.01)
        await anvil.mine()
        assert (await until(executor, FIRST, TaskState.SENT)).nonce == 1
        assert await anvil.rpc.call("eth_getTransactionReceipt", [command])


async def test_a_lack_of_gas_is_logged_once_and_ends_with_a_deposit(anvil_binary, monkeypatch):  # noqa: F811
    async with running(anvil_binary, monkeypatch) as (anvil, provider, _, executor, nursery):
        account = "0x" + executor.address(CHAIN, SenderRole.URGENT).hex()
        await anvil.rpc.call("anvil_setBalance", [account, "0x0"])
        with capture_logs() as logs:
            nursery.start_soon(executor.submit, FIRST)
            while provider.meter.calls["eth_getBalance"] < 4:
                await anvil.mine()
                await trio.sleep(0.05)
        (warning,) = [row for row in logs if row["log_level"] == "warning"]
        assert "insufficient funds" in warning["error"].lower()
        assert executor.obstacle(FIRST.key).reason is Reason.NO_GAS
        assert not provider.meter.calls["eth_sendRawTransaction"]
        await anvil.rpc.call("anvil_setBalance", [account, hex(10**18)])
        await anvil.mine()
        await until(executor, FIRST, TaskState.SENT)


async def test_the_only_sender_on_a_chain_does_not_outbid_itself(anvil_binary, monkeypatch):  # noqa: F811
    async with running(anvil_binary, monkeypatch) as (anvil, _, _, executor, nursery):
        tips = set()
        for number in range(4):
            request = replace(FIRST, key=bytes([number]))
            nursery.start_soon(executor.submit, request)
            tips.add((await until(executor, request, TaskState.SENT)).attempts[0].offer.tip)
            await anvil.mine()
            assert (await executor.wait(request.key, wait_for_finality=False)).succeeded
        assert len(tips) == 1, tips
