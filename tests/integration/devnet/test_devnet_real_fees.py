"""A local chain that is like a real one shows a keeper that chain's fees and block time."""

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.reads import read
from keeper.common.chains.facts import BASE
from keeper.common.errors import Failure
from keeper.devnet.flaky_rpc.lagging_node import LaggingNode
from keeper.devnet.flaky_rpc.pruning_node import PruningNode
from tests.support.anvil import anvil_binary, chain_of  # noqa: F401

pytestmark = pytest.mark.anvil


async def until_block(chain, number):
    while (head := await chain.head()).ref.number < number:  # noqa: ASYNC110
        await trio.sleep(0.05)
    return head


async def test_a_chain_like_base_has_its_fees_and_can_be_read_with_a_lag(anvil_binary):  # noqa: F811
    async with chain_of(anvil_binary, 8453, block_time_s=1) as anvil:
        chain = EvmChain(8453, [anvil.rpc], attempt_s=30)
        head = await until_block(chain, 8)
        assert (head.base_fee, (await chain.fees()).tip) == (BASE.calm_fee, BASE.calm_tip)
        anvil.base_fee = BASE.crash_fee
        head = await until_block(chain, (await chain.head()).ref.number + 2)
        assert head.base_fee == BASE.crash_fee

        anvil.is_paused = True
        lagging = LaggingNode(anvil.rpc)
        lagging.lag_blocks = 7
        reading = await read(EvmChain(8453, [lagging], attempt_s=30), [])
        assert reading.number <= (await chain.head()).ref.number - 7


@pytest.mark.parametrize("block_time_s", [None, 1])
async def test_a_chain_keeps_the_newest_128_states(anvil_binary, block_time_s):  # noqa: F811
    async with chain_of(anvil_binary, block_time_s=block_time_s) as anvil:
        anvil.is_paused = True
        await anvil.mine(150)
        head = int(await anvil.rpc.call("eth_blockNumber"), 16)
        account = "0x" + "01" * 20
        reads = [("eth_getBalance", [account, hex(head - age)]) for age in (127, 128)]
        kept, pruned = await anvil.rpc.batch(reads)
    assert kept == "0x0"
    assert (pruned.refusal, pruned.failure) == (EndpointRefusal.PRUNED, Failure.REFUSED)


async def test_a_lagging_endpoint_keeps_the_128_states_below_its_own_head(anvil_binary):  # noqa: F811
    async with chain_of(anvil_binary, no_mining=True, history=200) as anvil:
        await anvil.mine(159)
        lagging = LaggingNode(anvil.rpc)
        lagging.lag_blocks = 10
        old = await anvil.rpc.call("eth_getBlockByNumber", [hex(22), False])
        blocks = "latest", hex(23), hex(22), {"blockHash": old["hash"]}
        reads = [("eth_getBalance", ["0x" + "01" * 20, block]) for block in blocks]
        answers = await PruningNode(lagging).batch(reads)
    assert answers[:2] == ["0x0", "0x0"]
    assert [answer.refusal for answer in answers[2:]] == [EndpointRefusal.PRUNED] * 2


async def test_a_chain_makes_blocks_until_a_cancelled_devnet_has_stopped(anvil_binary):  # noqa: F811
    with trio.CancelScope() as devnet:
        async with chain_of(anvil_binary, block_time_s=1, history=4) as anvil:
            devnet.cancel()
            with trio.fail_after(120, shield=True):
                first = await anvil.rpc.call("eth_blockNumber")
                while await anvil.rpc.call("eth_blockNumber") == first:  # noqa: ASYNC110
                    await trio.sleep(0.05)
