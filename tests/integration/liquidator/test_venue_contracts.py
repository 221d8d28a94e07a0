"""The checks of `keeper venue add` and of the deployment, which read contracts through web3."""

from types import SimpleNamespace

import pytest

from keeper.chain.rpc import RpcError
from keeper.chain.trio_web3 import call_getter, plain_web3
from keeper.common.units import ChainId
from keeper.devnet.chains import AnvilSpec, run_anvil
from keeper.devnet.contract_harness import ContractHarness
from keeper.venues.contract_checks import contract_warnings

ROUTER, QUOTER, EMPTY = ("0x" + digits * 20 for digits in ("11", "22", "33"))


def returning(number):
    """Return code that answers every call with one word."""
    return f"0x60{number:02x}5f5260205ff3"


@pytest.mark.anvil
async def test_a_missing_contract_and_a_foreign_quoter_are_reported(anvil_binary):
    async with run_anvil(anvil_binary, AnvilSpec(ChainId(1), block_time_s=None)) as anvil:
        section = {"router": ROUTER, "quoter": QUOTER, "coin": "WETH", "first_block": 1}
        for address in (ROUTER, QUOTER):
            await anvil.rpc.call("anvil_setCode", [address, returning(7)])
        assert await contract_warnings(anvil.rpc, section) == []
        await anvil.rpc.call("anvil_setCode", [QUOTER, returning(8)])
        missing, foreign = await contract_warnings(anvil.rpc, section | {"morpho": EMPTY})
        assert f"morpho = {EMPTY} has no code" in missing
        assert "use both of one deployment" in foreign

        token, w3 = await ContractHarness(anvil).token("USDC", 6), plain_web3(anvil.rpc)
        assert await call_getter(w3, token.raw, "decimals", "uint8") == 6
        assert await call_getter(w3, token.raw, "factory", "address") is None
        assert await call_getter(w3, bytes.fromhex(EMPTY[2:]), "decimals", "uint8") is None


async def test_a_rate_limit_is_not_mistaken_for_a_missing_function():
    async def call(method, params):
        raise RpcError("provider", -32005, "too many requests", status=429)

    with pytest.raises(RpcError, match="too many requests"):
        await call_getter(plain_web3(SimpleNamespace(call=call)), bytes(20), "decimals", "uint8")
