"""Unmodified Uniswap v4 and its Universal Router on a local chain, from pinned npm packages."""

import json
from dataclasses import dataclass
from math import isqrt, log
from typing import Any

from keeper.devnet.contract_harness import MAX_UINT, ZERO_ADDRESS, Contract, ContractHarness
from keeper.devnet.protocols.packages import package
from keeper.venues.swaps.uniswap_v4 import NATIVE, TICK_SPACINGS, V4Deployment
from tests.support.protocols.lending import CACHE, fetched

PERIPHERY, ROUTER = "@uniswap/v4-periphery@1.0.3", "@uniswap/universal-router@2.0.0"
PINNED = {
    PERIPHERY: "a044868e7476395e3687f78fceaf5b1a18cce98862891c2715d3e95887838994",
    ROUTER: "9b68a657b304708c4834878995e8d984b6889acfef4773e82038ab9ad094de14",
}
SWAP = "swap((address,address,uint24,int24,address),(bool,int256,uint160),(bool,bool),bytes)"
"""The function of `UniswapV4.swaps`."""


@dataclass
class UniswapV4:
    """A deployment. `positions` adds liquidity, `swaps` trades, and the router uses `weth`."""

    deployment: V4Deployment
    manager: Contract
    positions: Contract
    swaps: Contract
    weth: Contract

    async def pay(self, contract: Contract, wei: int, *call: Any) -> None:
        """Send a call with newly created native tokens."""
        harness = contract.chain
        await harness.anvil.rpc.call("anvil_setBalance", [harness.deployer, hex(wei + 10**24)])
        sent = {"from": harness.deployer, "to": contract.address, "value": hex(wei)}
        transaction = await harness.anvil.rpc.call(
            "eth_sendTransaction", [sent | {"data": contract.data(*call)}]
        )
        receipt = await harness.w3.eth.wait_for_transaction_receipt(transaction, None, 0.002)
        assert receipt["status"]

    async def add_pool(
        self, *amounts: tuple[Contract | None, int], fee: int = 500, ticks: int = 1_000
    ) -> None:
        """Open a pool with about these amounts, `ticks` around their price. None is native."""
        rows = sorted((token.raw if token else NATIVE, amount) for token, amount in amounts)
        (first, left), (second, right), spacing = *rows, TICK_SPACINGS[fee]
        for token, amount in amounts:
            if token is not None:
                await token.tx("mint", token.chain.deployer, 2 * amount)
                await token.tx("approve", self.positions.address, MAX_UINT)
        key = ("0x" + first.hex(), "0x" + second.hex(), fee, spacing, ZERO_ADDRESS)
        await self.manager.tx("initialize", key, isqrt((right << 192) // left))
        tick = round(log(right / left, 1.0001))
        lower, upper = (tick - ticks) // spacing * spacing, (tick + ticks) // spacing * spacing
        liquidity = int(isqrt(left * right) / (1 - 1.0001 ** (-ticks / 2)))
        signature = "modifyLiquidity((address,address,uint24,int24,address),"
        signature += "(int24,int24,int256,bytes32),bytes)"
        wei = 2 * left if first == NATIVE else 0
        await self.pay(self.positions, wei, signature, key, (lower, upper, liquidity, b""), b"")


async def deploy_uniswap_v4(harness: ContractHarness, at: V4Deployment | None = None) -> UniswapV4:
    """Deploy the pool manager, the quoter, the router and a wrapped native token.

    `at` is a known deployment: the first three then stand where it says.
    """
    with fetched():
        periphery = package(PERIPHERY, CACHE, PINNED) / "foundry-out"
        routers = package(ROUTER, CACHE, PINNED) / "artifacts/contracts"

    async def make(name: str, profile: str, *args: Any) -> Contract:
        compiled = json.loads((periphery / f"{name}.sol/{name}{profile}.json").read_text())
        return await harness.deploy(compiled["abi"], compiled["bytecode"]["object"], *args)

    async def move(contract: Contract, address: bytes) -> Contract:
        """Copy a contract, and correct its own address in its code."""
        copy, call = (
            await harness.copy_to(contract, "0x" + address.hex(), 1),
            harness.anvil.rpc.call,
        )
        code = await call("eth_getCode", [copy.address, "latest"])
        await call("anvil_setCode", [copy.address, code.replace(contract.raw.hex(), address.hex())])
        return copy

    weth = await make("WETH", ".default")
    manager = await make("PoolManager", ".default", harness.deployer)
    if at is not None:
        manager = await move(manager, at.manager)
    swaps = await make("PoolSwapTest", ".default", manager.address)
    positions = await make("PoolModifyLiquidityTest", ".default", manager.address)
    quoter = await make("V4Quoter", "", manager.address)
    compiled = json.loads((routers / "UniversalRouter.sol/UniversalRouter.json").read_text())
    none, no_hash = ZERO_ADDRESS, bytes(32)
    parameters = (none, weth.address, none, none, no_hash, no_hash, manager.address, none, none)
    router = await harness.deploy(compiled["abi"], compiled["bytecode"], parameters)
    if at is not None:
        quoter, router = await move(quoter, at.quoter), await move(router, at.router)
    deployment = V4Deployment(manager.raw, quoter.raw, router.raw, weth.raw)
    return UniswapV4(deployment, manager, positions, swaps, weth)
