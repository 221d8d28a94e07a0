"""Members relay transfers and credits to the real contracts, in batches where a chain allows it."""

from dataclasses import replace

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.port import Call
from keeper.chain.reads import read
from keeper.common.abi import calldata
from keeper.common.hashing import keccak
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.protocols.multicall import install_multicall
from keeper.network.duties.batches import MAX_CALLS, aggregate3
from keeper.transactions.calls import BatchCall
from tests.integration.network.relay_stage import stage, until
from tests.support.anvil import anvil_binary, chain_of, resend_stuck_transactions  # noqa: F401
from tests.support.contracts import USD

pytestmark = pytest.mark.anvil


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_call_that_fails_is_left_out_of_its_batch(anvil_binary, is_older):  # noqa: F811
    async with stage(anvil_binary, is_older=is_older) as it:
        unfunded = it.transfer(0, source=keccak(b"nobody"))
        it.seal([unfunded, *map(it.transfer, range(1, 40)), *map(it.credit, range(20))])
        await it.member()
        assert sorted(count for _, count in await it.executed(59)) == [28, MAX_CALLS - 1]


async def test_a_batch_saves_a_third_of_a_transfers_gas(anvil_binary):  # noqa: F811
    gas = []
    for has_multicall, transactions in ((False, MAX_CALLS), (True, 1)):
        async with stage(anvil_binary, has_multicall=has_multicall) as it:
            it.seal(list(map(it.transfer, range(MAX_CALLS))))
            await it.member()
            sent = await it.executed(MAX_CALLS)
            assert len(sent) == transactions
            gas.append(sum(used for used, _ in sent))
    assert gas[0] >= 1.5 * gas[1]


async def test_later_batches_need_no_estimate(anvil_binary):  # noqa: F811
    async with stage(anvil_binary) as it:
        it.seal(list(map(it.transfer, range(10 * MAX_CALLS))))
        rpc, _ = await it.member()
        assert len(await it.executed(10 * MAX_CALLS)) == 10
        assert rpc.methods["eth_estimateGas"] < 10


async def test_decisions_go_alone_if_another_contract_has_the_address(anvil_binary):  # noqa: F811
    async with stage(anvil_binary, has_multicall=False) as it:
        await it.anvil.rpc.call("anvil_setCode", ["0x" + MULTICALL3.hex(), "0x5f5ffd"])
        await it.anvil.mine()
        it.seal(list(map(it.transfer, range(3))))
        await it.member()
        assert len(await it.executed(3)) == 3


async def test_calls_that_run_out_of_gas_in_a_mined_batch_are_sent_alone(anvil_binary):  # noqa: F811
    """A rival fills the hourly limit first. Each transfer is then queued, at thrice the gas."""
    async with stage(anvil_binary, hourly=100 * USD) as it:
        transfers, large = list(map(it.transfer, range(8))), it.transfer(99, dollars=100)
        it.seal([*transfers, large])
        it.snapshot = replace(
            it.snapshot, state=replace(it.snapshot.state, outstanding=tuple(transfers))
        )
        await it.anvil.rpc.call("evm_setAutomine", [False])
        rival = it.call(large)
        (raw,) = await it.wallet.sign([BatchCall(rival.to, rival.data, gas=500_000)])
        await it.anvil.rpc.call("eth_sendRawTransaction", [raw])
        await it.member()
        while int((await it.anvil.rpc.call("txpool_status"))["pending"], 16) < 2:  # noqa: ASYNC110
            await trio.sleep(0.02)
        await it.anvil.mine()
        await it.anvil.rpc.call("evm_setAutomine", [True])
        _, (_, batched), *alone = await it.executed(9)
        assert 0 < batched < len(transfers)
        assert [count for _, count in alone] == [1] * (len(transfers) - batched)


async def test_decisions_that_await_finality_are_not_simulated(anvil_binary):  # noqa: F811
    async with stage(anvil_binary) as it:
        decisions = [it.transfer(number) for number in range(100)]
        others = [one for one in decisions if int.from_bytes(one.leaf[:4]) % 2 == 0]
        it.seal(others)
        batch = aggregate3([it.call(one) for one in others], may_fail=False)
        await it.wallet.send(BatchCall(MULTICALL3, batch))
        ahead_s = 0
        rpc, _ = await it.member(lambda: trio.current_time() + ahead_s, me=1, size=2)
        ahead_s = 40
        await until(lambda: rpc.methods["eth_getLogs"])
        await trio.sleep(0.5)
        assert not rpc.methods["eth_estimateGas"]


async def test_the_stand_in_answers_the_reads_of_an_endpoint_without_overrides(anvil_binary):  # noqa: F811
    async with chain_of(anvil_binary) as anvil:
        await install_multicall(anvil.rpc)
        await anvil.mine()
        chain, account = EvmChain(anvil.chain, [anvil.rpc]), BatchSender.account(anvil.key(0))
        views = ("getBlockNumber()", "getCurrentBlockTimestamp()", "getBasefee()", "unknown()")
        calls = [Call(MULTICALL3, calldata(view)) for view in views]
        calls.append(Call(MULTICALL3, calldata("getEthBalance(address)", account)))
        got = await read(chain, calls, balances=[account])
        numbers = [int.from_bytes(result.output) if result.ok else None for result in got.results]
        assert numbers == [got.number, got.timestamp, got.base_fee, None, *got.balances]
