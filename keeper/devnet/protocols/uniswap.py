"""Deploy unmodified Uniswap v3 on a local chain, as a market for seized collateral.

Older chains have `SwapRouter`. Newer ones have only `SwapRouter02`, whose swaps have no deadline.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import isqrt, log
from pathlib import Path
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.common.abi import calldata
from keeper.devnet.contract_harness import (
    MAX_UINT,
    ZERO_ADDRESS,
    Contract,
    ContractHarness,
    link_libraries,
)
from keeper.devnet.protocols.packages import artifact

CORE = "@uniswap/v3-core@1.0.1"
PERIPHERY = "@uniswap/v3-periphery@1.4.4"
ROUTERS = "@uniswap/swap-router-contracts@1.3.1"
MAX_TICK = 887_272
TICK_SPACINGS = {100: 1, 500: 10, 3_000: 60, 10_000: 200}
"""By fee in ppm. The factory's owner enables the first tier, as on live chains."""
NO_DEADLINE = 2**40
"""A deadline, in unix seconds, that never passes."""
_SWAPPED = 10**30
"""More than any move of a pool's price needs."""
_CREATE_POOL = "createAndInitializePoolIfNecessary(address,address,uint24,uint160)"
_MINT = "mint((address,address,uint24,int24,int24,uint256,uint256,uint256,uint256,address,uint256))"


@dataclass
class Uniswap:
    """A deployment: factory, both routers, positions, quoter."""

    harness: ContractHarness
    cache: Path
    factory: Contract
    router: Contract
    router02: Contract
    positions: Contract
    quoter: Contract

    async def add_pool(
        self,
        pair: tuple[Contract, Contract],
        amounts: tuple[int, int],
        fee: int = 500,
        ticks: int = 2 * MAX_TICK,
    ) -> None:
        """Open a pool at the price that the amounts imply, or add liquidity to it.

        The liquidity covers `ticks` on each side of that price, by default every price. A tick is
        0.01 %. Live pools hold most of theirs close to the price.
        """
        for token, amount in zip(pair, amounts, strict=True):
            await token.tx("mint", self.harness.deployer, amount * 2)
            await token.tx("approve", self.positions.address, MAX_UINT)
        calls = self.position_calls(zip(pair, amounts, strict=True), fee, ticks)
        await self.positions.tx("multicall", calls)

    def position_calls(
        self, amounts: Iterable[tuple[Contract, int]], fee: int, ticks: int
    ) -> list[bytes]:
        """Return the calls of `positions` that open a pool with approved tokens of the deployer."""
        (first, left), (second, right) = sorted(amounts, key=lambda row: row[0].raw)
        key = (first.address, second.address, fee)
        sqrt_price_x96 = isqrt((right << 192) // left)
        spacing, tick = TICK_SPACINGS[fee], round(log(right / left, 1.0001))
        lower = max((tick - ticks) // spacing, -(MAX_TICK // spacing)) * spacing
        upper = min(-((-tick - ticks) // spacing), MAX_TICK // spacing) * spacing
        params = (*key, lower, upper, left, right, 0, 0, self.harness.deployer, NO_DEADLINE)
        return [calldata(_CREATE_POOL, *key, sqrt_price_x96), calldata(_MINT, params)]

    async def pool(self, first: Contract, second: Contract, fee: int = 500) -> Contract:
        """Return the pool of two tokens."""
        address = await self.factory.call("getPool", first.address, second.address, fee)
        abi = artifact(CORE, _path("UniswapV3Pool"), self.cache)["abi"]
        return Contract(self.harness, to_checksum_address(address), abi)

    async def move(
        self, sold: Contract, bought: Contract, price: tuple[int, int], fee: int = 500
    ) -> None:
        """Trade a pool until `price[0]` units of `sold` are worth `price[1]` of `bought`."""
        is_token0 = int(sold.address, 16) < int(bought.address, 16)
        numerator, denominator = (price[1], price[0]) if is_token0 else price
        target = isqrt((numerator << 192) // denominator)  # as a sqrtPriceX96
        current = (await (await self.pool(sold, bought, fee)).call("slot0"))[0]
        if current == target:
            return
        token_in, token_out = (sold, bought) if (target < current) == is_token0 else (bought, sold)
        trader = self.harness.deployer
        if await token_in.call("balanceOf", trader) < _SWAPPED:  # a transaction takes a block
            await token_in.tx("mint", trader, 2 * _SWAPPED)
        if await token_in.call("allowance", trader, self.router.address) < _SWAPPED:
            await token_in.tx("approve", self.router.address, MAX_UINT)
        order = (
            token_in.address,
            token_out.address,
            fee,
            trader,
            NO_DEADLINE,
            _SWAPPED,
            0,
            target,  # the price limit, at which the oversized swap stops
        )
        await self.router.tx("exactInputSingle", order)


def _path(name: str, folder: str = "") -> str:
    return f"artifacts/contracts/{folder}{name}.sol/{name}.json"


async def deploy_uniswap(harness: ContractHarness, coin: str, cache: Path) -> Uniswap:
    """Deploy Uniswap v3 core and periphery; `coin` is the wrapped native token's address.

    Raises:
        UnreachableError: a package is not in the cache and cannot be fetched.
    """

    async def make(pack: str, path: str, *args: Any) -> Contract:
        compiled = artifact(pack, path, cache)
        return await harness.deploy(compiled["abi"], link_libraries(compiled, {}), *args)

    factory = await make(CORE, _path("UniswapV3Factory"))
    await factory.tx("enableFeeAmount", 100, TICK_SPACINGS[100])
    both = (factory.address, coin)
    router = await make(PERIPHERY, _path("SwapRouter"), *both)
    positions = await make(PERIPHERY, _path("NonfungiblePositionManager"), *both, ZERO_ADDRESS)
    quoter = await make(PERIPHERY, _path("QuoterV2", "lens/"), *both)
    newer = (ZERO_ADDRESS, factory.address, positions.address, coin)
    router02 = await make(ROUTERS, _path("SwapRouter02"), *newer)
    return Uniswap(harness, cache, factory, router, router02, positions, quoter)
