"""A helper is deployed once, only in live mode, and never with the gas that is reserved."""

from contextlib import asynccontextmanager

import pytest
import trio

from keeper.chain.port import Call
from keeper.chain.simulated import Reverted
from keeper.transactions.request import Mode, SenderRole
from keeper.venues.close_contract import CREATE2_DEPLOYER
from keeper.venues.helper_deployment import HelperContract, deploy_if_missing
from tests.simulation.transactions.executor_rig import SIGNERS, rig
from tests.support.chains.chain_ports import ETH

ADDRESS, ROLE = b"\x77" * 20, SenderRole.SETTLEMENT
HELPER = HelperContract("Helper", b"code", Call(ADDRESS, b"probe"))


def proxy(frame):
    if frame.state.storage.get((ADDRESS, 0)):
        raise Reverted
    frame.state.storage[ADDRESS, 0] = 1
    return ADDRESS


@asynccontextmanager
async def chain_with_proxy(mode=Mode.LIVE):
    async with rig(mode) as at:
        at.chain.contracts[CREATE2_DEPLOYER] = proxy
        at.chain.contracts[ADDRESS] = lambda frame: b"1" * frame.state.storage.get((ADDRESS, 0), 0)
        yield at


async def sent(at):
    return await at.chain.nonce(SIGNERS[ROLE].address, (await at.chain.head()).ref)


async def test_a_restart_joins_the_deployment_that_is_under_way():
    async with chain_with_proxy() as at:
        arguments = HELPER, at.chain, at.executor, ROLE
        async with trio.open_nursery() as first:
            first.start_soon(deploy_if_missing, *arguments)
            while not at.executor.open_requests(at.chain.id, ROLE):
                await at.settle()
            first.cancel_scope.cancel()
        async with trio.open_nursery() as second:
            second.start_soon(deploy_if_missing, *arguments)
            while second.child_tasks:
                await at.block()
        await at.block(4)
        await deploy_if_missing(*arguments)
        assert await sent(at) == 1


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.SHADOW, Mode.DRY])
async def test_only_live_mode_deploys(mode):
    async with chain_with_proxy(mode) as at:
        await deploy_if_missing(HELPER, at.chain, at.executor, ROLE)
        at.chain.mine()
        assert await sent(at) == 0


async def test_the_reserve_is_not_spent():
    async with chain_with_proxy() as at:
        with pytest.raises(ValueError, match=f"for gas to 0x{SIGNERS[ROLE].address.hex()}"):
            await deploy_if_missing(HELPER, at.chain, at.executor, ROLE, reserve_wei=100 * ETH)
        assert not at.executor.open_requests(at.chain.id, ROLE)
