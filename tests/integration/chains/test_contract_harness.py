"""A devnet's read survives anvil's mix of a new block's state with the previous block's time."""

import pytest
from web3.exceptions import ContractLogicError

from keeper.devnet.contract_harness import Contract, ContractHarness
from tests.support.anvil import anvil_binary, chain_of

__all__ = ["anvil_binary"]
pytestmark = pytest.mark.anvil
ADDRESS = "0x" + "11" * 20
ABI = [{"type": "function", "name": "age", "inputs": [], "outputs": [{"type": "uint256"}]}]


async def deployed(anvil):
    """Return a contract that reverts in this block, and later counts the blocks since then."""
    height = int(await anvil.rpc.call("eth_blockNumber"), 16)
    code = f"0x60{height:02x}430380600b575f5ffd5b5f5260205ff3"
    await anvil.rpc.call("anvil_setCode", [ADDRESS, code])
    return Contract(ContractHarness(anvil), ADDRESS, ABI)


async def test_a_call_that_reverts_until_the_block_is_complete_is_repeated(
    anvil_binary, monkeypatch
):
    async with chain_of(anvil_binary) as anvil:
        contract, call = await deployed(anvil), anvil.rpc.call

        async def call_and_mine(method, params):
            try:
                return await call(method, params)
            finally:
                await call("anvil_mine", ["0x1"])

        monkeypatch.setattr(anvil.rpc, "call", call_and_mine)
        assert await contract.call("age") == 1


async def test_a_call_that_always_reverts_raises(anvil_binary):
    async with chain_of(anvil_binary) as anvil:
        contract = await deployed(anvil)
        with pytest.raises(ContractLogicError):
            await contract.call("age")
