"""A relay with the rules of Flashbots Protect holds a whole burst before the next block."""

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.common.storage.store import Store
from keeper.devnet.flaky_rpc.provider import serve
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole, TransactionRequest
from keeper.transactions.signing.key_derivation import role_key
from tests.support.anvil import anvil_binary as anvil_binary
from tests.support.anvil import chain_of
from tests.support.liquidator.private_relay import PrivateRelay
from tests.support.timeouts import fail_after

CHAIN, TASKS = 31_999, 8


@pytest.mark.anvil
@pytest.mark.parametrize("failures", [0, 2])
@pytest.mark.parametrize("role", [SenderRole.URGENT, SenderRole.SETTLEMENT])
async def test_eight_tasks_are_in_the_first_block(anvil_binary, role, failures):
    async with chain_of(anvil_binary, CHAIN, no_mining=True) as anvil:
        relay = PrivateRelay(anvil.rpc)
        relay.failures = failures
        async with serve(relay) as url, trio.open_nursery() as nursery:
            chain = EvmChain(CHAIN, [anvil.url], DepthFinality(1), attempt_s=20, send=[url])
            senders = {(CHAIN, role): lambda: role_key(b"\1" * 32, role)}
            ledger = TransactionLedger(Store(":memory:"))
            executor = Executor(ledger, {CHAIN: chain}, Mode.LIVE, senders, poll_s=0.1)
            account = "0x" + executor.address(CHAIN, role).hex()
            await anvil.rpc.call("anvil_setBalance", [account, hex(10**20)])
            await anvil.mine(3)
            nursery.start_soon(executor.run)
            for key in range(1, TASKS + 1):
                terms = b"\x77" * 20, b"call", 2 * 10**9, 10**17
                request = TransactionRequest(bytes([key]), CHAIN, role, *terms)
                nursery.start_soon(executor.submit, request)
            with fail_after(30):
                while len(relay.held) < TASKS:  # noqa: ASYNC110  it polls the relay
                    await trio.sleep(0.05)
            nursery.cancel_scope.cancel()
        await chain.aclose()
        await relay.forward()
        await anvil.mine()
        assert await anvil.rpc.call("eth_getTransactionCount", [account, "latest"]) == hex(TASKS)
