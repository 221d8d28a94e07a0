"""A whole member and a command work on nodes that keep 128 states."""

import pytest

from keeper.transactions.sessions.session import open_session
from tests.support.anvil import chain_of, pinned_anvil
from tests.support.figures import run_module

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


@pytest.mark.parametrize("finality_s", ["140", pytest.param("960", marks=pytest.mark.long)])
def test_a_transfer_arrives_and_a_theft_from_a_vault_is_found(finality_s, tmp_path):
    pinned_anvil()
    run_module("tests.support.virtual_devnet.routing", finality_s, tmp_path, timeout_s=900)


async def test_a_command_reads_the_head_once_its_pinned_block_is_pruned():
    account = "0x" + "01" * 20
    request = "eth_getBalance", [account, "latest"]
    async with chain_of(pinned_anvil()) as anvil, open_session({31501: [anvil.url]}) as session:
        await anvil.mine()
        await anvil.rpc.call("anvil_setBalance", [account, "0x7"])
        assert await session.rpc(31501, block=1).call(*request) == "0x0"
        await anvil.mine(130)
        assert await session.rpc(31501, block=1).call(*request) == "0x7"
        assert await session.rpc(31501, block=1).batch([request]) == ["0x7"]
